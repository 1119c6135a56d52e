//! Fair sharing: when storage, connections or a rate limit run short, the heaviest user is refused first.

use serde_json::json;
use waystation::observe::problems::Kind;

use super::{fill, post, user};
use crate::support::admin::printed;
use crate::support::application::{Application, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::proof;
use crate::support::problems::listed;
use crate::support::{TestNode, http, id, until_async};

const STORE: (&str, &str) = ("RELAY_MAX_STORAGE_BYTES", "2000000");

/// With its overhead of 512 bytes, a blob of this size takes a fortieth of the capacity in `STORE`.
const BLOB_BYTES: usize = 50_000 - 512;

#[apply(on_both_backends)]
#[tokio::test]
async fn the_last_tenth_of_the_store_is_for_light_senders() {
    let node = TestNode::start(&[STORE]).await;
    assert_eq!(fill(&node, 2, BLOB_BYTES).await, 36);
    assert_eq!(fill(&node, 1, BLOB_BYTES).await, 2);
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_FAIR_SHARING");
    listed(&node, Kind::StorageFull).await;
}

#[tokio::test]
async fn a_single_sender_gets_the_whole_store_without_fair_sharing() {
    let node = TestNode::start(&[STORE, ("RELAY_FAIR_SHARING", "false")]).await;
    assert_eq!(fill(&node, 1, BLOB_BYTES).await, 40);
}

#[tokio::test]
async fn new_keys_at_one_address_do_not_fill_the_store_either() {
    let (node, blob) = (TestNode::start(&[STORE]).await, vec![0; BLOB_BYTES]);
    for seed in 0..38 {
        user(&node, seed).await.store("m", &id('a'), &blob).await;
    }
    user(&node, 38).await.is_refused(&update(&id('a')), &blob, "node_full").await;
    assert_eq!(post(&node, 2, BLOB_BYTES).await, 201);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn expired_blobs_do_not_keep_a_store_full_until_the_next_sweep() {
    let node = TestNode::start(&[STORE, ("RELAY_BLOB_TTL_SECS", "2"), ("RELAY_RATE_LIMIT", "100000")]).await;
    fill(&node, 1, 1_000_000).await;
    until_async("the store has room", async || post(&node, 1, 1_000_000).await == 201).await;
}

#[tokio::test]
async fn a_key_that_leaks_connections_leaves_some_to_its_neighbours() {
    let node = TestNode::start(&[("RELAY_ADDRESS_MAX_CONNECTIONS", "20")]).await;
    let mut leaked = Vec::new();
    for _ in 0..18 {
        leaked.push(user(&node, 1).await);
    }
    let mut refused = Application::attempt(node.public, proof(1)).await;
    assert_eq!(refused.next().await.payload["reason"], "rate_limited");
    user(&node, 2).await;
    assert_eq!(listed(&node, Kind::LimitReached).await.subject, "RELAY_ADDRESS_MAX_CONNECTIONS");
}

#[tokio::test]
async fn a_loop_that_ignores_refusals_does_not_lock_out_its_address() {
    let node = TestNode::start(&[("RELAY_RATE_LIMIT", "1"), ("RELAY_ADDRESS_RATE_LIMIT", "4")]).await;
    for attempt in 0..10 {
        assert_eq!(post(&node, 1, 1).await, if attempt == 0 { 201 } else { 429 });
    }
    http(node.public, "POST", &format!("/v1/mailboxes/{}?sender_id=other", id('a'))).send().await.expect(201);
    while http(node.public, "GET", "/relay/response/unknown").send().await.status != 429 {}
    user(&node, 1).await.store("m", &id('a'), b"x").await;
}

#[tokio::test]
async fn proofs_stay_out_of_the_reserve_and_records_are_shown() {
    let node = TestNode::start(&[("RELAY_DISK_RESERVE_BYTES", "1000TiB")]).await;
    let store = json!({"type": "RecoveryProofStore", "key_hash": id('c'), "proof_data": [1, 2, 3]});
    user(&node, 1).await.is_refused(&store, b"", "node_full").await;
    until_async("the records are counted", async || {
        let status = printed(node.node().admin, &["status"]).await;
        status.contains("1 binding ") && status.contains("0 proofs")
    })
    .await;
}
