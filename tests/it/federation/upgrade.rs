//! Blocks and released names beside a region of the last release, which is then rolled up and back.

use waystation::domain::principal::Principal;

use super::commands::{NEW, OLD, OPERATOR, fails, warns};
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::live_nodes_are;
use crate::support::federation::{federation_settings, is_federated};
use crate::support::mailbox::proven_id;
use crate::support::regions::is_bound;
use crate::support::release::{CURRENT, released};
use crate::support::{
    Process, RestartableNode, TestMailbox, TestNode, TestVault, VAULT, free_address, until, until_async,
};

#[apply(on_both_backends)]
#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn an_older_region_ignores_commands_until_it_is_upgraded_and_keeps_them_when_it_is_rolled_back() {
    let (admin, [here, there]) = (free_address(), [(); 2].map(|()| free_address().to_string()));
    let (to_eu, to_us, admin_text) = (format!("http://{here}"), format!("http://{there}"), admin.to_string());
    let node = RestartableNode::cluster_of(1, &[]).remove(0);
    let own = vec![("RELAY_ADMIN_ADDR", &*admin_text)];
    let settings = [node.settings(), federation_settings("us", &there, &to_eu), own].concat();
    let mut us = Process::start_binary(&released(), &settings).await;
    let eu = TestNode::start(&[federation_settings("eu", &here, &to_us), vec![OPERATOR]].concat()).await;
    is_federated(&eu, 1).await;
    for name in [VAULT, "vault_freed"] {
        TestVault::registered(us.public, name, OLD).await;
        is_bound([&eu], &Principal::vault(name), OLD).await;
        fails(eu.node().admin, &["release", name], "too old").await;
    }
    warns(eu.node().admin, &["block", "mallory", "--reason", "spam"], "too old").await;
    fails(eu.node().admin, &["purge", "--sender", &proven_id(OLD)], "too old").await;
    TestVault::registered(eu.public, VAULT, NEW).await;
    TestVault::registered(us.public, VAULT, OLD).await;
    let cluster = &eu.node().cluster;
    let other = cluster.federation.linked_clusters().remove(0);
    until("later rows still cross", || cluster.copies.count_conflicts(&other) == 1).await;

    // The last release refuses to start with a secret that it does not know.
    for (binary, secret) in [(CURRENT, vec![OPERATOR]), (&released(), vec![])] {
        us.sigterm();
        assert!(us.ended().await.success());
        us = Process::start_binary(binary, &[settings.clone(), secret].concat()).await;
        until("the conflict ends", || cluster.copies.count_conflicts(&other) == 0).await;
        until_async("the block holds", async || printed(admin, &["blocks"]).await.contains("subject")).await;
        assert_eq!(printed(admin, &["blocks"]).await.contains("spam"), binary == CURRENT);
        TestVault::registered(us.public, VAULT, NEW).await;
    }
    TestVault::registered(us.public, "vault_freed", NEW).await;
    is_bound([&eu], &Principal::vault("vault_freed"), NEW).await;
}

#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn an_older_node_is_reported_and_applies_a_release_once_it_is_upgraded() {
    let (nodes, admin, released) = (RestartableNode::cluster_of(2, &[]), free_address(), released());
    let (mut older, newer) =
        tokio::join!(async { Process::start_binary(&released, &nodes[0].settings()).await }, async {
            nodes[1].start_with(&[("RELAY_ADMIN_ADDR", &admin.to_string())]).await
        });
    live_nodes_are(vec![older.public, newer.public], 2).await;
    TestVault::registered(newer.public, VAULT, OLD).await;
    fails(admin, &["release", VAULT, "--to", &proven_id(NEW)], "node-0").await;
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
    eu.stop().await;
    fails(admin, &["erase", &proven_id(OLD)], &to_eu).await;
    assert_eq!(TestNode::named("eu", "newer", "", &settings).await.count_blobs(), 0);
}
