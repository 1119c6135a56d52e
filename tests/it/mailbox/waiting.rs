//! A client that cannot be told to retry waits for its rate, and what it has written is stored after it has left.

use std::ops::Range;

use serde_json::json;
use waystation::admin::proto::DrainRequest;
use waystation::observe::problems::Kind;

use crate::support::admin::{LONG_DRAIN, admin};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::metrics::counter_is;
use crate::support::problems::listed;
use crate::support::{TestMailbox, TestNode, id, on_disk, until};

/// No second message passes while a test runs.
const ONE_A_MINUTE: (&str, &str) = ("RELAY_RATE_LIMIT", "1");

/// Writes blobs with these numbers as their contents, and leaves without waiting for an answer.
async fn write_and_leave(node: &TestNode, numbers: Range<u8>) {
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    for number in numbers {
        client.update(&number.to_string(), &id('b'), &[number]).await;
    }
    client.close().await;
    until("the session has ended", || node.node().metrics.mailbox.sessions.get() == 0).await;
}

async fn waiting(node: &TestNode) -> Vec<u8> {
    Application::open(node.public, handshake(&id('b'))).await.backlog().await.0.concat()
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_beyond_the_rate_are_stored_later_and_in_order() {
    let node = TestNode::start(&[("RELAY_RATE_LIMIT", "120")]).await;
    write_and_leave(&node, 0..124).await;
    write_and_leave(&node, 124..126).await;
    counter_is(|| node.node().metrics.mailbox.stored.get(), 126).await;
    assert_eq!(waiting(&node).await, Vec::from_iter(0..126));
}

#[tokio::test]
async fn a_node_that_stops_stores_what_waits_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let settings = [&on_disk(folder.path())[..], &[ONE_A_MINUTE]].concat();
    let node = TestNode::named("node", "waiting", "", &settings).await;
    write_and_leave(&node, 0..100).await;
    write_and_leave(&node, 100..200).await;
    assert_eq!(node.node().metrics.mailbox.stored.get(), 1);
    node.stop().await;
    assert_eq!(waiting(&TestNode::named("node", "waiting", "", &settings).await).await, Vec::from_iter(0..200));
}

#[tokio::test]
async fn only_so_many_requests_wait_and_acknowledgments_pass_them() {
    let node = TestNode::start(&[ONE_A_MINUTE]).await;
    let mut client = TestMailbox::quiet(node.public, &id('a')).await;
    client.store("own", &id('a'), b"x").await;
    let blob = client.expect_blob(b"x").await;
    for number in 0..=1024 {
        client.update(&number.to_string(), &format!("{number:064x}"), b"x").await;
    }
    client.expect_status("1024", "Failed").await;
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_RATE_LIMIT");
    client.acknowledge(&blob, "ReceivedByRecipient").await;
    let metrics = &node.node().metrics.mailbox;
    counter_is(|| metrics.acknowledged.get(), 1).await;
    assert_eq!(metrics.stored.get(), 1);

    admin(&node).await.drain(DrainRequest { stay: true, ..LONG_DRAIN }).await.unwrap();
    for number in 0..1024 {
        client.expect_status(&number.to_string(), "Stored").await;
    }
    assert_eq!(client.closed().await.0, 1012);
}

#[tokio::test]
async fn a_query_counts_once_for_each_fifty_hashes_and_waits_for_its_own_rate() {
    let node = TestNode::start(&[("RELAY_RECOVERY_RATE_LIMIT", "3")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let hashes = Vec::from_iter((0..101).map(|number| format!("{number:064x}")));
    client.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": hashes})).await;
    client.expect_type("RecoveryProofResponse").await;
    client.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": []})).await;
    counter_is(|| node.node().metrics.mailbox.rate_limited.get(), 1).await;
    admin(&node).await.drain(DrainRequest { stay: true, ..LONG_DRAIN }).await.unwrap();
    client.expect_type("RecoveryProofResponse").await;
}

#[tokio::test]
async fn a_frame_takes_only_its_own_size_of_the_memory_for_all_that_waits() {
    let node = TestNode::start(&[ONE_A_MINUTE, ("RELAY_TRANSIT_BYTES", "4MiB")]).await;
    let mut client = TestMailbox::quiet(node.public, &id('a')).await;
    client.store("first", &id('b'), b"x").await;
    for number in 0..600 {
        client.update(&number.to_string(), &id('b'), b"x").await;
    }
    // Half of the budget has room for two of these beside the small ones.
    for message_id in ["fits", "fits too", "dropped"] {
        client.update(message_id, &id('b'), &vec![0; 300_000]).await;
    }
    client.expect_status("dropped", "Failed").await;
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_TRANSIT_BYTES");
}

#[tokio::test]
async fn a_frame_that_is_dropped_for_its_size_raises_a_problem() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "4096")]).await;
    TestMailbox::plain(node.public, &id('a')).await.update("m", &id('b'), &[0; 4096]).await;
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_MAX_MESSAGE_SIZE");
}

#[tokio::test]
async fn a_blob_that_is_refused_after_its_sender_has_left_raises_a_problem() {
    let node = TestNode::start(&[ONE_A_MINUTE, ("RELAY_MAX_BLOBS_PER_USER", "1")]).await;
    write_and_leave(&node, 0..2).await;
    admin(&node).await.drain(DrainRequest { stay: true, ..LONG_DRAIN }).await.unwrap();
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_MAX_BLOBS_PER_USER");
}

#[tokio::test]
async fn a_blob_that_is_too_large_for_its_recipient_raises_a_problem() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "65536"), ("RELAY_SEND_QUEUE_BYTES", "131072")]).await;
    Application::idle(node.public, handshake(&id('a'))).await.store("m", &id('b'), &vec![255; 60_000]).await;
    let _recipient = TestMailbox::plain(node.public, &id('b')).await;
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_SEND_QUEUE_BYTES");
}
