//! The order of one sender's blobs while an evacuation moves them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use waystation::cluster::proto::{MailHeld, frame::Body, reply};

use crate::support::cluster::all_settle;
use crate::support::intercept::{Verdict, mailbox_frames, pages};
use crate::support::mailbox::store_backlog;
use crate::support::offload::blobs;
use crate::support::{TestMailbox, TestNode, id, until};

/// Stores blobs for `b` whose bodies are these numbers, and returns the bodies.
async fn store(sender: &mut TestMailbox, numbers: std::ops::Range<u8>) -> Vec<Vec<u8>> {
    for number in numbers.clone() {
        sender.store(&number.to_string(), &id('b'), &[number]).await;
    }
    numbers.map(|number| vec![number]).collect()
}

/// Drops the announcements of moved blobs that arrive at this node.
fn lose_announcements(node: &TestNode) {
    mailbox_frames(node, |_, body| match body {
        Body::MailWaiting(waiting) if waiting.late => Verdict::Lose,
        _ => Verdict::Pass,
    });
}

/// Starts three nodes. The first serves the recipient and refuses moved blobs, the second accepts them, and the third
/// is to be evacuated.
async fn three_nodes() -> Vec<TestNode> {
    let nodes = TestNode::cluster(3, &[]).await;
    all_settle(&nodes).await;
    // Blobs are moved only to a node that says how full it is.
    mailbox_frames(&nodes[0], |_, body| match body {
        Body::MailCopies(_) => Verdict::Reply(reply::Body::Failed("as the test wants it".to_owned())),
        _ => Verdict::Pass,
    });
    nodes
}

/// Moves all blobs after the recipient has read its first page, so that the second page of the evacuated node has only
/// newer blobs. The recipient must still get all blobs in order.
#[tokio::test]
async fn a_recipient_gets_its_blobs_once_and_in_order_while_they_move() {
    let nodes = three_nodes().await;
    let mut sender = TestMailbox::plain(nodes[2].public, &id('a')).await;
    let mut bodies = store(&mut sender, 0..100).await;
    lose_announcements(&nodes[0]);
    let has_moved = Arc::new(AtomicBool::new(false));
    let gate = has_moved.clone();
    pages(&nodes[2], move |request| {
        let (gate, is_first) = (gate.clone(), request.after.is_none());
        async move { until("the blobs have moved", || is_first || gate.load(Ordering::Relaxed)).await }.boxed()
    });
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    recipient.expect_blobs(&bodies[..64]).await;
    assert_eq!(nodes[2].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    bodies.extend(store(&mut sender, 100..103).await);
    has_moved.store(true, Ordering::Relaxed);
    recipient.expect_blobs(&bodies[64..]).await;
    recipient.settle().await;
}

#[tokio::test]
async fn a_recipient_that_connects_during_an_evacuation_gets_the_moved_blobs_first() {
    let nodes = three_nodes().await;
    let mut sender = TestMailbox::plain(nodes[2].public, &id('a')).await;
    let mut bodies = store(&mut sender, 0..3).await;
    assert_eq!(nodes[2].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    bodies.extend(store(&mut sender, 3..6).await);
    // The node that now holds the blobs claims to have none, as it would have a moment before the move.
    lose_announcements(&nodes[0]);
    mailbox_frames(&nodes[1], |_, body| match body {
        Body::MailHolds(_) => Verdict::Reply(reply::Body::MailHeld(MailHeld::default())),
        _ => Verdict::Pass,
    });
    TestMailbox::quiet(nodes[0].public, &id('b')).await.expect_blobs(&bodies).await;
}

#[tokio::test]
async fn the_blobs_of_one_mailbox_move_to_one_node() {
    let nodes = TestNode::cluster(3, &[]).await;
    let count = i64::try_from(store_backlog(&nodes[2], &id('b')).await.len()).unwrap();
    assert_eq!(nodes[2].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    assert_eq!(blobs(&nodes[0]).max(blobs(&nodes[1])), count);
}
