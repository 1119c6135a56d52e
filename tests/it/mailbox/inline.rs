//! Blobs that travel with their announcement to a connected recipient.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use waystation::cluster::proto::frame::Body;

use crate::support::backends::{apply, is_store_shared, on_both_backends};
use crate::support::cluster::{all_settle, others_know};
use crate::support::frames::{Cost, FrameBudget};
use crate::support::intercept::{Verdict, mailbox_frames};
use crate::support::{TestMailbox, TestNode, id, until, until_async};

/// For this long after a session has begun, its node also looks for tombstones of each blob.
const NEW_SESSION: Duration = Duration::from_secs(1);

/// A sender at the first node, and a recipient at the second.
struct Pair {
    sender: TestMailbox,
    recipient: TestMailbox,
    mailbox: String,
    blobs: usize,
}

impl Pair {
    async fn connect(nodes: &[TestNode], sender: &str, mailbox: &str) -> Self {
        all_settle(nodes).await;
        let sender = TestMailbox::plain(nodes[0].public, sender).await;
        let recipient = TestMailbox::plain(nodes[1].public, mailbox).await;
        Self { sender, recipient, mailbox: mailbox.to_owned(), blobs: 0 }
    }

    /// Connects, and sends blobs until one has arrived inline with its announcement.
    async fn caught_up(nodes: &[TestNode]) -> Self {
        let mut pair = Self::connect(nodes, &id('a'), &id('b')).await;
        until_async("the recipient has caught up", async || {
            pair.life(true).await;
            nodes[1].node().metrics.mailbox.inline.get() > 0
        })
        .await;
        pair
    }

    /// Runs a blob through its whole life: it is stored, delivered and acknowledged. With `is_slow`, the recipient
    /// acknowledges only after the sender has received the `Delivered` receipt.
    async fn life(&mut self, is_slow: bool) {
        self.blobs += 1;
        let message = self.blobs.to_string();
        self.sender.store(&message, &self.mailbox, message.as_bytes()).await;
        let blob = self.recipient.expect_blob(message.as_bytes()).await;
        if is_slow {
            self.sender.expect_status(&message, "Delivered").await;
        }
        self.recipient.acknowledge(&blob, "ReceivedByRecipient").await;
        if !is_slow {
            self.sender.expect_status(&message, "Delivered").await;
        }
        self.sender.expect_status(&message, "ReceivedByRecipient").await;
        self.recipient.settle().await;
    }
}

async fn cluster(count: usize) -> Vec<TestNode> {
    let rates = ["RELAY_RATE_LIMIT", "RELAY_ADDRESS_RATE_LIMIT", "RELAY_CONNECTION_RATE_LIMIT"];
    TestNode::cluster(count, &rates.map(|rate| (rate, "10000000"))).await
}

/// Withholds the next frame that matches `is_it` from a node's mailbox service. The future resolves to that frame.
fn withhold(node: &TestNode, is_it: fn(&Body) -> bool) -> impl Future<Output = Body> + use<> {
    let withheld = Arc::new(Mutex::new(None));
    let slot = withheld.clone();
    mailbox_frames(node, move |_, body| {
        let mut slot = slot.lock();
        if slot.is_some() || !is_it(body) {
            return Verdict::Pass;
        }
        *slot = Some(body.clone());
        Verdict::Lose
    });
    async move {
        until("the frame has come", || withheld.lock().is_some()).await;
        withheld.lock().clone().unwrap()
    }
}

/// Counts the frames for a node's mailbox service that match `is_it`.
fn count(node: &TestNode, is_it: fn(&Body) -> bool) -> Arc<AtomicUsize> {
    let frames = Arc::new(AtomicUsize::default());
    let counted = frames.clone();
    mailbox_frames(node, move |_, body| {
        counted.fetch_add(is_it(body).into(), Ordering::Relaxed);
        Verdict::Pass
    });
    frames
}

fn has_blob(body: &Body) -> bool {
    matches!(body, Body::MailWaiting(waiting) if waiting.attached.is_some())
}

#[apply(on_both_backends)]
#[ignore = "needs a quiet machine"]
#[tokio::test]
async fn a_blobs_life_takes_few_frames_and_no_pull_whichever_nodes_own_the_names() {
    // With a shared store the recipient's node sends both receipts, and has to look the sender up for each.
    let cost: Cost = match is_store_shared() {
        true => &[("IndexUpdate", 6), ("MailWaiting", 1), ("MailNotice", 2)],
        false => &[("IndexUpdate", 2), ("MailWaiting", 1), ("MailMark", 1), ("MailAck", 2)],
    };
    let nodes = cluster(5).await;
    let pulled = || nodes[1].node().metrics.mailbox.pulled.get();
    let mut pairs = Vec::new();
    for number in 0..12 {
        pairs.push(Pair::connect(&nodes, &format!("a{number:063x}"), &format!("b{number:063x}")).await);
    }
    for pair in &mut pairs {
        pair.life(true).await;
    }
    let opened = Instant::now();
    until("no session is new", || opened.elapsed() > NEW_SESSION).await;

    let (mut budget, pulled_before) = (FrameBudget::of(&nodes).await, pulled());
    for pair in &mut pairs {
        for _ in 0..3 {
            pair.life(true).await;
            budget.charge("a blob's life", 1, cost);
        }
    }
    assert_eq!(pulled(), pulled_before);
}

/// The mailbox crate tests on a paused clock which of these blobs need a delivery mark.
#[tokio::test]
async fn a_sender_gets_both_receipts_while_a_recipient_acknowledges_promptly_and_after_it_stops() {
    let nodes = cluster(2).await;
    let mut pair = Pair::caught_up(&nodes).await;
    for _ in 0..8 {
        pair.life(false).await;
    }
    let marks = count(&nodes[0], |body| matches!(body, Body::MailMark(_)));
    pair.life(true).await;
    assert!(marks.load(Ordering::Relaxed) > 0);
    pair.sender.settle().await;
}

#[tokio::test]
#[ignore = "needs a quiet machine"]
async fn a_blob_is_inline_for_three_nodes_and_not_for_four() {
    let nodes = cluster(5).await;
    let mut pair = Pair::caught_up(&nodes).await;
    let copies = count(&nodes[1], has_blob);
    let mut devices = Vec::new();
    for (node, expected) in nodes[2..].iter().zip([1, 1, 0]) {
        // Receiving a first blob shows that the device's session has been listed in the index.
        let mut device = TestMailbox::plain(node.public, &id('b')).await;
        pair.sender.update(&format!("first for {}", devices.len()), &id('b'), b"first").await;
        device.expect_blob(b"first").await;
        let first = pair.recipient.expect_blob(b"first").await;
        others_know(node).await;
        others_know(&nodes[0]).await;

        copies.store(0, Ordering::Relaxed);
        pair.sender.update(&format!("second for {}", devices.len()), &id('b'), b"second").await;
        let second = pair.recipient.expect_blob(b"second").await;
        devices.push(device);
        // A page may have brought the blob before its announcement has arrived.
        others_know(&nodes[0]).await;
        assert_eq!(copies.load(Ordering::Relaxed), expected, "with {} further devices", devices.len());
        for blob in [first, second] {
            pair.recipient.acknowledge(&blob, "ReceivedByRecipient").await;
        }
        pair.recipient.settle().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn receipts_keep_their_order_when_the_acknowledgment_follows_the_mark_at_once() {
    let nodes = cluster(2).await;
    for round in 0..25 {
        // Each round needs a new recipient, because delivery marks stop once a recipient has acknowledged promptly.
        let mut pair = Pair::connect(&nodes, &format!("a{round:063x}"), &format!("b{round:063x}")).await;
        for _ in 0..4 {
            pair.life(false).await;
        }
        pair.sender.settle().await;
    }
}

#[tokio::test]
async fn a_blob_does_not_overtake_one_whose_announcement_is_late_and_that_one_comes_once() {
    let nodes = cluster(2).await;
    let Pair { mut sender, mut recipient, .. } = Pair::caught_up(&nodes).await;
    let late = withhold(&nodes[1], has_blob);
    let bodies = [b"first".to_vec(), b"second".to_vec()];
    sender.store("first", &id('b'), &bodies[0]).await;
    sender.update("second", &id('b'), &bodies[1]).await;
    recipient.expect_blobs(&bodies).await;

    nodes[0].node().cluster.links.send(&nodes[1].node().cluster.me, late.await).unwrap();
    sender.update("third", &id('b'), b"third").await;
    recipient.expect_blob(b"third").await;
}

#[tokio::test]
async fn a_blob_that_is_purged_on_its_way_is_not_delivered() {
    let nodes = cluster(2).await;
    let Pair { mut sender, mut recipient, .. } = Pair::caught_up(&nodes).await;
    let late = withhold(&nodes[1], has_blob);
    sender.store("purged", &id('b'), b"purged").await;
    let late = late.await;
    assert_eq!(recipient.purge().await, 1);

    nodes[0].node().cluster.links.send(&nodes[1].node().cluster.me, late).unwrap();
    sender.store("kept", &id('b'), b"kept").await;
    recipient.expect_blob(b"kept").await;
}

#[tokio::test]
async fn a_delivery_mark_that_is_lost_is_repeated_with_the_next() {
    let nodes = cluster(2).await;
    let Pair { mut sender, recipient: _connected, .. } = Pair::caught_up(&nodes).await;
    let lost = withhold(&nodes[0], |body| matches!(body, Body::MailMark(_)));
    sender.store("first", &id('b'), b"first").await;
    lost.await;
    sender.store("second", &id('b'), b"second").await;
    sender.expect_status("first", "Delivered").await;
    sender.expect_status("second", "Delivered").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_sender_that_connects_to_a_further_node_gets_receipts_at_both() {
    let nodes = cluster(3).await;
    let mut pair = Pair::connect(&nodes, &id('a'), &id('b')).await;
    pair.life(true).await;
    let mut further = TestMailbox::plain(nodes[2].public, &id('a')).await;
    // A session gets blobs only after its look-up, which also lists it in the index. So a delivery shows that the new
    // session can be found.
    TestMailbox::plain(nodes[2].public, &id('c')).await.store("m", &id('a'), b"hello").await;
    further.expect_blob(b"hello").await;
    pair.sender.expect_blob(b"hello").await;
    others_know(&nodes[2]).await;

    pair.life(true).await;
    further.expect_status("2", "Delivered").await;
    further.expect_status("2", "ReceivedByRecipient").await;
}
