//! Stores some of everything through each of three nodes, and finds it again after they were upgraded or moved.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::json;

use super::mailbox::{device_message, proven_id};
use super::{TestMailbox, TestVault, id, registration};

/// Blobs that each node stores in one mailbox: more than move at a time.
pub const BLOBS: u32 = 300;

/// Vault names, mailbox names and recovery proofs that each node is given.
pub const NAMES: u8 = 8;

/// Limits that these clients do not reach.
pub const SETTINGS: &[(&str, &str)] = &[
    ("RELAY_RATE_LIMIT", "1000000"),
    ("RELAY_RECOVERY_RATE_LIMIT", "1000000"),
    ("RELAY_ADDRESS_MAX_CONNECTIONS", "10000"),
    ("RELAY_MAX_BLOBS_PER_USER", "0"),
];

fn mailbox(node: u8) -> String {
    id(char::from(b'1' + node))
}

fn seeds(node: u8) -> impl Iterator<Item = u8> {
    (1..=NAMES).map(move |name| node * NAMES + name)
}

fn hash(seed: u8) -> String {
    format!("{seed:02x}").repeat(32)
}

/// Has a node store some of everything.
pub async fn write_through(node: u8, address: SocketAddr) {
    let mut sender = TestMailbox::quiet(address, &id('a')).await;
    for number in 0..=BLOBS {
        sender.store(&format!("{node} {number}"), &mailbox(node), &number.to_be_bytes()).await;
    }
    let mut recipient = TestMailbox::quiet(address, &mailbox(node)).await;
    let all: Vec<_> = (0..=BLOBS).map(|number| number.to_be_bytes().to_vec()).collect();
    let ids = recipient.expect_blobs(&all).await;
    recipient.acknowledge(&ids[0], "Delivered").await;
    recipient.settle().await;
    for seed in seeds(node) {
        TestVault::registered(address, &format!("vault_{seed}"), seed).await.close().await;
        let mut owner = TestMailbox::proven(address, seed).await;
        owner
            .send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": hash(seed), "proof_data": [seed]}))
            .await;
        owner.expect_status("r", "Stored").await;
        owner.close().await;
        sender.store("owned", &proven_id(seed), &[seed]).await;
    }
    let mut device = TestMailbox::device(address, &id('d'), &id('0')).await;
    device.send_message("d", &device_message(&id('d'), &id('0'), &mailbox(node), 7)).await;
    device.expect_status("d", "Stored").await;
}

/// Finds all that [`write_through`] has stored, and nothing else.
pub async fn everything_is_at(address: SocketAddr) {
    for node in 0..3 {
        let mut recipient = TestMailbox::quiet(address, &mailbox(node)).await;
        // Stores that answer late, or got blobs of one mailbox in turn, deliver in an order of their own.
        let mut missing: BTreeSet<_> = (1..=BLOBS).map(|number| json!(number.to_be_bytes()).to_string()).collect();
        while !missing.is_empty() {
            let blob = recipient.expect_type("EncryptedUpdate").await;
            assert!(missing.remove(&blob["payload"]["ciphertext"].to_string()), "{blob}");
        }
        recipient.settle().await;
        for seed in seeds(node) {
            let mut stranger = TestVault::connect(address).await;
            stranger.send_frame("register", registration(&format!("vault_{seed}"), 200)).await;
            stranger.expect("error").await;
            let mut stranger = TestMailbox::plain(address, &proven_id(seed)).await;
            assert_eq!(stranger.purge().await, 0);
            stranger.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": [hash(seed)]})).await;
            let found = stranger.expect_type("RecoveryProofResponse").await;
            assert_eq!(found["payload"]["proofs"], json!([{"key_hash": hash(seed), "proof_data": [seed]}]));
            TestVault::registered(address, &format!("vault_{seed}"), seed).await.close().await;
            TestMailbox::proven(address, seed).await.expect_blob(&[seed]).await;
        }
        TestMailbox::device(address, &id('d'), &mailbox(node)).await.expect_type("DeviceSyncMessage").await;
    }
}
