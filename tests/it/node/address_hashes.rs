//! Nothing stored or shown gives a client's address away, and yet a block or a refusal by its hash holds everywhere.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tempfile::TempDir;
use waystation::security::limiter::DigestKey;

use crate::support::admin::{printed, run};
use crate::support::application::Application;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::all_meet;
use crate::support::federation::two_clusters;
use crate::support::mailbox::{proof, proven_id};
use crate::support::{ELSEWHERE, Process, TestNode, free_address, http, on_disk, until, until_async};

const OLD: &str = "the old secret of this cluster";
const NEW: &str = "the new secret of this cluster";
const FIRST: &str = "RELAY_CLUSTER_SECRET";
const SECONDARY: &str = "RELAY_CLUSTER_SECONDARY_SECRET";

const OWNER: u8 = 1;

/// Posts a blob without a key or a token, and returns the status.
async fn post(public: SocketAddr) -> u16 {
    let path = format!("/v1/mailboxes/{}?sender_id=pest", proven_id(OWNER));
    http(public, "POST", &path).from(ELSEWHERE).body(vec![1]).send().await.status.as_u16()
}

/// Returns the hash in the only line of a list.
async fn hash_in(admin: SocketAddr, list: &str) -> String {
    let line: Value = serde_json::from_str(&printed(admin, &[list, "--json"]).await).unwrap();
    line["hash"].as_str().unwrap().to_owned()
}

/// Blocks the sender of a new post by its hash, and returns that hash.
async fn block_by_hash(public: SocketAddr, admin: SocketAddr) -> String {
    assert_eq!(post(public).await, 201);
    let hash = hash_in(admin, "senders").await;
    printed(admin, &["block", &hash]).await;
    assert_eq!(post(public).await, 403);
    hash
}

async fn refuse_first(public: SocketAddr) {
    let mut owner = Application::open(public, proof(OWNER)).await;
    let blob = owner.expect_blob(&[1]).await.id;
    owner.send("r", &json!({"type": "RefuseSender", "blob_id": blob}), b"").await;
    while owner.next().await.payload["status"] != "Stored" {}
}

async fn drops(node: &TestNode) -> bool {
    let before = node.node().metrics.mailbox.unwanted.get();
    assert_eq!(post(node.public).await, 201);
    node.node().metrics.mailbox.unwanted.get() > before
}

fn plain_hash() -> [u8; 16] {
    DigestKey::of_address(ELSEWHERE.into()).0
}

#[tokio::test]
async fn a_lone_node_keeps_its_key_out_of_backups_and_its_blocks_in_force() {
    let (folder, admin) = (TempDir::new().unwrap(), free_address());
    let address = admin.to_string();
    let settings = [&on_disk(folder.path())[..], &[("RELAY_ADMIN_ADDR", &address)]].concat();
    let mut node = Process::start(&settings).await;
    let hash = block_by_hash(node.public, admin).await;
    let (archive, plain) = (run(admin, &["backup", "-"]).await.stdout, plain_hash());
    let has = |part: &[u8]| archive.windows(part.len()).any(|window| window == part);
    let secret = std::fs::read(folder.path().join("address_secret")).unwrap();
    assert!(has(b"node_id") && !has(&plain[..8]) && !has(hex::encode(&plain[..8]).as_bytes()) && !has(&secret));

    let grown = [&settings[..], &[(FIRST, NEW)]].concat();
    for settings in [&settings, &grown] {
        node.sigterm();
        node.ended().await;
        node = Process::start(settings).await;
        assert_eq!((post(node.public).await, hash_in(admin, "blocks").await), (403, hash.clone()));
    }
    printed(admin, &["unblock", &ELSEWHERE.to_string()]).await;
    assert_eq!(post(node.public).await, 201);
}

#[tokio::test]
async fn relays_with_nothing_in_common_show_different_hashes() {
    let mut hashes = std::collections::BTreeSet::new();
    for secret in [&[][..], &[], &[(FIRST, OLD)], &[(FIRST, NEW)]] {
        let admin = free_address();
        let node = Process::start(&[secret, &[("RELAY_ADMIN_ADDR", &admin.to_string())]].concat()).await;
        post(node.public).await;
        assert!(hashes.insert(hash_in(admin, "senders").await));
        printed(admin, &["block", "192.0.2.0/24"]).await;
        assert!(hashes.insert(hash_in(admin, "blocks").await));
    }
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_block_and_a_refusal_outlast_a_replaced_secret_also_at_a_new_node() {
    let folder = TempDir::new().unwrap();
    let start = async |secrets: &[(&str, &str)]| {
        TestNode::named("first", "replacing", "", &[&on_disk(folder.path()), secrets].concat()).await
    };
    let node = start(&[(FIRST, OLD)]).await;
    let hash = block_by_hash(node.public, node.node().admin).await;
    refuse_first(node.public).await;
    node.stop().await;
    for secrets in [[(FIRST, OLD), (SECONDARY, NEW)], [(FIRST, NEW), (SECONDARY, OLD)]] {
        let node = start(&secrets).await;
        assert_eq!(post(node.public).await, 403);
        node.stop().await;
    }
    let first = start(&[(FIRST, NEW)]).await;
    assert_eq!(post(first.public).await, 403);
    let second = first.join(&[(FIRST, NEW)]).await;
    let nodes = [first, second];
    all_meet(&nodes).await;
    until("the new node has the block", || nodes[1].node().cluster.blocklist().has_address(ELSEWHERE)).await;
    printed(nodes[1].node().admin, &["unblock", &hash]).await;
    assert!(drops(&nodes[0]).await);
    until_async("the new node has the refusal", async || drops(&nodes[1]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_a_purge_and_a_refusal_reach_a_region_with_another_secret() {
    let (eu, us) = two_clusters(&[], [&[(FIRST, OLD)], &[(FIRST, NEW)]]).await;
    let (admin, keys) = (eu.node().admin, |node: &TestNode| node.node().cluster.addresses().keys().len());
    until("the regions have exchanged their keys", || (keys(&eu), keys(&us)) == (2, 2)).await;
    post(us.public).await;
    let hash = block_by_hash(eu.public, admin).await;
    assert_eq!(post(us.public).await, 403);
    printed(admin, &["unblock", &hash]).await;
    for sender in [hash, ELSEWHERE.to_string()] {
        printed(admin, &["purge", "--sender", &sender]).await;
        assert_eq!((eu.count_blobs(), us.count_blobs()), (0, 0));
        assert_eq!((post(eu.public).await, post(us.public).await), (201, 201));
    }
    refuse_first(eu.public).await;
    assert_eq!((eu.count_blobs(), us.count_blobs()), (0, 0));
    until_async("the region has the refusal", async || drops(&us).await).await;
}
