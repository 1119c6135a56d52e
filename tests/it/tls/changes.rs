//! A working certificate stays until a usable one replaces it.

use std::slice::from_ref;

use futures::future::join_all;
use serde_json::json;
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

use super::{NAME, listed, problem, shared_certificate, tls_port};
use crate::support::admin::run;
use crate::support::cluster::{SECRET, all_meet};
use crate::support::pebble::Pebble;
use crate::support::scripted_authority::{CHALLENGES, Manner, ScriptedAuthority};
use crate::support::tls_client::TlsClient;
use crate::support::{TestNode, free_address, on_disk, until};

#[tokio::test]
#[ignore = "needs pebble"]
async fn no_handshake_fails_while_three_nodes_change_their_authority_in_a_rolling_restart() {
    change_authority(true).await;
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn no_handshake_fails_either_if_the_new_authority_reaches_the_name_only_at_the_last_restart() {
    change_authority(false).await;
}

async fn change_authority(is_reachable: bool) {
    let (old, new) = tokio::join!(Pebble::start(json!({})), Pebble::start(json!({})));
    let [tls, gossip] = [(); 2].map(|()| [(); 3].map(|()| free_address()));
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let seeds = gossip.map(|address| address.to_string()).join(",");
    let start = async |at: usize, authority: &Pebble| {
        let [tls, gossip] = [tls[at], gossip[at]].map(|address| address.to_string());
        let own = [SECRET, ("RELAY_TLS_LISTEN_ADDR", &tls), ("RELAY_GOSSIP_ADDR", &gossip)];
        let settings = authority.settings(NAME, &[&own[..], &on_disk(folders[at].path())].concat());
        TestNode::named(&format!("node-{at}"), "change", &seeds, &settings).await
    };
    old.port_443.forward_to(&tls);
    old.port_443.silence();
    let mut nodes = join_all((0..3).map(|at| start(at, &old))).await;
    all_meet(&nodes).await;
    old.port_443.resume();
    shared_certificate(&old.client(NAME), &nodes, None).await;

    // A node's write lock stands for the load balancer taking it out of service for a restart. The node gets clients
    // again even before it has met the other nodes.
    let in_service = [(); 3].map(RwLock::new);
    let client = TlsClient::new(&format!("{}\n{}", old.root, new.root), NAME);
    let done = CancellationToken::new();
    let load = async |at: usize| {
        let mut handshakes = 0;
        while !done.is_cancelled() {
            let _serving = in_service[at].read().await;
            client
                .connect(tls[at])
                .await
                .unwrap_or_else(|error| panic!("handshake {handshakes} of node {at}: {error}"));
            handshakes += 1;
        }
        handshakes
    };
    let restarts = async {
        for (at, in_service) in in_service.iter().enumerate() {
            let is_open = is_reachable || at == 2;
            // The authority validates three times, so each node answers once, whichever authority that node is
            // configured for.
            new.port_443.forward_to(if is_open { &tls } else { &[] });
            new.port_443.silence();
            let out = in_service.write().await;
            nodes.remove(at).stop().await;
            nodes.insert(at, start(at, &new).await);
            drop(out);
            all_meet(&nodes).await;
            new.port_443.resume();
            if is_open {
                shared_certificate(&new.client(NAME), &nodes[..=at], None).await;
            } else {
                until("both challenges are tried", || new.orders() == 2 * (at + 1)).await;
                listed(&nodes[at], |listed| !listed.error.is_empty() && listed.ordering_node_id.is_empty()).await;
            }
        }
        done.cancel();
    };
    let (handshakes, ()) = tokio::join!(join_all((0..3).map(load)), restarts);
    println!("handshakes with the three nodes, of which none failed: {handshakes:?}");
    assert!(handshakes.iter().all(|count| *count > 0));
    assert_eq!((old.issued(), new.issued()), (1, 1));
    until("no problem is left", || nodes.iter().all(|node| problem(node).is_none())).await;
}

#[tokio::test]
async fn a_node_with_an_empty_store_and_another_authority_serves_the_certificate_of_the_cluster() {
    let old = ScriptedAuthority::start(Manner::AtOnce, &CHALLENGES).await;
    let new = ScriptedAuthority::start(Manner::AtOnce, &[]).await;
    let first = TestNode::start(&old.settings(NAME, &[])).await;
    let certificate = shared_certificate(&old.client(NAME), from_ref(&first), None).await;
    let second = first.join(&new.settings(NAME, &[])).await;
    assert_eq!(shared_certificate(&old.client(NAME), from_ref(&second), None).await, certificate);
    until("the failure is a problem", || problem(&second).is_some_and(|detail| detail.contains("valid until"))).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn of_several_former_authorities_the_one_that_was_in_effect_last_is_kept() {
    let [real, staging] = [(); 2].map(|()| ScriptedAuthority::start(Manner::AtOnce, &CHALLENGES));
    let (real, staging, failing) = tokio::join!(real, staging, ScriptedAuthority::start(Manner::AtOnce, &[]));
    for order in [[&real, &staging, &real], [&staging, &real, &staging]] {
        let folder = tempfile::tempdir().unwrap();
        let start = async |authority: &ScriptedAuthority| {
            TestNode::named("node", "former", "", &authority.settings(NAME, &on_disk(folder.path()))).await
        };
        for authority in order {
            let node = start(authority).await;
            shared_certificate(&authority.client(NAME), from_ref(&node), None).await;
            // Renew twice: the renewal task accepts the second request only after a step that has recorded the
            // authority.
            for _ in 0..2 {
                assert!(run(node.node().admin, &["certificates", "--renew"]).await.status.success());
            }
            node.stop().await;
        }
        let node = start(&failing).await;
        order[2].client(NAME).connect(tls_port(&node)).await.unwrap();
        node.stop().await;
    }
}

#[tokio::test]
async fn a_certificate_that_has_expired_does_not_replace_a_valid_one() {
    let authority = ScriptedAuthority::start(Manner::AtOnce, &CHALLENGES).await;
    let nodes = [TestNode::start(&authority.settings(NAME, &[])).await];
    let valid = shared_certificate(&authority.client(NAME), &nodes, None).await;
    authority.script().last_year = 2021;
    assert!(!run(nodes[0].node().admin, &["certificates", "--renew"]).await.status.success());
    assert!(problem(&nodes[0]).unwrap().ends_with("a certificate that has expired"));
    assert_eq!(authority.client(NAME).certificate(tls_port(&nodes[0])).await, Some(valid));
}

#[tokio::test]
async fn the_certificate_stays_when_a_node_gets_its_first_cluster_secret() {
    let authority = ScriptedAuthority::start(Manner::AtOnce, &CHALLENGES).await;
    let folder = tempfile::tempdir().unwrap();
    let settings = authority.settings(NAME, &on_disk(folder.path()));
    let node = TestNode::named("node", "first-secret", "", &settings).await;
    let certificate = shared_certificate(&authority.client(NAME), from_ref(&node), None).await;
    node.stop().await;
    authority.script().passing.clear();
    let node = TestNode::named("node", "first-secret", "", &[&settings[..], &[SECRET]].concat()).await;
    until("a certificate with a protected key is ordered", || problem(&node).is_some()).await;
    assert_eq!(authority.client(NAME).certificate(tls_port(&node)).await, Some(certificate));
}
