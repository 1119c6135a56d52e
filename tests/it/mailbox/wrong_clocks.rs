//! Nodes whose clock is or was ahead: no blob outlives its time, and none goes before it.
//!
//! Each node has a store of its own here, because these tests write its files, or set its clock against another store's.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tempfile::TempDir;
use waystation::cluster::FrameHandler;
use waystation::cluster::links::Links;
use waystation::cluster::proto::{Done, frame::Body, reply};
use waystation::cluster::view::View;
use waystation::domain::clock::Millis;
use waystation::domain::ids::NodeRun;
use waystation::domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation::observe::problems::Kind;
use waystation::platform::time::now;
use waystation::store::{Mailboxes, Moment, NewBlob, Put, RocksStore};

use crate::support::cluster::all_meet;
use crate::support::offload::blobs;
use crate::support::problems::{ends, listed};
use crate::support::{TestMailbox, TestNode, id, on_disk, until, until_async};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// Stores a blob at this time in the data folder of a node that does not run.
async fn store_at(now: Millis, folder: &Path) {
    let store = RocksStore::open(&folder.join("store")).unwrap();
    let blob = NewBlob {
        mailbox: MailboxKey::blobs(&id('f')),
        message: MessageKey::of("s", &id('f'), "m"),
        rank: 0,
        from: SenderKey([1; 16]),
        header: Bytes::new(),
        receipt: Bytes::new(),
        body: Bytes::new(),
        lifetime: None,
    };
    let put = store.put(blob, Quota::UNLIMITED, Moment { now, horizon: Millis(0) }).await;
    assert!(matches!(put, Ok(Put::Stored(_))), "{put:?}");
}

/// Two nodes. The clock of the second was a year ahead when it stored its last blob.
async fn two_nodes(folder: &Path) -> Vec<TestNode> {
    store_at(now().plus(YEAR), folder).await;
    let first = TestNode::start(&[]).await;
    let nodes = vec![first.join(&on_disk(folder)).await, first];
    all_meet(&nodes).await;
    nodes.into_iter().rev().collect()
}

#[tokio::test]
async fn a_purge_deletes_blobs_of_a_node_whose_clock_was_set_back() {
    let folder = TempDir::new().unwrap();
    let nodes = two_nodes(folder.path()).await;
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.expect_blob(b"x").await;
    recipient.purge_everywhere(1, 0).await;
    // If the node was slow, it keeps a blob that is dated ahead until the next purge.
    until_async("the blob is deleted", async || blobs(&nodes[1]) == 1 || recipient.purge().await > 0).await;
    TestMailbox::plain(nodes[0].public, &id('b')).await.settle().await;
}

#[tokio::test]
async fn a_node_whose_clock_was_set_back_can_be_evacuated() {
    let folder = TempDir::new().unwrap();
    let nodes = two_nodes(folder.path()).await;
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("m", &id('b'), b"x").await;
    assert_eq!(nodes[1].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    assert_eq!(blobs(&nodes[0]), 2);
    TestMailbox::plain(nodes[0].public, &id('b')).await.expect_blob(b"x").await;
}

#[tokio::test]
async fn a_starting_node_deletes_no_expired_data_because_its_clock_may_be_ahead() {
    let folder = TempDir::new().unwrap();
    let start = async || TestNode::named("a", "a-clock-ahead", "", &on_disk(folder.path())).await;
    let node = start().await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    client
        .send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": "ab".repeat(32), "proof_data": [1]}))
        .await;
    client.expect_status("r", "Stored").await;
    client.close().await;
    node.stop().await;
    store_at(Millis(1), folder.path()).await;
    let node = start().await;
    let metrics = &node.node().metrics.mailbox;
    // The task that sweeps counts the proofs too.
    until("the proofs are counted", || metrics.recovery_proofs.get() == 1).await;
    assert_eq!((metrics.expired.get(), blobs(&node)), (0, 1));
}

/// The mailbox service of a node. Until it is set right, it says that its clock is a year ahead.
struct AheadClock {
    service: Arc<dyn FrameHandler>,
    links: Links,
    is_right: AtomicBool,
    asked: AtomicU64,
}

impl AheadClock {
    fn install(node: &TestNode) -> Arc<Self> {
        let (cluster, is_right, asked) = (&node.node().cluster, AtomicBool::new(false), AtomicU64::new(0));
        let (slot, links) = (&cluster.services.mailbox, cluster.links.clone());
        let clock = Arc::new(Self { service: slot.get().unwrap(), links, is_right, asked });
        slot.replace(clock.clone());
        clock
    }
}

impl FrameHandler for AheadClock {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        match &body {
            Body::MailPurge(purge) if purge.mailbox.is_empty() && !self.is_right.load(Ordering::Relaxed) => {
                self.asked.fetch_add(1, Ordering::Relaxed);
                let time = Done { count: now().plus(YEAR).0, ..Done::default() };
                self.links.reply(from, ask, reply::Body::Done(time));
            }
            _ => self.service.frame(from, ask, body),
        }
    }

    fn link_up(&self, node: &NodeRun) {
        self.service.link_up(node);
    }

    fn view_changed(&self, before: &View, now: &View) {
        self.service.view_changed(before, now);
    }
}

#[tokio::test]
async fn no_expired_blob_is_deleted_while_the_clocks_of_two_nodes_differ() {
    const SECOND: &str = "1";
    let nodes = TestNode::cluster(2, &[("RELAY_BLOB_TTL_SECS", SECOND), ("RELAY_CLEANUP_INTERVAL", SECOND)]).await;
    let clock = AheadClock::install(&nodes[1]);
    let (asked, expired) = (|| clock.asked.load(Ordering::Relaxed), &nodes[0].node().metrics.mailbox.expired);
    until("the clocks are compared", || asked() > 0).await;
    TestMailbox::plain(nodes[0].public, &id('a')).await.store("m", &id('b'), b"x").await;
    let expiry = now().plus(Duration::from_secs(1));
    until("it has expired", || now() > expiry).await;
    // When the second question comes, the sweep after the first has ended.
    let before = asked();
    until("they are compared again", || asked() >= before + 2).await;
    assert_eq!((expired.get(), blobs(&nodes[0])), (0, 1));
    listed(&nodes[0], Kind::ClockWrong).await;
    clock.is_right.store(true, Ordering::Relaxed);
    until("it is deleted", || expired.get() == 1).await;
    ends(&nodes[0], Kind::ClockWrong).await;
}
