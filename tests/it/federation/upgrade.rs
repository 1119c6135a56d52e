//! Blocks and released names beside a region of the last release, which is then rolled up and back.

use waystation::domain::principal::Principal;

use super::commands::{NEW, OLD, OPERATOR, fails};
use crate::support::admin::{printed, run};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::live_nodes_are;
use crate::support::federation::{federation_settings, is_federated};
use crate::support::mailbox::proven_id;
use crate::support::regions::is_bound;
use crate::support::release::{CURRENT, released};
use crate::support::vault::registration;
use crate::support::{Process, RestartableNode, TestMailbox, TestNode, TestVault, VAULT, free_address, until_async};

#[apply(on_both_backends)]
#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn an_older_region_obeys_commands_and_keeps_them_when_it_is_rolled_back() {
    let (admin, [here, there]) = (free_address(), [(); 2].map(|()| free_address().to_string()));
    let (to_eu, to_us, admin_text) = (format!("http://{here}"), format!("http://{there}"), admin.to_string());
    let node = RestartableNode::cluster_of(1, &[]).remove(0);
    let own = vec![("RELAY_ADMIN_ADDR", &*admin_text), OPERATOR];
    let settings = [node.settings(), federation_settings("us", &there, &to_eu), own].concat();
    let mut us = Process::start_binary(&released(), &settings).await;
    let eu = TestNode::start(&[federation_settings("eu", &here, &to_us), vec![OPERATOR]].concat()).await;
    is_federated(&eu, 1).await;
    for name in [VAULT, "vault_freed"] {
        TestVault::registered(us.public, name, OLD).await;
        is_bound([&eu], &Principal::vault(name), OLD).await;
        printed(eu.node().admin, &["release", name]).await;
    }
    let (block, purge) = (["block", "mallory", "--reason", "spam"], ["purge", "--sender", &proven_id(OLD)]);
    printed(eu.node().admin, &block).await;
    assert!(printed(admin, &["blocks"]).await.contains("spam"));
    TestMailbox::proven(us.public, OLD).await.store("m", &proven_id(NEW), b"x").await;
    assert!(printed(eu.node().admin, &purge).await.contains("deleted 1 blob,"));
    TestVault::registered(us.public, VAULT, NEW).await;
    is_bound([&eu], &Principal::vault(VAULT), NEW).await;

    for binary in [CURRENT, &released()] {
        us.sigterm();
        assert!(us.ended().await.success());
        us = Process::start_binary(binary, &settings).await;
        until_async("the block holds", async || printed(admin, &["blocks"]).await.contains("spam")).await;
        TestVault::registered(us.public, VAULT, NEW).await;
    }
    TestVault::registered(us.public, "vault_freed", NEW).await;
    is_bound([&eu], &Principal::vault("vault_freed"), NEW).await;
}

#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn an_older_node_applies_a_release_and_keeps_it_when_it_is_upgraded() {
    let (nodes, admin, released) = (RestartableNode::cluster_of(2, &[]), free_address(), released());
    let (mut older, newer) =
        tokio::join!(async { Process::start_binary(&released, &nodes[0].settings()).await }, async {
            nodes[1].start_with(&[("RELAY_ADMIN_ADDR", &admin.to_string())]).await
        });
    live_nodes_are(vec![older.public, newer.public], 2).await;
    TestVault::registered(newer.public, VAULT, OLD).await;
    let release = ["release", VAULT, "--to", &proven_id(NEW)];
    printed(admin, &release).await;
    let mut former = TestVault::connect(older.public).await;
    former.send_frame("register", registration(VAULT, OLD)).await;
    former.expect("error").await;
    TestVault::registered(older.public, "vault_other", OLD).await;
    older.sigterm();
    assert!(older.ended().await.success());
    let upgraded = nodes[0].start().await;
    TestVault::registered(upgraded.public, VAULT, NEW).await;
}

#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_region_waits_for_the_erasures_of_an_older_one() {
    let (admin, [here, there]) = (free_address(), [(); 2].map(|()| free_address().to_string()));
    let (to_eu, to_us, admin_text) = (format!("http://{here}"), format!("http://{there}"), admin.to_string());
    let older = [federation_settings("us", &there, &to_eu), vec![("RELAY_ADMIN_ADDR", &*admin_text)]].concat();
    let (node, data) = (RestartableNode::cluster_of(1, &[]).remove(0), tempfile::tempdir().unwrap());
    let _us = Process::start_binary(&released(), &[node.settings(), older].concat()).await;
    let own = vec![("RELAY_DATA_DIR", data.path().to_str().unwrap()), ("RELAY_JOIN_TIMEOUT_SECS", "3600")];
    let settings = [federation_settings("eu", &here, &to_us), own].concat();
    let eu = TestNode::named("eu", "newer", "", &settings).await;
    TestMailbox::proven(eu.public, NEW).await.store("m", &proven_id(OLD), b"x").await;
    // A new region erases no key until it has caught up with the others.
    let erases = async || run(admin, &["erase", &proven_id(3), "--ignore-not-found"]).await.status.success();
    until_async("the older region has caught up", erases).await;
    eu.stop().await;
    fails(admin, &["erase", &proven_id(OLD)], &to_eu).await;
    assert_eq!(TestNode::named("eu", "newer", "", &settings).await.count_blobs(), 0);
}
