//! Limits of mailboxes, each with its setting: sizes, quotas, rates and lifetimes.

use std::ops::Range;

use serde_json::json;

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{device_message, frame};
use crate::support::metrics::{count, counter_is};
use crate::support::{ELSEWHERE, TestMailbox, TestNode, get, id, offload, until};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_frame_above_the_limit_is_dropped_and_one_far_above_it_closes_the_connection() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "2048")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let sized = |bytes: usize| {
        let padded = |pad: usize| {
            frame(
                "m",
                &json!({"type": "EncryptedUpdate", "recipient_id": id('b'), "ciphertext": [], "pad": "x".repeat(pad)}),
            )
        };
        padded(bytes - padded(0).len())
    };
    client.send_bytes(sized(2048)).await;
    client.expect_status("m", "Stored").await;
    client.send_bytes(sized(2049)).await;
    client.send_bytes(sized(8 * 2048)).await;
    client.settle().await;
    counter_is(|| node.node().metrics.mailbox.rejected.get(), 2).await;
    client.send_bytes(sized(8 * 2048 + 1)).await;
    assert_eq!(client.closed().await.0, 1009);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_blobs_of_a_mailbox_are_limited_until_one_is_deleted() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "3"), ("RELAY_MAX_SENDER_SHARE", "1")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    for n in 0..3 {
        client.store(&n.to_string(), &id('b'), b"x").await;
    }
    client.update("3", &id('b'), b"x").await;
    client.expect_status("3", "Failed").await;
    client.store("elsewhere", &id('c'), b"x").await;
    client.store("2", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    client.expect_status("0", "Delivered").await;
    client.expect_status("1", "Delivered").await;
    client.expect_status("2", "Delivered").await;
    recipient.expect_blob(b"x").await;
    recipient.expect_blob(b"x").await;
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    client.store("3", &id('b'), b"x").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_bytes_of_a_mailbox_and_of_a_node_are_limited() {
    for (name, bytes) in [("RELAY_MAX_STORAGE_PER_USER", "400000"), ("RELAY_MAX_STORAGE_BYTES", "1048576")] {
        let node =
            TestNode::start(&[(name, bytes), ("RELAY_MAX_SENDER_SHARE", "1"), ("RELAY_FAIR_SHARING", "false")]).await;
        let mut client = TestMailbox::plain(node.public, &id('a')).await;
        let room: usize = bytes.parse().unwrap();
        // Exactly as much as there is room for, 512 bytes a blob included.
        let (whole, rest) = (room / 200_000, room % 200_000);
        let sizes = std::iter::repeat_n(200_000, whole).chain([rest]).filter(|size| *size > 0);
        for (number, size) in sizes.enumerate() {
            client.store(&number.to_string(), &id('b'), &vec![1; size - 512]).await;
        }
        client.update("more", &id('b'), b"").await;
        client.expect_status("more", "Failed").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_share_of_one_sender_in_a_mailbox_is_limited() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "4")]).await;
    let mut flooder = TestMailbox::plain(node.public, &id('a')).await;
    let mut same = TestMailbox::plain(node.public, &id('c')).await;
    flooder.store("1", &id('b'), b"x").await;
    same.store("2", &id('b'), b"x").await;
    flooder.update("3", &id('b'), b"x").await;
    flooder.expect_status("3", "Failed").await;
    let mut other = TestMailbox::plain_from(node.public, &id('a'), ELSEWHERE).await;
    other.store("4", &id('b'), b"x").await;
    let mut proven = TestMailbox::proven_from(node.public, 1, ELSEWHERE).await;
    proven.store("5", &id('b'), b"x").await;
}

/// Limits a mailbox to eight blobs, of which one sender may store four.
const EIGHT: (&str, &str) = ("RELAY_MAX_BLOBS_PER_USER", "8");

/// Sends one blob with each of these keys from one address. Returns how many are stored.
async fn send_with_keys(node: &TestNode, seeds: Range<u8>) -> usize {
    let mut stored = 0;
    for seed in seeds {
        let mut client = TestMailbox::proven(node.public, seed).await;
        client.update("m", &id('b'), b"x").await;
        let answer = client.expect_type("Acknowledgment").await;
        stored += usize::from(answer["payload"]["status"] == "Stored");
    }
    stored
}

/// Stores four blobs from another address.
async fn a_friend_has_room(node: &TestNode) {
    let mut friend = TestMailbox::proven_from(node.public, 1, ELSEWHERE).await;
    for number in 0..4 {
        friend.store(&number.to_string(), &id('b'), b"x").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn all_keys_of_an_address_share_one_quota() {
    let node = TestNode::start(&[EIGHT]).await;
    assert_eq!(send_with_keys(&node, 10..40).await, 4);
    let mut first = TestMailbox::proven(node.public, 10).await;
    first.store("m", &id('b'), b"x").await;
    a_friend_has_room(&node).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn one_address_can_send_any_number_of_blobs_to_a_recipient_that_reads() {
    let node = TestNode::start(&[EIGHT]).await;
    for round in 0..3 {
        assert_eq!(send_with_keys(&node, 10 * (round + 1)..10 * (round + 1) + 4).await, 4, "round {round}");
        let mut reader = TestMailbox::plain(node.public, &id('b')).await;
        for _ in 0..4 {
            let blob = reader.expect_blob(b"x").await;
            reader.acknowledge(&blob, "ReceivedByRecipient").await;
        }
        until("all are read", || offload::blobs(&node) == 0).await;
    }
}

/// A mailbox near its limit starts sweeps, which count the store while its blobs come and go.
#[tokio::test]
async fn a_wrong_metric_of_stored_blobs_is_corrected_without_another_sweep() {
    let node = TestNode::start(&[]).await;
    assert_eq!(send_with_keys(&node, 1..3).await, 2);
    let metric = &node.node().metrics.mailbox.blobs;
    for error in [1, -1] {
        metric.inc_by(error);
        until("the metric is the store's count", || metric.get() == 2).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn too_long_names_are_refused() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let (most, more) = ("n".repeat(256), "n".repeat(257));
    client.store(&most, &id('b'), b"x").await;
    client.update("1", &more, b"x").await;
    client.expect_status("1", "Failed").await;
    let named = json!({"type": "EncryptedUpdate", "recipient_id": id('b'), "sender_id": more, "ciphertext": []});
    client.send_message("2", &named).await;
    client.expect_status("2", "Failed").await;
    client.send_message("3", &device_message(&id('a'), &more, &id('d'), 1)).await;
    client.expect_status("3", "Failed").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_devices_of_a_client_with_messages_are_limited() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let sync = |device: usize| device_message(&id('a'), "d", &format!("{device:064x}"), 1);
    for device in 0..64 {
        client.send_message(&format!("{device}"), &sync(device)).await;
        client.expect_status(&format!("{device}"), "Stored").await;
    }
    client.send_message("more", &sync(64)).await;
    client.expect_status("more", "Failed").await;
    client.send_message("known", &sync(63)).await;
    client.expect_status("known", "Stored").await;
    client.send_message("p", &json!({"type": "PurgeRequest", "include_device_sync": true})).await;
    assert_eq!(client.expect_type("PurgeResponse").await["payload"]["device_sync_deleted"], 65);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_messages_for_one_device_are_limited() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGES_PER_DEVICE", "2")]).await;
    let mut phone = TestMailbox::device(node.public, &id('a'), &id('1')).await;
    let sync = |device: char, version: u64| device_message(&id('a'), &id('1'), &id(device), version);
    // The fourth is a repeat, and the fifth for another device.
    for (message, device, version, status) in [
        ("1", '2', 1, "Stored"),
        ("2", '2', 2, "Stored"),
        ("3", '2', 3, "Failed"),
        ("2", '2', 2, "Stored"),
        ("4", '3', 1, "Stored"),
    ] {
        phone.send_message(message, &sync(device, version)).await;
        phone.expect_status(message, status).await;
    }
    counter_is(|| count(&node.node().metrics.mailbox.failed, "mailbox_full"), 1).await;
    for blob in ["5", "6", "7"] {
        phone.store(blob, &id('b'), b"x").await;
    }
    let mut laptop = TestMailbox::device(node.public, &id('a'), &id('2')).await;
    let delivered = laptop.expect_type("DeviceSyncMessage").await;
    laptop.expect_type("DeviceSyncMessage").await;
    let ack = json!({"type": "DeviceSyncAck", "message_id": delivered["message_id"], "synced_version": 1});
    laptop.send_message("a", &ack).await;
    laptop.settle().await;
    phone.send_message("3", &sync('2', 3)).await;
    phone.expect_status("3", "Stored").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn messages_have_a_rate_limit_and_acknowledgments_have_none() {
    let node = TestNode::start(&[("RELAY_RATE_LIMIT", "60")]).await;
    let mut client = Application::idle(node.public, handshake(&id('a'))).await;
    let limited = &node.node().metrics.mailbox.rate_limited;
    for n in 0..200 {
        client.send(&n.to_string(), &update(&id('b')), b"x").await;
    }
    let stored = node.node().metrics.mailbox.stored.clone();
    counter_is(|| stored.get() + limited.get(), 200).await;
    let dropped = limited.get();
    // One more is stored for each second that this takes.
    assert!(dropped >= 100, "{dropped}");
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    for _ in 0..stored.get() {
        let blob = recipient.expect_blob(b"x").await;
        recipient.acknowledge(&blob, "ReceivedByRecipient").await;
        recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    }
    assert_eq!(recipient.purge().await, 0, "the rate of its own is untouched by acknowledgments");
    assert_eq!(limited.get(), dropped);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn other_names_at_one_address_share_the_rate_of_the_address() {
    let node = TestNode::start(&[("RELAY_ADDRESS_RATE_LIMIT", "40"), ("RELAY_RATE_LIMIT", "20")]).await;
    let mut clients = Vec::new();
    for name in ['a', 'b', 'c'] {
        clients.push(Application::idle(node.public, handshake(&id(name))).await);
    }
    for (index, client) in clients.iter_mut().enumerate() {
        for n in 0..20 {
            client.send(&format!("{index}.{n}"), &update(&id('f')), b"x").await;
        }
    }
    let metrics = &node.node().metrics.mailbox;
    counter_is(|| metrics.stored.get() + metrics.rate_limited.get(), 60).await;
    assert!(metrics.stored.get() < 50, "{}", metrics.stored.get());
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_client_may_use_its_own_rate_although_that_of_its_address_is_lower() {
    let node = TestNode::start(&[("RELAY_ADDRESS_RATE_LIMIT", "5"), ("RELAY_RATE_LIMIT", "50")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    for n in 0..50 {
        client.store(&n.to_string(), &id('f'), b"x").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn recovery_messages_have_a_rate_limit_of_their_own() {
    let node = TestNode::start(&[("RELAY_RECOVERY_RATE_LIMIT", "3")]).await;
    let mut client = Application::idle(node.public, handshake(&id('a'))).await;
    let query = json!({"type": "RecoveryProofQuery", "key_hashes": []});
    for _ in 0..3 {
        client.send("q", &query, b"").await;
        client.expect("RecoveryProofResponse").await;
    }
    client.is_refused(&query, b"", "rate_limited").await;
    client.store("m", &id('b'), b"x").await;
    counter_is(|| node.node().metrics.mailbox.rate_limited.get(), 1).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_expired_blob_is_neither_delivered_nor_kept() {
    let node_that_sweeps = async |interval: &str| {
        let node = TestNode::start(&[("RELAY_BLOB_TTL_SECS", "1"), ("RELAY_CLEANUP_INTERVAL", interval)]).await;
        TestMailbox::plain(node.public, &id('a')).await.store("m", &id('b'), b"x").await;
        node
    };
    let (never, often) = (node_that_sweeps("86400").await, node_that_sweeps("1").await);
    counter_is(|| often.node().metrics.mailbox.expired.get(), 1).await;
    // The other blob is older, so it has expired, too.
    let mut recipient = TestMailbox::plain(never.public, &id('b')).await;
    assert_eq!(recipient.purge().await, 0, "expired, though nothing has swept it");
    assert_eq!(never.node().metrics.mailbox.expired.get(), 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_message_can_be_stored_again_after_its_tombstone_has_expired() {
    let node = TestNode::start(&[("RELAY_DEDUP_MEMORY_SECS", "0")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    for _ in 0..2 {
        client.store("m", &id('a'), b"x").await;
        client.expect_blob(b"x").await;
        client.expect_status("m", "Delivered").await;
        assert_eq!(client.purge().await, 1);
    }
}

#[tokio::test]
async fn metrics_are_also_exported_under_the_names_of_the_original_relay() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    client.store("m", &id('b'), b"x").await;
    let text = get(node.public, "/metrics?format=prometheus").await.text;
    for line in [
        "# TYPE relay_connections_total counter",
        "relay_connections_total 1",
        "relay_connections_active 1",
        "relay_messages_received_total 1",
        "relay_blobs_created_total 1",
        "# TYPE relay_blobs_stored gauge",
        "relay_blobs_stored 1",
        "# TYPE relay_message_duration_seconds histogram",
        "relay_recovery_proofs_active 0",
        "relay_rate_limited_total 0",
        "waystation_mailbox_stored_total 1",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}
