//! Blobs that a node hands over to the others of its cluster before it is removed.
//!
//! Each node has a store of its own here. `postgres/` has the tests for nodes that share one.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use waystation::cluster::links::MailboxHandler;
use waystation::cluster::proto::{MailMoveOutcome, MailMoved, MailMoving, PullPage, PullRequest};
use waystation::domain::ids::StoreId;
use waystation::domain::mailbox::MailboxKey;

use crate::support::cluster::{all_meet, heal, split};
use crate::support::intercept::replace_mailbox_handler;
use crate::support::mailbox::expect_only_new;
use crate::support::offload::{blobs, fill};
use crate::support::{TestMailbox, TestNode, id};

/// Limits a mailbox to two blobs.
const TWO: [(&str, &str); 2] = [("RELAY_MAX_BLOBS_PER_USER", "2"), ("RELAY_MAX_SENDER_SHARE", "1")];

/// Moves all blobs of a node to the others. Returns how many are left.
async fn evacuate(node: &TestNode) -> u64 {
    node.node().mailbox.evacuate(|_| {}).await.unwrap()
}

#[tokio::test]
async fn evacuated_blobs_are_stored_although_their_mailbox_is_full_on_the_other_nodes() {
    let nodes = TestNode::cluster(2, &TWO).await;
    fill(&nodes[0], 0, 2).await;
    fill(&nodes[1], 2, 2).await;
    assert_eq!(evacuate(&nodes[0]).await, 0);
    assert_eq!((blobs(&nodes[0]), blobs(&nodes[1])), (0, 4));
}

#[tokio::test]
async fn an_evacuated_blob_acknowledged_while_its_new_node_is_unreachable_is_not_delivered_again() {
    // An acknowledgment that counts as confirmed is forgotten at once.
    let nodes = TestNode::cluster(2, &[("RELAY_DEDUP_MEMORY_SECS", "0")]).await;
    TestMailbox::plain(nodes[0].public, &id('a')).await.store("m", &id('b'), b"x").await;
    assert_eq!(evacuate(&nodes[0]).await, 0);
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    recipient.close().await;
    split(&nodes).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    recipient.close().await;
    heal(&nodes).await;
    expect_only_new(&nodes).await;
}

/// Refuses every blob.
struct FullMailboxes;

impl MailboxHandler for FullMailboxes {
    fn pull(&self, _: Option<StoreId>, _: PullRequest) -> BoxFuture<'static, Result<PullPage, String>> {
        async { Ok(PullPage::default()) }.boxed()
    }

    fn store_moved(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        let refused = blobs.into_iter().map(|blob| MailMoved {
            id: blob.place.unwrap_or_default().id,
            outcome: MailMoveOutcome::MailboxFull.into(),
            ..MailMoved::default()
        });
        let refused = refused.collect();
        async { refused }.boxed()
    }

    fn store_offered(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        self.store_moved(blobs)
    }
}

#[tokio::test]
async fn blobs_that_one_node_refuses_move_to_the_next() {
    let first = TestNode::named("a", "a-full-node", "", &[]).await;
    let seed = first.gossip().to_string();
    let mut nodes = vec![first];
    for name in ["b", "c"] {
        nodes.push(TestNode::named(name, "a-full-node", &seed, &[]).await);
    }
    all_meet(&nodes).await;
    fill(&nodes[0], 0, 3).await;
    // The key of a mailbox decides which node is asked first.
    let first = 1 + usize::from(MailboxKey::blobs(&id('b')).0[0] % 2);
    replace_mailbox_handler(&nodes[first], Arc::new(FullMailboxes));
    assert_eq!(evacuate(&nodes[0]).await, 0);
    assert_eq!((blobs(&nodes[0]), blobs(&nodes[first]), blobs(&nodes[3 - first])), (0, 0, 3));
}
