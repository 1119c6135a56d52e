//! Multicasts, which store a blob in many mailboxes with one frame, and chains, which keep blobs in order after a
//! refusal.

use serde_json::{Value, json};

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::with;
use crate::support::{TestMailbox, TestNode, id};

fn member(number: usize) -> String {
    format!("{number:064x}")
}

/// A multicast whose copies have the ids `NAME0`, `NAME1` and so on.
fn multicast(name: &str, members: usize, chain: Option<&str>) -> Value {
    let copy =
        |number| json!({"recipient_id": member(number), "message_id": format!("{name}{number}"), "chain": chain});
    json!({"type": "MulticastUpdate", "recipients": Vec::from_iter((0..members).map(copy))})
}

/// Reads one answer for each of the space-separated `ids`. Returns their statuses or refusal reasons, joined by spaces.
async fn answers(sender: &mut Application, ids: &str) -> String {
    let mut results = Vec::new();
    for id in ids.split(' ') {
        let answer = sender.next().await.payload;
        assert_eq!(answer["message_id"], id);
        results.push(answer.get("reason").unwrap_or(&answer["status"]).as_str().unwrap().to_owned());
    }
    results.join(" ")
}

#[apply(on_both_backends)]
#[tokio::test]
async fn each_copy_is_an_ordinary_blob_with_its_own_prefix_repeats_and_receipts() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = Application::idle(nodes[0].public, handshake(&id('a'))).await;
    for _ in 0..2 {
        sender.send("frame", &with(multicast("m", 2, None), json!({"prefix_bytes": 2})), b"0:1:body").await;
        assert_eq!(answers(&mut sender, "m0 m1").await, "Stored Stored");
    }
    sender.store("m0", &member(0), b"0:body").await;
    assert_eq!(Application::open(nodes[0].public, handshake(&member(0))).await.backlog().await.0, [b"0:body"]);
    let mut old = TestMailbox::plain(nodes[1].public, &member(1)).await;
    let blob = old.expect_blob(b"1:body").await;
    old.acknowledge(&blob, "ReceivedByRecipient").await;
    assert_eq!(answers(&mut sender, "m1 m1").await, "Delivered ReceivedByRecipient");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_refusal_stops_the_chain_of_its_own_mailbox_until_that_starts_again() {
    let node = TestNode::start(&[("RELAY_MAX_STORAGE_PER_USER", "2000000")]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    let large = vec![7; 600_000];
    sender.store("earlier", &member(0), &large).await;
    sender.send("frame", &multicast("a", 2, Some("start")), &large).await;
    sender.send("frame", &multicast("b", 2, Some("continue")), b"would fit").await;
    assert_eq!(answers(&mut sender, "a0 a1 b0 b1").await, "sender_share Stored out_of_order Stored");
    for (name, chain) in [("c", Some("continue")), ("d", None), ("e", Some("start")), ("f", Some("continue"))] {
        sender.send(name, &with(update(&member(0)), json!({"chain": chain})), name.as_bytes()).await;
    }
    assert_eq!(answers(&mut sender, "c d e f").await, "out_of_order Stored Stored Stored");
    let (blobs, _) = Application::open(node.public, handshake(&member(0))).await.backlog().await;
    assert_eq!(blobs[1..], [b"d", b"e", b"f"]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn short_blobs_that_are_on_their_way_do_not_pass_a_refused_one_of_their_chain() {
    let node = TestNode::start(&[("RELAY_MAX_STORAGE_PER_USER", "400000"), ("RELAY_RATE_LIMIT", "10000")]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    let chained = with(update(&member(0)), json!({"chain": "continue"}));
    for number in 0..100_u8 {
        sender.send("m".repeat(1 + usize::from(number)).as_str(), &chained, &contents(number)).await;
    }
    for number in 0..100_u8 {
        let expected = ["Stored", "sender_share", "out_of_order"][usize::from(number.clamp(49, 51) - 49)];
        assert_eq!(answers(&mut sender, &"m".repeat(1 + usize::from(number))).await, expected, "{number}");
    }
    let (blobs, _) = Application::open(node.public, handshake(&member(0))).await.backlog().await;
    assert_eq!(blobs, Vec::from_iter((0..50).map(contents)));

    fn contents(number: u8) -> Vec<u8> {
        vec![number; if number == 50 { 200_000 } else { 10 }]
    }
}

#[tokio::test]
async fn a_frame_counts_once_for_its_client_and_each_copy_counts_for_the_address() {
    let settings = [("RELAY_RATE_LIMIT", "3"), ("RELAY_ADDRESS_RATE_LIMIT", "5")];
    let node = TestNode::start(&settings).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    sender.send("frame", &multicast("a", 4, Some("start")), b"x").await;
    assert_eq!(answers(&mut sender, "a0 a1 a2 a3").await, "Stored Stored Stored Stored");
    sender.is_refused(&multicast("b", 4, Some("continue")), b"x", "rate_limited").await;
    sender.send("frame", &multicast("c", 1, Some("continue")), b"x").await;
    assert_eq!(answers(&mut sender, "c0").await, "out_of_order");

    // A multicast with more recipients than the rate limit allows is stored in part, so that the sender makes progress.
    let node = TestNode::start(&settings).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    sender.send("frame", &multicast("", 6, None), b"x").await;
    assert_eq!(answers(&mut sender, "0 1 2 3 4 5").await, "Stored ".repeat(5) + "rate_limited");
}

#[tokio::test]
async fn an_invalid_frame_is_refused_as_a_whole() {
    let node = TestNode::start(&[]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    for members in [129, 5000] {
        sender.is_refused(&multicast("m", members, None), b"x", "too_large").await;
    }
    let with_prefix = |bytes: u64| with(multicast("m", 2, None), json!({"prefix_bytes": bytes}));
    for frame in [
        multicast("m", 0, None),
        multicast("m", 2, Some("later")),
        multicast(&"m".repeat(256), 2, None),
        with_prefix(1),
        with_prefix(u64::MAX),
    ] {
        sender.is_refused(&frame, b"x", "malformed").await;
    }
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn full_mailboxes_do_not_cost_a_group_its_connection() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "2")]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    for line in 0..10 {
        sender.send("frame", &multicast(&format!("{line}-"), 128, None), b"x").await;
        for _ in 0..128 {
            assert_eq!(sender.next().await.payload["status"] == "Stored", line == 0);
        }
    }
    sender.ping().await;
}

#[tokio::test]
async fn the_copies_of_a_large_frame_are_not_all_in_memory_at_once() {
    let node = TestNode::start(&[]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    sender.send("frame", &multicast("", 64, None), &vec![7; 300_000]).await;
    for copy in 0..64 {
        sender.expect_stored(&copy.to_string()).await;
        assert!(node.node().metrics.transit.bytes.get() < 3_000_000);
    }
}
