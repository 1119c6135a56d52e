//! A fixture with two regions: the recipient's, and a distant region of two nodes. Tests can count and hold back the
//! requests between them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use serde_json::json;

use crate::support::application::{Application, handshake, update};
use crate::support::cluster::all_settle;
use crate::support::federation::federated_clusters;
use crate::support::mailbox::{proof, proven_id};
use crate::support::{TestNode, id, intercept, until_async};

const WIDE: [(&str, &str); 5] = [
    ("RELAY_RATE_LIMIT", "10000000"),
    ("RELAY_ADDRESS_RATE_LIMIT", "10000000"),
    ("RELAY_CONNECTION_RATE_LIMIT", "10000000"),
    ("RELAY_MAX_SENDER_SHARE", "1"),
    // Some tests do not read from one client while they serve others, which can take long on a busy machine.
    ("RELAY_WRITE_TIMEOUT_SECS", "3600"),
];

pub struct Regions {
    pub near: TestNode,
    /// The nodes of the distant region. The first node answers the requests of the recipient's region.
    pub far: Vec<TestNode>,
    pulls: Arc<AtomicUsize>,
}

impl Regions {
    /// Starts the regions, and waits until the resync of the new links is over, so that it cannot announce a test's
    /// blobs.
    pub async fn start() -> Self {
        Self::with(&[]).await
    }

    /// Like [`Regions::start`], with further settings for all nodes.
    pub async fn with(settings: &[(&str, &str)]) -> Self {
        let mut regions = federated_clusters(&[1, 2], &[&WIDE, settings].concat()).await;
        let this = Self { far: regions.remove(1), near: regions.remove(0).remove(0), pulls: Arc::default() };
        all_settle(&this.far).await;
        let pulls = this.pulls.clone();
        intercept::pages(&this.far[0], move |_| {
            pulls.fetch_add(1, Ordering::Relaxed);
            async {}.boxed()
        });
        Application::idle(this.far[1].public, handshake(&id('a'))).await.store("first", &id('f'), b"x").await;
        until_async("a backlog is complete without a pull", async || {
            let (_, verdict) = Application::open(this.near.public, handshake(&id('f'))).await.backlog().await;
            this.take_pulls() == 0 && verdict == "complete"
        })
        .await;
        this
    }

    /// Returns the number of pulls between the regions since the last call.
    pub fn take_pulls(&self) -> usize {
        self.pulls.swap(0, Ordering::Relaxed)
    }

    pub async fn recipient(&self) -> Application {
        Application::open(self.near.public, proof(1)).await
    }
}

pub fn body(number: usize, bytes: usize) -> Vec<u8> {
    [number.to_be_bytes().to_vec(), vec![0; bytes]].concat()
}

/// Stores numbered blobs for the recipient, and returns their sender.
pub async fn fill(node: &TestNode, numbers: Range<usize>, bytes: usize) -> Application {
    let mut sender = Application::idle(node.public, handshake(&format!("a{:063x}", numbers.start))).await;
    let update = update(&proven_id(1));
    for number in numbers.clone() {
        sender.send(&number.to_string(), &update, &body(number, bytes)).await;
    }
    for number in numbers {
        sender.expect_stored(&number.to_string()).await;
    }
    sender
}

/// Expects these blobs and then the end of a complete backlog. Returns their ids.
pub async fn expect_backlog(recipient: &mut Application, numbers: Range<usize>, bytes: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for number in numbers {
        ids.push(recipient.expect_blob(&body(number, bytes)).await.id);
    }
    assert_eq!(recipient.backlog().await, (Vec::new(), "complete".to_owned()));
    ids
}

pub async fn acknowledge(recipient: &mut Application, blob: &str) {
    let ack = json!({"type": "Acknowledgment", "message_id": blob, "status": "ReceivedByRecipient"});
    recipient.send("ack", &ack, b"").await;
}
