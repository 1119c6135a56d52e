//! A node that fills up moves blobs to the emptier nodes of its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use waystation::cluster::proto::{MailMoveOutcome, MailMoved, frame::Body};
use waystation::domain::mailbox::MailboxKey;

use crate::support::application::{Application, handshake};
use crate::support::cluster::{all_meet, all_settle, heal, kill, split};
use crate::support::federation::two_clusters;
use crate::support::intercept::{Verdict, mailbox_frames, next_move, pages, tell_time};
use crate::support::metrics::count;
use crate::support::offload::{
    BLOBS_KEPT, BODY, HUGE_STORAGE, NO_REBALANCING, STORAGE, THRESHOLD, ZERO_THRESHOLD, acknowledge, blobs, fill,
    knows_of, read,
};
use crate::support::{TestMailbox, TestNode, id, on_disk, until, until_async};

/// A store that one sender may fill, with [`CAPACITY`] blobs.
const SMALL: [(&str, &str); 3] = [STORAGE, ("RELAY_FAIR_SHARING", "false"), ("RELAY_MAX_SENDER_SHARE", "1")];
const CAPACITY: u8 = 99;

fn rebalanced(node: &TestNode) -> u64 {
    node.node().metrics.offload.blobs_rebalanced.get()
}

/// Returns whether the blob with this number is stored.
async fn is_stored(sender: &mut TestMailbox, number: u8) -> bool {
    sender.update(&number.to_string(), &id('b'), &[number; BODY]).await;
    sender.expect_type("Acknowledgment").await["payload"]["status"] == "Stored"
}

/// Reads and acknowledges the blobs that are numbered below `count`, which must come in order, and once.
async fn expect_in_order(recipient: &mut TestMailbox, count: u8) {
    let read = read(recipient, count.into()).await;
    assert_eq!(Vec::from_iter(read.iter().map(|(number, _)| *number)), Vec::from_iter(0..count));
    acknowledge(recipient, &read).await;
}

/// Starts a node that has moved the first of 30 blobs to the second node, and keeps the last.
async fn spread() -> Vec<TestNode> {
    let nodes = TestNode::start(&[STORAGE, THRESHOLD]).await.joined_by(1, &[HUGE_STORAGE]).await;
    all_settle(&nodes).await;
    fill(&nodes[0], 0, 30).await;
    until("the oldest blobs have moved", || blobs(&nodes[0]) == BLOBS_KEPT).await;
    nodes
}

#[tokio::test]
async fn a_new_node_adds_room_for_the_clients_of_a_full_one() {
    let full = TestNode::start(&SMALL).await;
    fill(&full, 0, CAPACITY).await;
    let mut sender = TestMailbox::plain(full.public, &id('a')).await;
    assert!(!is_stored(&mut sender, CAPACITY).await);
    let nodes = full.joined_by(1, &SMALL).await;
    for number in CAPACITY..180 {
        until_async("there is room", async || is_stored(&mut sender, number).await).await;
    }
    let mut recipient = TestMailbox::quiet(nodes[1].public, &id('b')).await;
    expect_in_order(&mut recipient, 180).await;
    until("the stores are empty", || blobs(&nodes[0]) + blobs(&nodes[1]) == 0).await;
    assert_eq!(rebalanced(&nodes[1]), 0, "blobs have moved back");
}

#[tokio::test]
async fn the_setting_keeps_blobs_where_they_are() {
    let nodes = TestNode::cluster(2, &[&SMALL[..], &[NO_REBALANCING]].concat()).await;
    fill(&nodes[0], 0, CAPACITY).await;
    assert!(!is_stored(&mut TestMailbox::plain(nodes[0].public, &id('a')).await, CAPACITY).await);
    assert_eq!(blobs(&nodes[1]), 0);
}

#[tokio::test]
async fn the_sender_of_a_moved_blob_gets_its_receipt() {
    let mut nodes = spread().await;
    kill(&mut nodes, 0).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    // Receipts follow a whole page, which need not fit into the socket's buffer.
    read(&mut recipient, 30 - BLOBS_KEPT as usize).await;
    sender.expect_status("0", "Delivered").await;
}

#[tokio::test]
async fn later_blobs_are_delivered_while_the_node_with_the_earlier_ones_is_away() {
    let nodes = spread().await;
    until("the node is expected", || {
        nodes[0].node().membership.published_stores().iter().all(|published| !published.text.is_empty())
    })
    .await;
    split(&nodes).await;
    let mut recipient = Application::open(nodes[0].public, handshake(&id('b'))).await;
    let (kept, gap) = recipient.backlog().await;
    let moved = 30 - BLOBS_KEPT as u8;
    assert_eq!((Vec::from_iter(kept.iter().map(|blob| blob[0])), &*gap), (Vec::from_iter(moved..30), "unavailable"));
    heal(&nodes).await;
    for number in 0..moved {
        recipient.expect_blob(&[number; BODY]).await;
    }
}

#[tokio::test]
async fn a_small_blob_that_moves_during_a_delivery_does_not_overtake_a_large_one_that_stays() {
    // This is more than the threshold of either node, so the first must make room and the second has none for it.
    const LARGE: usize = 120_000;
    let nodes = TestNode::cluster(2, &[STORAGE, THRESHOLD]).await;
    all_settle(&nodes).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    let mut store_pair = async |large: u8, moved: u64| {
        let small = large + 1;
        sender.store(&large.to_string(), &id('b'), &vec![large; LARGE]).await;
        sender.store(&small.to_string(), &id('b'), &[small]).await;
        until("the small blob has moved", || rebalanced(&nodes[0]) == moved).await;
    };
    store_pair(0, 1).await;

    // The recipient's node reads its own page, and gets that of its neighbour only after the next pair.
    let asked = CancellationToken::new();
    let may_answer = CancellationToken::new();
    let gate = (asked.clone(), may_answer.clone());
    pages(&nodes[1], move |_| {
        gate.0.cancel();
        gate.1.clone().cancelled_owned().boxed()
    });
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    asked.cancelled().await;
    store_pair(2, 2).await;
    may_answer.cancel();

    // The first pair is not compared: if the neighbour is given up for a moment, it rightly delays nothing.
    let numbers = read(&mut recipient, 4).await.into_iter().map(|(number, _)| number);
    assert_eq!(Vec::from_iter(numbers.filter(|number| *number >= 2)), [2, 3]);
}

#[tokio::test]
async fn blobs_return_to_a_node_that_has_become_empty() {
    let nodes = TestNode::cluster(2, &[STORAGE, THRESHOLD]).await;
    all_settle(&nodes).await;
    fill(&nodes[0], 0, 5).await;
    let peak = async |node: &TestNode, recipient| {
        let mut sender = TestMailbox::plain(node.public, &id('c')).await;
        for number in 0..BLOBS_KEPT {
            sender.store(&number.to_string(), &id(recipient), &[0; BODY]).await;
        }
    };
    peak(&nodes[0], 'd').await;
    until("the old blobs have moved", || (blobs(&nodes[0]), blobs(&nodes[1])) == (BLOBS_KEPT, 5)).await;
    let mut present = TestMailbox::quiet(nodes[0].public, &id('d')).await;
    let seen = read(&mut present, BLOBS_KEPT as usize).await;
    acknowledge(&mut present, &seen).await;
    peak(&nodes[1], 'e').await;
    until("they are back", || (blobs(&nodes[0]), blobs(&nodes[1])) == (5, BLOBS_KEPT)).await;
    expect_in_order(&mut TestMailbox::quiet(nodes[1].public, &id('b')).await, 5).await;
}

#[tokio::test]
async fn a_sender_gets_no_more_than_its_share_of_a_mailbox_at_the_new_node() {
    let limit = ("RELAY_MAX_BLOBS_PER_USER", "8");
    let nodes = TestNode::start(&[STORAGE, ZERO_THRESHOLD]).await.joined_by(1, &[HUGE_STORAGE, limit]).await;
    fill(&nodes[0], 0, 10).await;
    let refused = &nodes[0].node().metrics.offload.refused_there;
    until("the rest is refused", || count(refused, "mailbox_full") >= 6 && blobs(&nodes[0]) == 6).await;
    assert_eq!(blobs(&nodes[1]), 4);
    let mut another = TestMailbox::plain_from(nodes[1].public, &id('c'), [127, 0, 0, 2].into()).await;
    another.store("m", &id('b'), b"x").await;
}

#[tokio::test]
async fn a_neighbour_that_has_stalled_is_passed_over() {
    let nodes = TestNode::start(&SMALL).await.joined_by(2, &[HUGE_STORAGE]).await;
    // This makes the other neighbour the first choice.
    TestMailbox::plain(nodes[2].public, &id('c')).await.store("m", &id('d'), &[0; BODY]).await;
    next_move(&nodes[1], |_| std::future::pending().boxed());
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    for number in 0..CAPACITY + 20 {
        assert!(is_stored(&mut sender, number).await, "blob {number}");
    }
    expect_in_order(&mut TestMailbox::quiet(nodes[0].public, &id('b')).await, CAPACITY + 20).await;
}

#[tokio::test]
async fn blobs_on_disk_move_to_another_disk_although_a_node_in_memory_is_emptier() {
    let disks = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = TestNode::start(&[&on_disk(disks[0].path())[..], &[STORAGE, THRESHOLD]].concat()).await;
    let second = first.join(&[&on_disk(disks[1].path())[..], &[STORAGE]].concat()).await;
    let in_memory = first.join(&[HUGE_STORAGE, ("RELAY_STORAGE_BACKEND", "memory")]).await;
    let nodes = [first, second, in_memory];
    all_meet(&nodes).await;
    all_settle(&nodes).await;
    fill(&nodes[0], 0, 12).await;
    until("the oldest blobs have moved", || blobs(&nodes[0]) == BLOBS_KEPT).await;
    assert_eq!(nodes[0].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    assert_eq!((blobs(&nodes[1]), blobs(&nodes[2])), (12, 0));
}

#[tokio::test]
async fn an_evacuation_to_a_clock_that_is_ahead_keeps_the_order_of_blobs_that_had_moved() {
    let mut nodes = spread().await;
    nodes.push(nodes[0].join(&[HUGE_STORAGE]).await);
    tell_time(&nodes[2], 20);
    all_meet(&nodes).await;
    nodes[1].node().mailbox.drain();
    assert_eq!(nodes[1].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    expect_in_order(&mut TestMailbox::quiet(nodes[0].public, &id('b')).await, 30).await;
}

#[tokio::test]
async fn nobody_asks_about_moved_blobs_while_they_wait() {
    let interval = ("RELAY_FEDERATION_CAPACITY_INTERVAL", "1");
    let nodes = TestNode::start(&[STORAGE, THRESHOLD, interval]).await.joined_by(1, &[HUGE_STORAGE]).await;
    let asked = Arc::new(AtomicBool::new(false));
    let is_asked = asked.clone();
    mailbox_frames(&nodes[1], move |_, body| {
        is_asked.fetch_or(matches!(body, Body::MailKnown(_)), Ordering::Relaxed);
        Verdict::Pass
    });
    fill(&nodes[0], 0, 30).await;
    until("the oldest blobs have moved", || blobs(&nodes[0]) == BLOBS_KEPT).await;
    // A purge has the forwarding entries read, which sets this gauge.
    let hints = &nodes[0].node().metrics.offload.hints;
    hints.set(1);
    nodes[0].node().mailbox.purge_everywhere(MailboxKey::blobs("another")).await.unwrap();
    until("the entries have been read", || hints.get() == 0).await;
    assert!(!asked.load(Ordering::Relaxed));
}

#[tokio::test]
async fn a_blob_whose_answer_was_lost_ends_up_in_one_store() {
    let nodes = TestNode::start(&[STORAGE, THRESHOLD]).await.joined_by(1, &[HUGE_STORAGE]).await;
    next_move(&nodes[1], |storing| storing.map(|_| Vec::new()).boxed());
    fill(&nodes[0], 0, 10).await;
    until("the offer is recovered", || rebalanced(&nodes[0]) == 1).await;
    assert_eq!((nodes[0].count_blobs(), nodes[1].count_blobs()), (9, 1));
    expect_in_order(&mut TestMailbox::quiet(nodes[0].public, &id('b')).await, 10).await;
}

#[tokio::test]
async fn a_neighbour_gives_room_again_as_soon_as_it_has_answered_a_repeated_offer() {
    let nodes = TestNode::start(&[&SMALL[..], &[THRESHOLD]].concat()).await.joined_by(1, &[HUGE_STORAGE]).await;
    next_move(&nodes[1], |storing| storing.map(|_| Vec::new()).boxed());
    fill(&nodes[0], 0, 10).await;
    until("the offer is recovered", || rebalanced(&nodes[0]) > 0).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    for number in 10..CAPACITY + 20 {
        assert!(is_stored(&mut sender, number).await, "blob {number}");
    }
}

#[tokio::test]
async fn a_purge_reaches_moved_blobs_and_later_ones_do_not_wait_for_them() {
    let nodes = spread().await;
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    read(&mut recipient, 30).await;
    recipient.purge_everywhere(30, 0).await;
    until("the stores are empty", || blobs(&nodes[0]) + blobs(&nodes[1]) == 0).await;
    split(&nodes).await;
    fill(&nodes[0], 30, 1).await;
    TestMailbox::quiet(nodes[0].public, &id('b')).await.expect_blob(&[30; BODY]).await;
}

/// Starts a region of `count` equal nodes, and another region with much room.
async fn two_regions(count: usize) -> (Vec<TestNode>, TestNode) {
    let (here, abroad) = two_clusters(&[], [&[STORAGE, THRESHOLD], &[HUGE_STORAGE]]).await;
    let mut nodes = vec![here];
    while nodes.len() < count {
        nodes.push(nodes[0].twin(&[("RELAY_FEDERATION_ADDR", "127.0.0.1:0")]).await);
    }
    all_meet(&nodes).await;
    knows_of(&nodes[0], &abroad).await;
    (nodes, abroad)
}

#[tokio::test]
async fn a_blob_that_one_neighbour_refuses_goes_to_the_next_and_not_abroad() {
    let (nodes, abroad) = two_regions(3).await;
    // This makes the other neighbour the first choice.
    TestMailbox::plain(nodes[2].public, &id('c')).await.store("m", &id('d'), &[0; BODY]).await;
    let full = MailMoved { outcome: MailMoveOutcome::Full.into(), ..MailMoved::default() };
    next_move(&nodes[1], |_| async { vec![full] }.boxed());
    fill(&nodes[0], 0, 10).await;
    until("the oldest blob has moved", || blobs(&nodes[0]) == BLOBS_KEPT).await;
    assert_eq!((blobs(&nodes[1]), blobs(&nodes[2]), blobs(&abroad)), (0, 2, 0));
}

#[tokio::test]
async fn blobs_leave_their_region_only_when_the_neighbours_are_as_full() {
    let (nodes, abroad) = two_regions(2).await;
    // More blobs arrive during the first move, so the node is above its threshold again when that ends.
    let (release, released) = oneshot::channel();
    next_move(&nodes[1], |storing| storing.then(|answers| released.map(|_| answers)).boxed());
    fill(&nodes[0], 0, 11).await;
    until("a move has begun", || blobs(&nodes[1]) > 0).await;
    fill(&nodes[0], 11, 4).await;
    release.send(()).unwrap();
    until("the oldest blobs have moved", || blobs(&nodes[0]) == BLOBS_KEPT).await;
    assert_eq!((blobs(&nodes[1]), blobs(&abroad)), (15 - BLOBS_KEPT, 0));
    fill(&nodes[0], 15, 15).await;
    until("both are at their threshold", || nodes.iter().all(|node| blobs(node) <= BLOBS_KEPT)).await;
    expect_in_order(&mut TestMailbox::quiet(nodes[1].public, &id('b')).await, 30).await;
}

#[tokio::test]
async fn an_evacuation_fills_the_emptiest_node_first() {
    let nodes = TestNode::cluster(3, &SMALL).await;
    for (number, node) in nodes[..2].iter().enumerate() {
        let mut sender = TestMailbox::plain(node.public, &id('a')).await;
        for mailbox in 0..70 {
            sender.store("m", &format!("{number}{mailbox:063}"), &[7; BODY]).await;
        }
    }
    assert_eq!(nodes[0].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    assert_eq!((blobs(&nodes[1]), blobs(&nodes[2])), (70, 70));
}
