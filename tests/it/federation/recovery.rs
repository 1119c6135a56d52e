//! Recovery proofs are found, protected and purged in every region.

use serde_json::{Value, json};

use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{TestMailbox, id};
use crate::support::regions::Regions;
use crate::support::{TestNode, until_async};

async fn store(node: &TestNode, seed: u8, status: &str) {
    let mut client = TestMailbox::proven(node.public, seed).await;
    client.send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": id('c'), "proof_data": [seed]})).await;
    client.expect_status("r", status).await;
}

async fn all_find(regions: &Regions, proofs: Value) {
    for node in regions.nodes() {
        let mut contact = TestMailbox::plain(node.public, &id('a')).await;
        until_async("the proof is copied", async || {
            contact.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": [id('c')]})).await;
            contact.expect_type("RecoveryProofResponse").await["payload"]["proofs"] == proofs
        })
        .await;
    }
}

const MANY_QUERIES: (&str, &str) = ("RELAY_RECOVERY_RATE_LIMIT", "1000000");

#[apply(on_both_backends)]
#[tokio::test]
async fn a_proof_is_found_everywhere_and_only_its_owner_replaces_or_purges_it() {
    let regions = Regions::start(&[2, 1, 1], &[MANY_QUERIES]).await;
    store(&regions[0][1], 1, "Stored").await;
    all_find(&regions, json!([{"key_hash": id('c'), "proof_data": [1]}])).await;
    regions.split().await;
    store(&regions[2][0], 2, "Failed").await;
    let mut owner = TestMailbox::proven(regions[1][0].public, 1).await;
    let purge = json!({"type": "PurgeRequest", "include_recovery_proofs": true, "recovery_key_hash": id('c')});
    owner.send_message("p", &purge).await;
    assert_eq!(owner.expect_type("PurgeResponse").await["payload"]["recovery_proofs_deleted"], 1);
    regions.heal().await;
    all_find(&regions, json!([])).await;
}

#[tokio::test]
async fn a_new_region_gets_the_proofs_from_before_it() {
    let regions = Regions::apart(&[MANY_QUERIES]).await;
    store(&regions[0][0], 1, "Stored").await;
    regions.heal().await;
    all_find(&regions, json!([{"key_hash": id('c'), "proof_data": [1]}])).await;
}
