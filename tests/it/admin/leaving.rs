//! Nodes and regions that leave for good hand over more than blobs, and commands that leave work undone exit with 1.

use std::process::Output;

use serde_json::json;
use waystation::cluster::proto::frame::Body;
use waystation::platform::time::now;
use waystation::store::{Record, Records, RocksStore};

use crate::support::admin::{printed, run};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::kill;
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{NO_PEERS, federated_clusters, is_federated, other_cluster, two_clusters};
use crate::support::mailbox::{device_message, proven_id};
use crate::support::offload::{acknowledge, blobs, fill, knows_of, numbers, read};
use crate::support::p2p::{P2P, connected, relay_id, reserved};
use crate::support::{TestMailbox, TestNode, TestVault, VAULT, id, on_disk, registration};

const EVACUATE: &[&str] = &["drain", "--evacuate", "--watch"];

/// Checks that a command has exited with 1, and has named the reason.
fn assert_undone(output: &Output, reason: &str) {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
}

async fn assert_refused(node: &TestNode, vault: &str, seed: u8) {
    let mut stranger = TestVault::connect(node.public).await;
    stranger.send_frame("register", registration(vault, seed)).await;
    stranger.expect("error").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_region_that_closes_hands_everything_to_another() {
    let mut regions = federated_clusters(&[2, 1], &[]).await;
    let (us, eu) = (regions.remove(1).remove(0), regions.remove(0));
    fill(&eu[0], 0, 3).await;
    knows_of(&eu[0], &us).await;
    printed(eu[0].node().admin, &["offload", "--down-to", "0"]).await;
    fill(&us, 3, 1).await;
    let mut recipient = TestMailbox::quiet(us.public, &id('b')).await;
    let mut seen = read(&mut recipient, 4).await;
    seen.retain(|(number, _)| *number == 3);
    acknowledge(&mut recipient, &seen).await;
    recipient.close().await;
    TestVault::registered(us.public, VAULT, 1).await.close().await;
    let (mut owner, hash) = (TestMailbox::proven(us.public, 1).await, id('7'));
    owner.send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": hash, "proof_data": [1]})).await;
    owner.expect_status("r", "Stored").await;
    owner.close().await;
    TestMailbox::quiet(us.public, &id('a')).await.store("owned", &proven_id(1), b"x").await;
    let mut device = TestMailbox::device(us.public, &id('c'), &id('2')).await;
    device.send_message("d", &device_message(&id('c'), &id('2'), &id('1'), 7)).await;
    device.expect_status("d", "Stored").await;
    device.close().await;

    printed(us.node().admin, EVACUATE).await;
    us.kill();
    for node in &eu {
        is_federated(node, 0).await;
        assert_refused(node, VAULT, 2).await;
    }
    let at = eu[1].public;
    TestVault::registered(at, VAULT, 1).await;
    // The repeat of the acknowledged message is not delivered.
    fill(&eu[1], 3, 1).await;
    let mut recipient = TestMailbox::quiet(at, &id('b')).await;
    assert_eq!(numbers(&read(&mut recipient, 3).await), [0, 1, 2]);
    recipient.settle().await;
    let mut stranger = TestMailbox::plain(at, &proven_id(1)).await;
    assert_eq!(stranger.purge().await, 0);
    stranger.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": [hash]})).await;
    let found = stranger.expect_type("RecoveryProofResponse").await;
    assert_eq!(found["payload"]["proofs"], json!([{"key_hash": hash, "proof_data": [1]}]));
    TestMailbox::proven(at, 1).await.expect_blob(b"x").await;
    TestMailbox::device(at, &id('c'), &id('1')).await.expect_type("DeviceSyncMessage").await;
}

#[tokio::test]
async fn a_region_that_closes_takes_no_name_from_its_owner_in_another() {
    // One cluster does not ask the other, so each binds the name. The older binding is that of the one that closes.
    let (us, eu) = two_clusters(&[], [&[], &[NO_PEERS]]).await;
    TestVault::registered(us.public, VAULT, 1).await.close().await;
    TestVault::registered(eu.public, VAULT, 2).await.close().await;
    printed(us.node().admin, EVACUATE).await;
    assert_refused(&eu, VAULT, 1).await;
    TestVault::registered(eu.public, VAULT, 2).await;
}

#[tokio::test]
async fn blobs_stay_while_the_other_cluster_refuses_their_bindings() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    TestVault::registered(us.public, VAULT, 1).await.close().await;
    fill(&us, 0, 2).await;
    FakeFederation::transparent(&us).fail(|body| matches!(body, Body::MoveRows(_)));
    assert_undone(&run(us.node().admin, EVACUATE).await, "2 blobs, 1 key binding");
    assert_eq!((blobs(&us), blobs(&eu)), (2, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_node_has_all_profiles_and_registrations_when_the_evacuation_ends() {
    let mut nodes = vec![TestNode::start(P2P).await];
    let ann = reserved(&nodes[0]).await;
    ann.register_name(relay_id(&nodes[0]), "Ann").await;
    ann.register(relay_id(&nodes[0]), "friends", None).await.unwrap();
    nodes.push(nodes[0].join(P2P).await);
    printed(nodes[0].node().admin, EVACUATE).await;
    kill(&mut nodes, 0).await;
    let (asks, relay) = (connected(&nodes[0]).await, relay_id(&nodes[0]));
    assert_eq!(asks.names(relay, "ann").await, ["Ann"]);
    assert_eq!(asks.discover(relay, Some("friends"), None, None).await.unwrap().0, [ann.id]);
}

#[tokio::test]
async fn records_of_an_unknown_kind_keep_an_evacuation_from_completing() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(&directory.path().join("store")).unwrap();
    // They lie before, between and after the known kinds.
    for key in ["a/1", "novel/1", "z/1"] {
        store.put(key.into(), Record::lasting("x"), now()).await.unwrap();
    }
    drop(store);
    let node = TestNode::start(&on_disk(directory.path())).await;
    TestVault::registered(node.public, VAULT, 1).await.close().await;
    let _next = node.join(&[]).await;
    assert_undone(&run(node.node().admin, EVACUATE).await, "and 3 records of an unknown kind are still");
}

#[tokio::test]
async fn an_evacuation_that_times_out_fails_although_it_has_no_blobs() {
    let node = TestNode::start(&[]).await;
    TestVault::registered(node.public, VAULT, 1).await.close().await;
    let output = run(node.node().admin, &["--json", "drain", "--evacuate", "--watch", "--timeout", "0"]).await;
    assert_undone(&output, "evacuate it again");
}

#[tokio::test]
async fn a_node_binds_names_again_after_its_evacuation_was_undone() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    printed(nodes[0].node().admin, &["drain", "--evacuate", "--stay", "--watch"]).await;
    printed(nodes[0].node().admin, &["undrain"]).await;
    kill(&mut nodes, 1).await;
    TestVault::registered(nodes[0].public, VAULT, 1).await;
}

#[tokio::test]
async fn an_offload_that_does_not_reach_its_goal_fails_and_its_dry_run_does_not() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    eu.kill();
    is_federated(&us, 0).await;
    fill(&us, 0, 1).await;
    for command in [&["offload", "--down-to", "0"][..], &["--json", "offload", "--down-to", "0"]] {
        assert_undone(&run(us.node().admin, command).await, "have not moved");
    }
    printed(us.node().admin, &["offload", "--dry-run", "--down-to", "0"]).await;
}

#[tokio::test]
async fn the_removal_of_a_cluster_warns_of_the_blobs_that_were_offloaded_to_it() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    fill(&us, 0, 2).await;
    knows_of(&us, &eu).await;
    printed(us.node().admin, &["offload", "--down-to", "0"]).await;
    for (node, warning) in [(&us, true), (&eu, false)] {
        let output = run(node.node().admin, &["peers", "remove", &other_cluster(node).url]).await;
        assert!(output.status.success() && output.stdout == b"removed\n", "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("up to 2 blobs"), warning, "{output:?}");
    }
}
