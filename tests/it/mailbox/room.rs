//! A sender asks whether a blob would fit, and gets the answer that the blob would get.

use serde_json::{Value, json};

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::all_settle;
use crate::support::mailbox::proof;
use crate::support::offload::{NO_REBALANCING, STORAGE};
use crate::support::{TestNode, id};

const BLOB: &[u8] = &[0; 400_000];

fn query(bytes: usize) -> Value {
    json!({"type": "RoomQuery", "recipient_id": id('b'), "bytes": bytes})
}

#[apply(on_both_backends)]
#[tokio::test]
async fn there_is_room_exactly_while_the_blob_would_be_stored() {
    for (settings, reason) in [
        ([("RELAY_MAX_STORAGE_PER_USER", "1000000"), ("RELAY_MAX_SENDER_SHARE", "1")], "mailbox_full"),
        ([("RELAY_MAX_STORAGE_PER_USER", "2000000"), ("RELAY_MAX_SENDER_SHARE", "0.5")], "sender_share"),
        ([("RELAY_MAX_STORAGE_BYTES", "1MiB"), ("RELAY_MAX_SENDER_SHARE", "0.5")], "node_full"),
    ] {
        let node = TestNode::start(&settings).await;
        // The two keys share an address, and so a share of the mailbox.
        Application::idle(node.public, proof(1)).await.store("m", &id('b'), BLOB).await;
        let mut sender = Application::idle(node.public, proof(2)).await;
        sender.store("m", &id('b'), BLOB).await;
        sender.is_refused(&query(BLOB.len()), b"", reason).await;
        sender.is_refused(&update(&id('b')), BLOB, reason).await;
        sender.is_refused(&query(2 << 20), b"", "too_large").await;
        sender.send("small", &query(10), b"").await;
        sender.expect_stored("small").await;

        let mut recipient = Application::open(node.public, handshake(&id('b'))).await;
        let blob = recipient.expect_blob(BLOB).await.id;
        assert_eq!(recipient.backlog().await.0.len(), 1);
        recipient.send("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": "Delivered"}), b"").await;
        recipient.ping().await;
        sender.send("again", &query(BLOB.len()), b"").await;
        sender.expect_stored("again").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_sender_that_has_filled_its_share_of_the_store_still_reaches_a_connected_recipient() {
    for at in 0..2 {
        let nodes = TestNode::cluster(2, &[STORAGE, NO_REBALANCING]).await;
        all_settle(&nodes).await;
        let (mut sender, chunk) = (Application::idle(nodes[0].public, proof(1)).await, &BLOB[..30_000]);
        sender.store("absent", &id('c'), &vec![0; 940_000]).await;
        sender.is_refused(&query(chunk.len()), b"", "node_full").await;

        let mut recipient = Application::idle(nodes[at].public, handshake(&id('b'))).await;
        sender.send("room", &query(chunk.len()), b"").await;
        sender.expect_stored("room").await;
        sender.is_refused(&update(&id('c')), chunk, "node_full").await;
        sender.store("m", &id('b'), chunk).await;
        recipient.expect_blob(chunk).await;
        // A recipient that acknowledges nothing does not open the rest of the store.
        sender.is_refused(&update(&id('b')), chunk, "node_full").await;
    }
}
