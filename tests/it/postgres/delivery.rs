//! Nodes that share a database: each reads it for itself, and no blob in it is missed.

use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use waystation::cluster::FrameHandler;
use waystation::cluster::index::Topic;
use waystation::cluster::proto::frame::Body;
use waystation::domain::ids::NodeRun;
use waystation::domain::mailbox::MailboxKey;

use super::database::Database;
use crate::support::cluster::{all_meet, all_settle, kill};
use crate::support::metrics::metric_is;
use crate::support::{RestartableNode, TestMailbox, TestNode, id, until};

/// Connects `b`, whose delivery has begun and has nothing left to do when this returns.
pub async fn idle_recipient(node: &TestNode, through: &TestNode) -> TestMailbox {
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    for blob in ["first", "second"] {
        TestMailbox::plain(through.public, &id('c')).await.store(blob, &id('b'), blob.as_bytes()).await;
        let blob = recipient.expect_blob(blob.as_bytes()).await;
        recipient.acknowledge(&blob, "Delivered").await;
        recipient.settle().await;
    }
    recipient
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_blob_outlives_the_node_that_stored_it_and_its_data_directory() {
    let (database, mut nodes) = (Database::new().await, RestartableNode::cluster(&[]));
    let settings = database.settings();
    let (mut first, second) = tokio::join!(nodes[0].start_with(&settings), nodes[1].start_with(&settings));
    TestMailbox::plain(first.public, &id('a')).await.store("m", &id('b'), b"x").await;
    first.sigkill();
    first.ended().await;
    // This deletes its data directory.
    drop(nodes.remove(0));
    TestMailbox::plain(second.public, &id('b')).await.expect_blob(b"x").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_blob_wakes_its_recipient_at_another_node_and_no_node_is_asked_for_it() {
    let database = Database::new().await;
    let nodes = database.cluster(3, &[]).await;
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    for message in ["one", "two"] {
        sender.store(message, &id('b'), message.as_bytes()).await;
        let blob = recipient.expect_blob(message.as_bytes()).await;
        sender.expect_status(message, "Delivered").await;
        recipient.acknowledge(&blob, "ReceivedByRecipient").await;
        sender.expect_status(message, "ReceivedByRecipient").await;
    }
    assert_eq!(database.blobs().await, 0);
    for metrics in nodes.iter().map(|node| &node.node().metrics.mailbox) {
        assert_eq!((metrics.pulled.get(), metrics.failed_pulls.get(), metrics.tombstones_written.get()), (0, 0, 0));
        assert!(matches!(metrics.blobs.get(), 0 | 1), "{} is no count that the store has had", metrics.blobs.get());
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_unannounced_blob_is_delivered_when_its_sender_repeats_it() {
    let database = Database::new().await;
    let nodes = database.cluster(2, &[]).await;
    let mut recipient = idle_recipient(&nodes[1], &nodes[0]).await;
    database.store_in_silence("m", b"x").await;
    TestMailbox::plain(nodes[0].public, &id('a')).await.store("m", &id('b'), b"x").await;
    recipient.expect_blob(b"x").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_unannounced_blob_is_delivered_when_a_node_of_its_store_has_died() {
    let database = Database::new().await;
    let mut nodes = database.cluster(2, &[]).await;
    let mut recipient = idle_recipient(&nodes[0], &nodes[1]).await;
    database.store_in_silence("m", b"x").await;
    kill(&mut nodes, 1).await;
    recipient.expect_blob(b"x").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_node_with_a_store_of_its_own_gets_an_unannounced_blob_from_the_node_that_is_left() {
    let database = Database::new().await;
    let mut nodes = database.cluster(2, &[]).await;
    nodes.push(nodes[0].join(&[]).await);
    all_meet(&nodes).await;
    let mut recipient = idle_recipient(&nodes[2], &nodes[0]).await;
    database.store_in_silence("m", b"x").await;
    kill(&mut nodes, 0).await;
    recipient.expect_blob(b"x").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_unannounced_blob_is_delivered_when_a_link_is_new() {
    let database = Database::new().await;
    let mut nodes = database.cluster(1, &[]).await;
    let mut recipient = idle_recipient(&nodes[0], &nodes[0]).await;
    database.store_in_silence("m", b"x").await;
    database.add_node(&mut nodes, &[]).await;
    recipient.expect_blob(b"x").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_unannounced_blob_is_delivered_when_the_database_is_back() {
    let database = Database::new().await;
    let nodes = database.cluster(1, &[]).await;
    let mut recipient = idle_recipient(&nodes[0], &nodes[0]).await;
    database.goes_away();
    metric_is(nodes[0].public, "waystation_postgres_up", |up| up == 0.0).await;
    database.store_in_silence("m", b"x").await;
    database.comes_back();
    recipient.expect_blob(b"x").await;
}

/// Frames that wait, each with its service; `None` once they are passed on.
type Waiting = Arc<Mutex<Option<Vec<(Arc<dyn FrameHandler>, NodeRun, u64, Body)>>>>;

/// A service of a node, behind a link that delays its frames.
struct Delayed {
    service: Arc<dyn FrameHandler>,
    frames: Waiting,
}

impl FrameHandler for Delayed {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        match &mut *self.frames.lock() {
            Some(frames) => frames.push((self.service.clone(), from.clone(), ask, body)),
            None => self.service.frame(from, ask, body),
        }
    }

    fn link_up(&self, node: &NodeRun) {
        self.service.link_up(node);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_blob_that_is_stored_while_the_subscription_is_on_its_way_is_delivered() {
    let database = Database::new().await;
    let nodes = database.cluster(2, &[]).await;
    // The resync of the new link would find the blob too, so it must be over.
    idle_recipient(&nodes[1], &nodes[0]).await.close().await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    all_settle(&nodes).await;
    let is_of_first = |name: &String| {
        let index = &nodes[1].node().cluster.index;
        // A node has the answer for a key that it owns at once.
        index.nodes_with(Topic::Blobs, MailboxKey::blobs(name).into()).now_or_never().is_none()
    };
    let name = (0..100).map(|n| format!("{n:064x}")).find(is_of_first).unwrap();
    let (services, frames) = (&nodes[0].node().cluster.services, Arc::new(Mutex::new(Some(Vec::new()))));
    for slot in [&services.cluster, &services.mailbox] {
        let delayed = Arc::new(Delayed { service: slot.get().unwrap(), frames: frames.clone() });
        slot.replace(delayed);
    }

    let mut recipient = TestMailbox::plain(nodes[1].public, &name).await;
    recipient.settle().await;
    let subscribes = |body: &Body| matches!(body, Body::IndexUpdate(update) if !update.added.is_empty());
    until("the subscription is on its way", || frames.lock().iter().flatten().any(|(.., body)| subscribes(body))).await;
    sender.store("m", &name, b"x").await;
    {
        let mut frames = frames.lock();
        frames.take().into_iter().flatten().for_each(|(service, from, ask, body)| service.frame(&from, ask, body));
    }
    recipient.expect_blob(b"x").await;
}
