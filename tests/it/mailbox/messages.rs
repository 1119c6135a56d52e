//! All messages of the mailbox protocol: the answer to each, and notifications to other clients.
//!
//! Tests without `on_both_backends` are about records that differ between nodes, which a shared store rules out.

use serde_json::json;
use waystation::cluster::proto::SharedRecord;
use waystation::cluster::replicated_records::SharedKind;

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{heal, split};
use crate::support::mailbox::{device_message, frame, proven_id, with};
use crate::support::{TestMailbox, TestNode, id, until, until_async};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_is_stored_delivered_and_acknowledged() {
    let node = TestNode::start(&[]).await;
    let (a, b) = (id('a'), id('b'));
    let mut sender = TestMailbox::attempt(node.public, &json!({"type": "Handshake", "client_id": a})).await;
    let greeting = sender.expect_type("HandshakeAck").await;
    let features = [
        "routing_token",
        "suppress_presence",
        "purge",
        "device_sync",
        "recovery_proof",
        "account_revoked",
        "forwarding_hints",
        "authenticated_handshake",
        "answers",
        "raw",
    ];
    assert_eq!(greeting["version"], 1);
    assert_eq!(
        (&greeting["payload"]["protocol_version"], &greeting["payload"]["features"]),
        (&json!(1), &json!(features))
    );
    sender
        .send_message(
            "m-1",
            &json!({
                "type": "EncryptedUpdate", "recipient_id": b, "sender_id": a, "ciphertext": [104, 101, 108, 108, 111],
            }),
        )
        .await;
    sender.expect_status("m-1", "Stored").await;

    let mut recipient = TestMailbox::plain(node.public, &b).await;
    let delivered = recipient.expect_type("EncryptedUpdate").await;
    let expected = json!({"type": "EncryptedUpdate", "recipient_id": b, "sender_id": a, "ciphertext": b"hello"});
    assert_eq!(delivered["payload"], expected);
    let blob = delivered["message_id"].as_str().unwrap();
    assert_eq!(blob.len(), 36, "{blob}");
    sender.expect_status("m-1", "Delivered").await;
    recipient.acknowledge(blob, "ReceivedByRecipient").await;
    sender.expect_status("m-1", "ReceivedByRecipient").await;
    recipient.close().await;
    let mut again = TestMailbox::plain(node.public, &b).await;
    assert_eq!(again.purge().await, 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_without_a_sender_is_delivered_with_an_empty_one() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    client.send_message("m", &json!({"type": "EncryptedUpdate", "recipient_id": id('b'), "ciphertext": []})).await;
    client.expect_status("m", "Stored").await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    assert_eq!(recipient.expect_type("EncryptedUpdate").await["payload"]["sender_id"], "");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_acknowledgment_deletes_its_blob_whatever_the_status() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    for status in ["Stored", "Delivered", "ReceivedByRecipient", "Failed"] {
        sender.store(status, &id('b'), b"x").await;
        let blob = recipient.expect_blob(b"x").await;
        sender.expect_status(status, "Delivered").await;
        recipient.acknowledge(&blob, status).await;
        assert_eq!(recipient.purge().await, 0, "{status}");
        if status == "ReceivedByRecipient" {
            sender.expect_status(status, status).await;
        }
    }
    sender.settle().await;
    sender.store("kept", &id('b'), b"y").await;
    let blob = recipient.expect_blob(b"y").await;
    recipient.acknowledge(&blob, "ReceivedByRelay").await;
    assert_eq!(recipient.purge().await, 1, "a status that there is not");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_acknowledgment_counts_only_for_the_mailbox_of_its_connection() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    sender.store("m", &id('b'), b"x").await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    sender.acknowledge(&blob, "ReceivedByRecipient").await;
    sender.acknowledge("no id", "ReceivedByRecipient").await;
    sender.settle().await;
    assert_eq!(recipient.purge().await, 1);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_repeated_message_is_stored_once_also_after_it_was_acknowledged() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut other = TestMailbox::plain(node.public, &id('c')).await;
    for _ in 0..3 {
        sender.store("m", &id('b'), b"x").await;
    }
    other.store("m", &id('b'), b"of another").await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    recipient.expect_blob(b"of another").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    sender.expect_status("m", "Delivered").await;
    sender.expect_status("m", "ReceivedByRecipient").await;
    sender.store("m", &id('b'), b"x").await;
    assert_eq!(recipient.purge().await, 1, "only the other's");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn messages_without_an_id_are_never_repeats() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("", &id('b'), b"one").await;
    sender.store("", &id('b'), b"two").await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    recipient.expect_blob(b"one").await;
    recipient.expect_blob(b"two").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_recipient_that_suppresses_presence_causes_no_receipts() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    sender.store("m", &id('b'), b"x").await;
    let blob = recipient.expect_blob(b"x").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    sender.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_revocation_reaches_the_contact_in_a_blob() {
    let node = TestNode::start(&[]).await;
    let (a, b) = (id('a'), id('b'));
    let mut sender = TestMailbox::plain(node.public, &a).await;
    let revoked =
        json!({"type": "AccountRevoked", "sender_id": a, "recipient_id": b, "timestamp": 1, "signature": [1, 2]});
    sender.send_message("ar-1", &revoked).await;
    sender.expect_status("ar-1", "Stored").await;
    let mut recipient = TestMailbox::plain(node.public, &b).await;
    let blob = recipient.expect_type("EncryptedUpdate").await;
    assert_eq!(blob["payload"]["ciphertext"], json!(frame("ar-1", &revoked)));
    recipient.acknowledge(blob["message_id"].as_str().unwrap(), "ReceivedByRecipient").await;
    recipient.settle().await;
    // Its delivery is not reported, and a malformed recipient is refused.
    sender.settle().await;
    sender.send_message("ar-2", &with(revoked, json!({"recipient_id": "b"}))).await;
    sender.expect_status("ar-2", "Failed").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn messages_between_devices_are_delivered_by_version_and_deleted_when_acknowledged() {
    let node = TestNode::start(&[]).await;
    let (client, device) = (id('b'), id('2'));
    let mut first = TestMailbox::plain(node.public, &client).await;
    for version in [7, 3] {
        first.send_message(&format!("s-{version}"), &device_message(&client, "d1", &device, version)).await;
        first.expect_status(&format!("s-{version}"), "Stored").await;
    }
    let mut second = TestMailbox::device(node.public, &client, &device).await;
    let mut ids = Vec::new();
    for version in [3, 7] {
        let message = second.expect_type("DeviceSyncMessage").await;
        assert_eq!(message["payload"], device_message(&client, "d1", &device, version));
        ids.push(message["message_id"].as_str().unwrap().to_owned());
    }
    // A lower version than the last one is delivered, too.
    first.send_message("s-5", &device_message(&client, "d1", &device, 5)).await;
    first.expect_status("s-5", "Stored").await;
    assert_eq!(second.expect_type("DeviceSyncMessage").await["payload"]["version"], 5);
    for id in &ids {
        second.send_message("d", &json!({"type": "DeviceSyncAck", "message_id": id, "synced_version": 7})).await;
    }
    second.send_message("p", &json!({"type": "PurgeRequest", "include_device_sync": true})).await;
    assert_eq!(second.expect_type("PurgeResponse").await["payload"]["device_sync_deleted"], 1);
    // A message to devices of another client is neither stored nor answered.
    first.send_message("s-9", &device_message(&id('c'), "d1", &device, 9)).await;
    first.settle().await;
}

#[tokio::test]
async fn a_query_for_recovery_proofs_is_answered_in_full_or_refused() {
    let node = TestNode::start(&[("RELAY_SEND_QUEUE_BYTES", "131072"), ("RELAY_MAX_MESSAGE_SIZE", "65536")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let hashes = Vec::from_iter((0..501).map(|number| format!("{number:064x}")));
    for number in [69, 70, 71] {
        let proof = json!({"type": "RecoveryProofStore", "key_hash": hashes[number], "proof_data": vec![200; 8000]});
        client.send_message("r", &proof).await;
        client.expect_status("r", "Stored").await;
    }
    let query = |count: usize| json!({"type": "RecoveryProofQuery", "key_hashes": hashes[..count]});
    client.send_message("q", &query(70)).await;
    assert_eq!(client.expect_type("RecoveryProofResponse").await["payload"]["proofs"][0]["key_hash"], hashes[69]);
    for too_many in [72, 501] {
        client.send_message("q", &query(too_many)).await;
        client.expect_status("q", "Failed").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn recovery_proofs_are_replaced_found_and_purged() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let (hash, none) = ("CD".repeat(32), "00".repeat(32));
    for proof in [[1, 2], [3, 4]] {
        client.send_message("r-1", &json!({"type": "RecoveryProofStore", "key_hash": hash, "proof_data": proof})).await;
        client.expect_status("r-1", "Stored").await;
    }
    let stored = &node.node().metrics.mailbox.recovery_proofs;
    assert_eq!(stored.get(), 1, "the second replaced the first");
    let query = json!({"type": "RecoveryProofQuery", "key_hashes": [hash, none, "no hash", hash]});
    client.send_message("r-2", &query).await;
    let found = client.expect_type("RecoveryProofResponse").await;
    assert_eq!(found["payload"]["proofs"], json!([{"key_hash": "cd".repeat(32), "proof_data": [3, 4]}]));
    let purge = json!({"type": "PurgeRequest", "include_recovery_proofs": true, "recovery_key_hash": hash});
    for deleted in [1, 0] {
        client.send_message("p-1", &purge).await;
        let answer = client.expect_type("PurgeResponse").await;
        assert_eq!(
            (&answer["message_id"], &answer["payload"]["recovery_proofs_deleted"]),
            (&json!("p-1"), &json!(deleted))
        );
    }
    assert_eq!(stored.get(), 0);
    client.send_message("r-3", &query).await;
    assert_eq!(client.expect_type("RecoveryProofResponse").await["payload"]["proofs"], json!([]));
    client.send_message("r-4", &json!({"type": "RecoveryProofStore", "key_hash": "cd", "proof_data": [1]})).await;
    client.settle().await;
    let long = json!({"type": "RecoveryProofStore", "key_hash": hash, "proof_data": vec![0; 8193]});
    client.send_message("r-5", &long).await;
    client.expect_status("r-5", "Failed").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn expired_proofs_are_not_counted() {
    let node = TestNode::start(&[("RELAY_CLEANUP_INTERVAL", "1")]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    for hash in ["ab".repeat(32), "cd".repeat(32)] {
        client.send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": hash, "proof_data": [1]})).await;
        client.expect_status("r", "Stored").await;
    }
    // As if 90 days had passed for one of them.
    let shared = &node.node().cluster.records;
    let proof = shared.fetch_here(SharedKind::RecoveryProof, &"ab".repeat(32)).await.unwrap().unwrap();
    shared.store(SharedRecord { version: proof.version + 1, expires_ms: 1, ..proof }).await.unwrap();
    let stored = &node.node().metrics.mailbox.recovery_proofs;
    until("one proof is counted", || stored.get() == 1).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn only_the_owner_of_a_recovery_proof_can_replace_or_purge_it() {
    let node = TestNode::start(&[]).await;
    let mut owner = TestMailbox::proven(node.public, 1).await;
    let store = |byte: u8| json!({"type": "RecoveryProofStore", "key_hash": "ab".repeat(32), "proof_data": [byte]});
    owner.send_message("r", &store(1)).await;
    owner.expect_status("r", "Stored").await;
    let purge = json!({"type": "PurgeRequest", "include_recovery_proofs": true, "recovery_key_hash": "ab".repeat(32)});
    for mut stranger in
        [TestMailbox::plain(node.public, &proven_id(1)).await, TestMailbox::proven(node.public, 2).await]
    {
        stranger.send_message("r", &store(2)).await;
        stranger.expect_status("r", "Failed").await;
        stranger.send_message("p", &purge).await;
        assert_eq!(stranger.expect_type("PurgeResponse").await["payload"]["recovery_proofs_deleted"], 0);
    }
    owner.send_message("r", &store(3)).await;
    owner.expect_status("r", "Stored").await;
    owner.send_message("p", &purge).await;
    assert_eq!(owner.expect_type("PurgeResponse").await["payload"]["recovery_proofs_deleted"], 1);
}

#[tokio::test]
async fn a_recovery_proof_of_its_owner_wins_over_one_stored_during_a_partition() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut owner = TestMailbox::proven(nodes[0].public, 1).await;
    let mut stranger = TestMailbox::plain(nodes[1].public, &id('a')).await;
    split(&nodes).await;
    let hash = "ab".repeat(32);
    for (client, byte) in [(&mut owner, 1), (&mut stranger, 2)] {
        client.send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": hash, "proof_data": [byte]})).await;
        client.expect_status("r", "Stored").await;
    }
    heal(&nodes).await;
    for client in [&mut owner, &mut stranger] {
        until_async("the owner's proof is found", async || {
            client.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": [hash]})).await;
            let found = client.expect_type("RecoveryProofResponse").await;
            found["payload"]["proofs"] == json!([{"key_hash": hash, "proof_data": [1]}])
        })
        .await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn purged_blobs_are_not_delivered_again() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    for n in 0..5 {
        sender.store(&n.to_string(), &id('b'), b"x").await;
    }
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    for _ in 0..5 {
        recipient.expect_blob(b"x").await;
    }
    assert_eq!(recipient.purge().await, 5);
    sender.store("0", &id('b'), b"x").await;
    assert_eq!(recipient.purge().await, 0, "a repeat of what was purged");
}
