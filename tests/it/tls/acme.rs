//! A cluster gets one certificate for each name, keeps it, and renews it.

use std::net::SocketAddr;
use std::slice::from_ref;

use futures::future::join_all;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use waystation::admin::proto::RenewCertificateRequest;
use waystation::cluster::replicated_records::SharedKind;

use super::{NAME, listed, node_at_443, problem, shared_certificate, tls_port};
use crate::support::admin::{admin, printed, run};
use crate::support::backends::with_postgres;
use crate::support::cluster::{SECRET, all_meet};
use crate::support::pebble::Pebble;
use crate::support::scripted_authority::{CHALLENGES, Manner, ScriptedAuthority};
use crate::support::{
    SEED, TcpProxy, TestAgent, TestNode, TestVault, VAULT, exchange, free_address, get, on_disk, until, until_async,
};

/// Starts three nodes at once, whose TLS ports and client ports are at these addresses.
async fn three_nodes(
    pebble: &Pebble,
    settings: &[(&str, &str)],
    tls: [SocketAddr; 3],
    plain: [SocketAddr; 3],
) -> Vec<TestNode> {
    let gossip = [(); 3].map(|()| free_address().to_string());
    let cluster = format!("acme-{}", tls[0].port());
    let seeds = gossip.join(",");
    let start = async |at: usize| {
        let [tls, plain] = [tls[at], plain[at]].map(|address| address.to_string());
        let own = [
            SECRET,
            ("RELAY_TLS_LISTEN_ADDR", &tls),
            ("RELAY_LISTEN_ADDR", &plain),
            ("RELAY_GOSSIP_ADDR", &gossip[at]),
        ];
        TestNode::named(&format!("node-{at}"), &cluster, &seeds, &[settings, &own].concat()).await
    };
    // A node that has not met the others cannot answer their challenge.
    let ports = [&pebble.port_443, &pebble.port_80];
    ports.into_iter().for_each(TcpProxy::silence);
    let nodes = join_all((0..3).map(start)).await;
    all_meet(&nodes).await;
    ports.into_iter().for_each(TcpProxy::resume);
    nodes
}

fn addresses() -> [SocketAddr; 3] {
    [(); 3].map(|()| free_address())
}

/// The version of the record with the certificate of [`NAME`]. Its id is on disk, so it must not change.
async fn stored_version(node: &TestNode, pebble: &Pebble) -> u64 {
    let authority = hex::encode(&waystation::domain::digest(&[pebble.directory.as_bytes()])[..8]);
    let id = format!("certificate/{authority}/{NAME}");
    node.node().cluster.records.fetch_here(SharedKind::Acme, &id).await.unwrap().unwrap().version
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn three_nodes_behind_a_balancer_get_one_certificate_by_each_kind_of_challenge() {
    for challenge in ["tls-alpn-01", "http-01"] {
        let pebble = Pebble::start(json!({})).await;
        let [tls, plain] = [addresses(), addresses()];
        // The authority checks three times, so each node answers once.
        match challenge {
            "http-01" => pebble.port_80.forward_to(&plain),
            _ => pebble.port_443.forward_to(&tls),
        }
        // The authority has no token.
        let closed = ("RELAY_AUTH_SECRET", "the secret of the application, long enough");
        let settings = [("RELAY_ACME_CHALLENGE", challenge), ("RELAY_ACME_EMAIL", "ops@relay.test"), closed];
        let mut nodes = three_nodes(&pebble, &pebble.settings(NAME, &settings), tls, plain).await;
        let certificate = shared_certificate(&pebble.client(NAME), &nodes, None).await;

        let late = nodes[0].join(&pebble.settings(NAME, &[SECRET, closed])).await;
        nodes.push(late);
        assert_eq!(shared_certificate(&pebble.client(NAME), &nodes, None).await, certificate);
        assert_eq!((pebble.accounts(), pebble.orders(), pebble.issued()), (1, 1, 1), "{challenge}");
    }
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn no_request_fails_while_another_node_completes_the_renewal_of_one_that_is_killed() {
    let pebble = Pebble::start(json!({})).await;
    let tls = addresses();
    // The node that will die has no clients, and no check of the authority, that would die with it.
    pebble.port_443.forward_to(&tls[..2]);
    let balancer = TcpProxy::start(&tls[..2]).await;
    let mut nodes = three_nodes(&pebble, &pebble.settings(NAME, &[]), tls, addresses()).await;
    let client = pebble.client(NAME);
    let first = shared_certificate(&client, &nodes, None).await;
    let tunnel = client.tunnel(balancer.address).await;
    let mut vault = TestVault::registered(tunnel.address, VAULT, SEED).await;
    vault.handed_over().await;

    let done = CancellationToken::new();
    let load = async {
        let mut agent = TestAgent::connect(tunnel.address).await;
        let mut requests = 0;
        while !done.is_cancelled() {
            exchange(&mut agent, &mut vault, &format!("request_{requests}")).await;
            assert_eq!(get(tunnel.address, "/health").await.status, 200, "on a new connection");
            requests += 1;
        }
        requests
    };
    let renewals = async {
        printed(nodes[0].node().admin, &["certificates", "--renew"]).await;
        let mut latest = shared_certificate(&client, &nodes, Some(&first)).await;

        pebble.port_443.silence();
        let checks = pebble.checks();
        let mut admin = admin(&nodes[2]).await;
        // A renewal can end now only if Pebble reuses an authorization.
        loop {
            tokio::select! {
                () = until("the authority checks a challenge", || pebble.checks() > checks) => break,
                renewed = admin.renew_certificate(RenewCertificateRequest { name: NAME.into() }) => renewed.unwrap(),
            };
            latest = shared_certificate(&client, &nodes, Some(&latest)).await;
        }
        let orders = pebble.orders();
        nodes.pop().unwrap().kill();
        pebble.port_443.resume();
        shared_certificate(&client, &nodes, Some(&latest)).await;
        assert_eq!((pebble.orders(), pebble.issued()), (orders, orders), "the order of the dead node was completed");
        done.cancel();
    };
    let (requests, ()) = tokio::join!(load, renewals);
    assert!(requests > 0);
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn a_certificate_is_renewed_by_itself_with_a_third_of_its_life_left() {
    let pebble = Pebble::start(json!({"certificateValidityPeriod": 7})).await;
    let node = node_at_443(&pebble, &pebble.settings(NAME, &[])).await;
    let first = listed(&node, |listed| !listed.serial.is_empty()).await;
    let second = listed(&node, |listed| listed.serial != first.serial).await;
    assert!(second.not_before_ms >= first.not_before_ms + 4000, "{first:?} {second:?}");
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn restarts_and_a_new_cluster_secret_order_nothing_and_the_store_holds_no_plain_key() {
    const NEW: &str = "the secret that replaces the first one";
    let pebble = Pebble::start(json!({})).await;
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    pebble.port_443.forward_to(&[address]);
    let start = async |secrets: &[(&str, &str)]| {
        let address = address.to_string();
        let more = [&on_disk(folder.path())[..], secrets, &[("RELAY_TLS_LISTEN_ADDR", &address)]].concat();
        TestNode::named("node", "restarts", "", &pebble.settings(NAME, &more)).await
    };
    let client = pebble.client(NAME);
    let node = start(&[SECRET]).await;
    let certificate = shared_certificate(&client, from_ref(&node), None).await;
    let before = stored_version(&node, &pebble).await;
    node.stop().await;

    let node = start(&[("RELAY_CLUSTER_SECRET", NEW), ("RELAY_CLUSTER_SECONDARY_SECRET", SECRET.1)]).await;
    assert_eq!(client.certificate(address).await.as_ref(), Some(&certificate), "it is there at once");
    until_async("the records are sealed again", async || stored_version(&node, &pebble).await > before).await;
    node.stop().await;

    let node = start(&[("RELAY_CLUSTER_SECRET", NEW)]).await;
    assert_eq!(client.certificate(address).await, Some(certificate));
    assert_eq!(pebble.orders(), 1);
    printed(node.node().admin, &["certificates", "--renew", NAME]).await;
    assert_eq!((pebble.accounts(), pebble.orders()), (1, 2), "the account has moved to the new secret too");
    node.stop().await;

    let found = std::process::Command::new("grep").args(["-rlE", "PRIVATE KEY|key_pkcs8"]).arg(folder.path()).output();
    assert_eq!(found.unwrap().status.code(), Some(1));
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn a_node_without_a_certificate_is_ready_and_lists_why() {
    let pebble = Pebble::start(json!({})).await;
    let node = TestNode::start(&pebble.settings(NAME, &[])).await;
    let failed = listed(&node, |listed| !listed.error.is_empty()).await;
    assert!(failed.error.contains("tls-alpn-01: ") && failed.error.contains("http-01: "), "{}", failed.error);
    assert!(problem(&node).unwrap().starts_with("cannot get a certificate for relay.test"));
    assert_eq!(get(node.public, "/ready").await.status, 200, "a balancer must pass the next challenge");
    let refused = pebble.client(NAME).connect(tls_port(&node)).await.unwrap_err();
    assert!(refused.to_string().contains("InternalError"), "{refused}");
    assert_eq!(pebble.orders(), 2, "one for each kind of challenge");
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn a_failed_renewal_keeps_the_old_certificate_and_is_a_problem_until_one_succeeds() {
    fail_then_renew().await;
}

#[tokio::test]
#[ignore = "needs pebble and PostgreSQL"]
async fn the_nodes_of_one_database_share_its_certificates() {
    with_postgres(Box::pin(fail_then_renew())).await;
}

async fn fail_then_renew() {
    let pebble = Pebble::start(json!({})).await;
    let first = node_at_443(&pebble, &pebble.settings(NAME, &[])).await;
    let nodes = first.joined_by(1, &pebble.settings(NAME, &[])).await;
    let client = pebble.client(NAME);
    let mut old = shared_certificate(&client, &nodes, None).await;

    pebble.port_443.disconnect();
    // A renewal can succeed now only if Pebble reuses an authorization.
    until_async("a renewal fails", async || {
        let output = run(nodes[1].node().admin, &["certificates", "--renew"]).await;
        if output.status.success() {
            old = shared_certificate(&client, &nodes, Some(&old)).await;
            return false;
        }
        assert!(String::from_utf8_lossy(&output.stderr).contains("tls-alpn-01"), "{output:?}");
        true
    })
    .await;
    until("all nodes list the problem", || nodes.iter().all(|node| problem(node).is_some())).await;
    assert!(printed(nodes[0].node().admin, &["status"]).await.contains("cannot renew the certificate of relay.test"));
    assert_eq!(shared_certificate(&client, &nodes, None).await, old);

    // Only port 80 is open now, so the first kind of challenge fails again.
    pebble.port_80.forward_to(&[nodes[1].public]);
    let table = printed(nodes[0].node().admin, &["certificates", "--renew"]).await;
    assert!(table.lines().nth(1).unwrap().starts_with("relay.test  acme    in "), "{table}");
    shared_certificate(&client, &nodes, Some(&old)).await;
    until("the problem ends", || nodes.iter().all(|node| problem(node).is_none())).await;
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn each_name_and_address_has_a_certificate_of_its_own_and_other_names_are_refused() {
    let pebble = Pebble::start(json!({})).await;
    let nodes = [node_at_443(&pebble, &pebble.settings("127.0.0.1, Relay.Test.", &[])).await];
    let of_address = shared_certificate(&pebble.client("127.0.0.1"), &nodes, None).await;
    shared_certificate(&pebble.client(NAME), &nodes, Some(&of_address)).await;
    assert_eq!((pebble.accounts(), pebble.issued()), (1, 2));

    for client in [pebble.client("other.test"), pebble.client("other.test").naming(&["acme-tls/1"])] {
        let refused = client.connect(tls_port(&nodes[0])).await.unwrap_err();
        assert!(refused.to_string().contains("UnrecognisedName"), "{refused}");
    }
    assert_eq!(get(nodes[0].public, "/.well-known/acme-challenge/unknown").await.status, 404);
}

#[tokio::test]
async fn a_client_of_an_address_gets_its_certificate_wherever_it_is_in_the_list() {
    let authority = ScriptedAuthority::start(Manner::AtOnce, &CHALLENGES).await;
    // In the second list the node is behind NAT, and does not have the address that clients call.
    for (names, called) in
        [("relay.test,192.0.2.1,127.0.0.1", "127.0.0.1"), ("relay.test,2001:db8::1,192.0.2.1", "192.0.2.1")]
    {
        let nodes = [TestNode::start(&authority.settings(names, &[])).await];
        let of_address = shared_certificate(&authority.client(called), &nodes, None).await;
        shared_certificate(&authority.client(NAME), &nodes, Some(&of_address)).await;
    }
}
