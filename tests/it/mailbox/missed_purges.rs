//! Purges that a store has missed. Other nodes pass them on, and the cutoff time is converted to that store's clock.
//!
//! All nodes in these tests share one real clock, and clock skew is simulated by having a node report a different time.
//! If a node claims to be 20 seconds behind, its blobs count as stored 20 seconds later than they really were.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use prost::Message;
use serde_json::json;
use waystation::cluster::proto::{MailPurge, frame::Body};
use waystation::cluster::purges::PURGES;
use waystation::cluster::remote::Remote;
use waystation::domain::clock::Millis;
use waystation::domain::mailbox::MailboxKey;
use waystation::platform::time::now;

use crate::support::application::{Application, handshake};
use crate::support::cluster::{heal, split};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::two_clusters;
use crate::support::intercept::{Verdict, frames, mailbox_frames, tell_time};
use crate::support::mailbox::device_message;
use crate::support::offload::blobs;
use crate::support::{TIMEOUT, TestMailbox, TestNode, id, until};

async fn store(node: &TestNode, body: &str) {
    TestMailbox::plain(node.public, &id('a')).await.store(body, &id('b'), body.as_bytes()).await;
}

/// Purges the mailbox of `b`, and waits for the clock to advance, so that the next blob is newer than the purge.
async fn purge(node: &TestNode) {
    node.node().mailbox.purge_everywhere(MailboxKey::blobs(&id('b'))).await.unwrap();
    let purged = now();
    until("the clock moves on", || now() > purged).await;
}

/// Starts three nodes, and drops every purge that the first node sends to the third.
async fn with_a_cut() -> Vec<TestNode> {
    let nodes = TestNode::cluster(3, &[]).await;
    let first = nodes[0].node().cluster.me.clone();
    mailbox_frames(&nodes[2], move |from, body| match body {
        Body::MailPurge(_) if *from == first => Verdict::Lose,
        _ => Verdict::Pass,
    });
    nodes
}

/// Like [`with_a_cut`], but the second node does not pass purges on either, so the third node misses them.
async fn without_a_relay() -> Vec<TestNode> {
    let nodes = with_a_cut().await;
    mailbox_frames(&nodes[1], |_, body| match body {
        Body::MailPurge(purge) if purge.pass_on => Verdict::Lose,
        _ => Verdict::Pass,
    });
    nodes
}

#[tokio::test]
async fn a_purge_reaches_a_node_by_way_of_another() {
    let nodes = with_a_cut().await;
    store(&nodes[2], "purged").await;
    purge(&nodes[0]).await;
    until("the blob is deleted", || blobs(&nodes[2]) == 0).await;
}

#[tokio::test]
async fn a_node_that_knows_a_purge_delivers_only_later_blobs_of_one_that_has_missed_it() {
    let nodes = without_a_relay().await;
    store(&nodes[2], "purged").await;
    purge(&nodes[0]).await;
    store(&nodes[2], "later").await;
    TestMailbox::plain(nodes[1].public, &id('b')).await.expect_blob(b"later").await;
}

#[tokio::test]
async fn a_node_that_knows_a_purge_of_devices_delivers_no_purged_message() {
    let nodes = without_a_relay().await;
    let mut sender = TestMailbox::device(nodes[2].public, &id('b'), &id('1')).await;
    let mut send = async |version: u64| {
        sender.send_message(&version.to_string(), &device_message(&id('b'), &id('1'), &id('2'), version)).await;
        sender.expect_status(&version.to_string(), "Stored").await;
    };
    send(1).await;
    TestMailbox::plain(nodes[0].public, &id('b')).await.purge_everywhere(0, 0).await;
    send(2).await;
    let mut device = TestMailbox::device(nodes[1].public, &id('b'), &id('2')).await;
    assert_eq!(device.expect_type("DeviceSyncMessage").await["payload"]["version"], json!(2));
}

#[tokio::test]
async fn a_node_that_knows_a_purge_delivers_no_purged_blob_of_another_cluster() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    store(&eu, "purged").await;
    // Make the other cluster miss the purge by dropping the requests that carry the receiver's cutoff. Only the
    // original purge has that field, and the node keeps retrying the original while it waits for a confirmation.
    let federation = FakeFederation::transparent(&us);
    federation.ask_only(|body| !matches!(body, Body::MailPurge(purge) if purge.your_until_ms > 0));
    purge(&us).await;
    store(&eu, "later").await;
    TestMailbox::plain(us.public, &id('b')).await.expect_blob(b"later").await;
}

#[tokio::test]
async fn a_blob_that_is_later_than_a_purge_is_delivered_without_further_frames() {
    let nodes = TestNode::cluster(2, &[]).await;
    // Backdate the purge, because the blob must be newer than the purge by more than the duration of a pull.
    let until_ms = now().shifted(-60_000).0;
    let purge = MailPurge { mailbox: MailboxKey::blobs(&id('b')).0.to_vec().into(), until_ms, ..MailPurge::default() };
    store(&nodes[1], "first").await;
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    recipient.expect_blob(b"first").await;
    nodes[1].node().cluster.ask_all(&Body::MailPurge(purge), TIMEOUT).await;
    let frames = Arc::new(AtomicUsize::new(0));
    let counted = frames.clone();
    mailbox_frames(&nodes[1], move |_, body| {
        counted.fetch_add(usize::from(matches!(body, Body::MailPurge(_))), Ordering::Relaxed);
        Verdict::Pass
    });
    store(&nodes[1], "second").await;
    recipient.expect_blob(b"second").await;
    assert_eq!(frames.load(Ordering::Relaxed), 0);
}

/// Starts two nodes, and puts the second node's clock 20 seconds behind. That node misses a purge during a partition,
/// and holds a blob that counts as newer than the purge.
async fn behind_with_a_later_blob() -> Vec<TestNode> {
    let nodes = TestNode::cluster(2, &[]).await;
    tell_time(&nodes[0], 20);
    tell_time(&nodes[1], -20);
    split(&nodes).await;
    store(&nodes[1], "later").await;
    purge(&nodes[0]).await;
    heal(&nodes).await;
    // A node fetches the purges of a mailbox before it delivers, so this delivery shows that the purge has arrived.
    TestMailbox::quiet(nodes[1].public, &id('b')).await.expect_blob(b"later").await;
    TestMailbox::quiet(nodes[0].public, &id('b')).await.expect_blob(b"later").await;
    nodes
}

#[tokio::test]
async fn a_purge_spares_the_later_blobs_of_a_node_whose_clock_is_behind() {
    assert_eq!(blobs(&behind_with_a_later_blob().await[1]), 1);
}

#[tokio::test]
async fn a_purge_deletes_the_earlier_blobs_of_a_node_whose_clock_is_ahead() {
    let nodes = TestNode::cluster(2, &[]).await;
    tell_time(&nodes[0], -20);
    tell_time(&nodes[1], 20);
    split(&nodes).await;
    purge(&nodes[0]).await;
    store(&nodes[1], "earlier").await;
    heal(&nodes).await;
    until("the blob is deleted", || blobs(&nodes[1]) == 0).await;
}

#[tokio::test]
async fn a_later_blob_of_a_node_whose_clock_is_behind_can_be_evacuated() {
    let nodes = behind_with_a_later_blob().await;
    assert_eq!(nodes[1].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    TestMailbox::quiet(nodes[0].public, &id('b')).await.expect_blob(b"later").await;
}

#[tokio::test]
async fn an_evacuation_hands_a_purge_over_with_the_time_of_the_receiver() {
    let nodes = TestNode::cluster(2, &[]).await;
    tell_time(&nodes[1], -20);
    let (to, until) = (Remote::Node(nodes[1].node().cluster.me.clone()), now());
    let record = MailPurge { devices_of: id('b'), until_ms: until.0, ..MailPurge::default() }.encode_to_vec().into();
    let handed = nodes[0].node().mailbox.purge_records_for(&to, &record).await.unwrap().remove(0);
    let shift = Millis(MailPurge::decode(handed).unwrap().until_ms).ahead_of(until);
    assert!((-23_000..=-20_000).contains(&shift), "{shift}");
}

#[tokio::test]
async fn a_node_delivers_nothing_while_a_live_node_has_yet_to_tell_the_purges_of_that_mailbox() {
    let nodes = TestNode::cluster(2, &[]).await;
    store(&nodes[1], "purged").await;
    split(&nodes).await;
    purge(&nodes[0]).await;
    let (answers, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let (may_answer, counted) = (answers.clone(), asked.clone());
    mailbox_frames(&nodes[1], |_, body| match body {
        Body::MailPurge(purge) if !purge.mailbox.is_empty() => Verdict::Lose,
        _ => Verdict::Pass,
    });
    // The comparison of all purges never gets an answer, and at first neither does the question about this mailbox.
    frames(&nodes[0], &nodes[0].node().cluster.services.cluster, move |_, body| match body {
        Body::CompareRows(range) if range.after.starts_with(PURGES) => {
            let is_for_mailbox = range.after.len() > PURGES.len();
            counted.fetch_add(is_for_mailbox.into(), Ordering::Relaxed);
            if is_for_mailbox && may_answer.load(Ordering::Relaxed) { Verdict::Pass } else { Verdict::Lose }
        }
        _ => Verdict::Pass,
    });
    heal(&nodes).await;
    store(&nodes[1], "later").await;
    let mut recipient = Application::open(nodes[1].public, handshake(&id('b'))).await;
    until("the node has asked in vain", || asked.load(Ordering::Relaxed) >= 2).await;
    answers.store(true, Ordering::Relaxed);
    let mut first = recipient.next().await;
    while first.payload["type"] == "CaughtUp" {
        first = recipient.next().await;
    }
    assert_eq!(first.contents, b"later");
}
