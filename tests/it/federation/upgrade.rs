//! Blocks and released names beside a region of the last release, which is then rolled up and back.
//!
//! A node of 0.3.0 is reported as too old, and obeys once it is upgraded. Later releases obey at once. Earlier ones
//! have neither blocks nor erasures, so these tests do not apply to them.

use waystation::domain::principal::Principal;

use super::commands::{NEW, OLD, OPERATOR, fails, warns};
use crate::support::admin::{printed, run};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::live_nodes_are;
use crate::support::federation::{federation_settings, is_federated};
use crate::support::mailbox::proven_id;
use crate::support::regions::is_bound;
use crate::support::release::{CURRENT, is_release_before, released};
use crate::support::vault::registration;
use crate::support::{
    Process, RestartableNode, TestMailbox, TestNode, TestVault, VAULT, free_address, until, until_async,
};

#[apply(on_both_backends)]
#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn an_older_region_obeys_commands_as_soon_as_it_knows_them_and_keeps_them_when_it_is_rolled_back() {
    let (admin, [here, there]) = (free_address(), [(); 2].map(|()| free_address().to_string()));
    let (to_eu, to_us, admin_text) = (format!("http://{here}"), format!("http://{there}"), admin.to_string());
    let node = RestartableNode::cluster_of(1, &[]).remove(0);
    let own = vec![("RELAY_ADMIN_ADDR", &*admin_text)];
    let settings = [node.settings(), federation_settings("us", &there, &to_eu), own].concat();
    let is_too_old = is_release_before([0, 4, 0]);
    // A release refuses to start with a secret that it does not know.
    let known_secret = if is_too_old { vec![] } else { vec![OPERATOR] };
    let mut us = Process::start_binary(&released(), &[&settings[..], &known_secret].concat()).await;
    let eu = TestNode::start(&[federation_settings("eu", &here, &to_us), vec![OPERATOR]].concat()).await;
    is_federated(&eu, 1).await;
    for name in [VAULT, "vault_freed"] {
        TestVault::registered(us.public, name, OLD).await;
        is_bound([&eu], &Principal::vault(name), OLD).await;
        if is_too_old {
            fails(eu.node().admin, &["release", name], "too old").await;
        } else {
            printed(eu.node().admin, &["release", name]).await;
        }
    }
    let cluster = &eu.node().cluster;
    let other = cluster.federation.linked_clusters().remove(0);
    let (block, purge) = (["block", "mallory", "--reason", "spam"], ["purge", "--sender", &proven_id(OLD)]);
    if is_too_old {
        warns(eu.node().admin, &block, "too old").await;
        fails(eu.node().admin, &purge, "too old").await;
        TestVault::registered(eu.public, VAULT, NEW).await;
        TestVault::registered(us.public, VAULT, OLD).await;
        until("later rows still cross", || cluster.copies.count_conflicts(&other) == 1).await;
    } else {
        printed(eu.node().admin, &block).await;
        assert!(printed(admin, &["blocks"]).await.contains("spam"));
        TestMailbox::proven(us.public, OLD).await.store("m", &proven_id(NEW), b"x").await;
        assert!(printed(eu.node().admin, &purge).await.contains("deleted 1 blobs"));
        TestVault::registered(us.public, VAULT, NEW).await;
        is_bound([&eu], &Principal::vault(VAULT), NEW).await;
    }

    for (binary, secret) in [(CURRENT, vec![OPERATOR]), (&released(), known_secret)] {
        us.sigterm();
        assert!(us.ended().await.success());
        us = Process::start_binary(binary, &[settings.clone(), secret].concat()).await;
        until("the conflict ends", || cluster.copies.count_conflicts(&other) == 0).await;
        until_async("the block holds", async || printed(admin, &["blocks"]).await.contains("subject")).await;
        assert_eq!(printed(admin, &["blocks"]).await.contains("spam"), binary == CURRENT || !is_too_old);
        TestVault::registered(us.public, VAULT, NEW).await;
    }
    TestVault::registered(us.public, "vault_freed", NEW).await;
    is_bound([&eu], &Principal::vault("vault_freed"), NEW).await;
}

#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn an_older_node_applies_a_release_or_is_reported_until_it_is_upgraded() {
    let (nodes, admin, released) = (RestartableNode::cluster_of(2, &[]), free_address(), released());
    let (mut older, newer) =
        tokio::join!(async { Process::start_binary(&released, &nodes[0].settings()).await }, async {
            nodes[1].start_with(&[("RELAY_ADMIN_ADDR", &admin.to_string())]).await
        });
    live_nodes_are(vec![older.public, newer.public], 2).await;
    TestVault::registered(newer.public, VAULT, OLD).await;
    let release = ["release", VAULT, "--to", &proven_id(NEW)];
    if is_release_before([0, 4, 0]) {
        fails(admin, &release, "node-0").await;
    } else {
        printed(admin, &release).await;
        let mut former = TestVault::connect(older.public).await;
        former.send_frame("register", registration(VAULT, OLD)).await;
        former.expect("error").await;
    }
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
    let erases = async || run(admin, &["erase", &proven_id(3)]).await.status.success();
    until_async("the older region has caught up", erases).await;
    eu.stop().await;
    fails(admin, &["erase", &proven_id(OLD)], &to_eu).await;
    assert_eq!(TestNode::named("eu", "newer", "", &settings).await.count_blobs(), 0);
}
