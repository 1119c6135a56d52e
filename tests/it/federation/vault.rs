//! Vaults of federated clusters: a vault in one region answers agents in another.

use std::time::Instant;

use serde_json::json;
use waystation::cluster::proto::frame::Body;
use waystation::cluster::{convert, negative_cache};
use waystation::domain::principal::Liveness;

use crate::support::cluster::polled;
use crate::support::federation::{FEDERATION_SECRET, federated_clusters, federation_settings, is_federated};
use crate::support::gate::Gate;
use crate::support::http::{get, post};
use crate::support::metrics::{metric, metric_is};
use crate::support::{
    Process, SEED, TcpProxy, TestAgent, TestNode, TestVault, VAULT, envelope, exchange, free_address, is_open, until,
    until_async,
};

const NOT_CONNECTED: (&str, &str) = ("RELAY_VAULT_NOT_CONNECTED", "Vault vault_demo01 is not connected");

#[tokio::test]
async fn a_vault_in_one_region_answers_agents_at_every_node_of_another() {
    let regions = federated_clusters(&[2, 2], &[FEDERATION_SECRET]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    for (number, home) in eu.iter().enumerate() {
        let vault_id = format!("vault_{number}");
        let mut vault = TestVault::registered(home.public, &vault_id, SEED).await;
        for (n, node) in us.iter().enumerate() {
            let mut agent = TestAgent::connect(node.public).await;
            for turn in 0..3 {
                let id = format!("req_{n}_{turn}");
                agent.ask(&vault_id, &id).await;
                vault.expect_request(&id).await;
                vault.respond(&id, "EjRW").await;
                assert_eq!(agent.expect_response(&id).await, "EjRW");
            }
            // A repeated request is answered by the node that sent it first, without the vault.
            let repeated = agent.ask(&vault_id, "req_again").await;
            vault.expect_request("req_again").await;
            vault.respond("req_again", "EjRW").await;
            agent.expect_response("req_again").await;
            agent.send_frame("request", repeated).await;
            agent.expect_response("req_again").await;
            vault.expect_nothing().await;
        }
    }
    // Each request crosses once.
    metric_is(us[0].public, "waystation_federation_requests_sent_total", |sent| sent == 8.0).await;
    metric_is(eu[0].public, "waystation_federation_requests_open", |open| open == 0.0).await;
}

#[tokio::test]
async fn an_agent_over_http_submits_in_one_region_and_polls_at_any_node_of_it() {
    let regions = federated_clusters(&[2, 1], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let mut vault = TestVault::registered(eu[0].public, VAULT, SEED).await;
    let accepted = post(us[1].public, "/relay/request", &envelope(VAULT, "req_1")).await;
    accepted.expect(202);
    vault.expect_request("req_1").await;
    get(us[0].public, "/relay/response/req_1").await.expect(202);
    vault.respond("req_1", "EjRW").await;
    for node in us {
        assert_eq!(polled(node, "req_1").await["encrypted_payload"], "EjRW");
    }
    // Only the cluster of the submitter answers it.
    get(eu[0].public, "/relay/response/req_1").await.expect(404);
}

#[tokio::test]
async fn an_absent_vault_is_reported_at_once_and_remembered_for_a_while() {
    let regions = federated_clusters(&[2, 2], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let mut agent = TestAgent::connect(us[1].public).await;
    let begun = Instant::now();
    for n in 0..5 {
        let id = format!("req_{n}");
        agent.send_frame("request", envelope(VAULT, &id)).await;
        agent.expect_error(NOT_CONNECTED.0, NOT_CONNECTED.1).await;
    }
    let answered = metric(eu[0].public, "waystation_federation_lookups_answered_total").await;
    // On a busy machine, an absence may be forgotten before the next request.
    let forgotten = begun.elapsed().div_duration_f64(negative_cache::TTL);
    assert!(answered <= 4.0 + forgotten, "{answered} questions crossed");
    // The clusters forget that as soon as the vault connects to any of them.
    let news = Gate::watch_vaults(&us[1], |body| matches!(body, Body::Announce(_)));
    let mut vault = TestVault::registered(eu[1].public, VAULT, SEED).await;
    until("the agent's node is told", || news.count() > 0).await;
    until_accepted(&mut agent, "req_again").await;
    vault.expect_request("req_again").await;
}

/// The vault crate tests on a paused clock that an announcement makes a node forget the refusal at once.
#[tokio::test]
async fn a_vault_that_returns_is_reported_to_a_region_whose_request_was_refused() {
    let regions = federated_clusters(&[1, 2], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let mut agent = TestAgent::connect(us[0].public).await;
    let is_answered = async |agent: &mut TestAgent, vault: &mut TestVault, id: &str| {
        until_accepted(agent, id).await;
        vault.expect_request(id).await;
        vault.respond(id, "EjRW").await;
        agent.expect_response(id).await;
    };
    let mut vault = TestVault::registered(eu[1].public, VAULT, SEED).await;
    is_answered(&mut agent, &mut vault, "before").await;

    vault.send_frame("unregister", json!({"vault_id": VAULT})).await;
    vault.close().await;
    agent.send_frame("request", envelope(VAULT, "away")).await;
    agent.expect_error(NOT_CONNECTED.0, NOT_CONNECTED.1).await;

    let news = Gate::watch_vaults(&us[0], reports_session);
    let mut vault = TestVault::registered(eu[1].public, VAULT, SEED).await;
    until("the region is told without asking", || news.count() > 0).await;
    is_answered(&mut agent, &mut vault, "back").await;
}

/// One address may lead to all nodes of a region, and so to one that has just started.
#[tokio::test]
async fn a_node_that_has_not_joined_its_cluster_does_not_answer_other_clusters() {
    // Nobody gossips at the seed's address.
    let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (public, called) = (free_address(), free_address());
    let [seed, listen, federated] = [nobody.local_addr().unwrap(), public, called].map(|address| address.to_string());
    let joins = [("RELAY_LISTEN_ADDR", &*listen), ("RELAY_CLUSTER_SEEDS", &seed), ("RELAY_JOIN_TIMEOUT_SECS", "300")];
    let _joining = Process::launch_with_log(&[&federation_settings("eu", &federated, "")[..], &joins].concat());
    is_open(public).await;

    let eu = TestNode::start(&federation_settings("eu", "127.0.0.1:0", "")).await;
    let mut vault = TestVault::registered(eu.public, VAULT, SEED).await;
    let proxy = TcpProxy::start(&[called, eu.node().federated.unwrap()]).await;
    let us = TestNode::start(&federation_settings("us", "127.0.0.1:0", &proxy.url())).await;
    is_federated(&us, 1).await;
    let mut agent = TestAgent::connect(us.public).await;
    exchange(&mut agent, &mut vault, "req_1").await;
    get(public, "/ready").await.expect(503);
}

/// Whether a frame says that a vault has connected to the region that sent it.
fn reports_session(body: &mut Body) -> bool {
    match body {
        Body::VaultRank(rank) => convert::liveness_from(rank.standing()) > Some(Liveness::Waiting),
        other => matches!(other, Body::Announce(_)),
    }
}

/// Repeats a request until it is accepted.
async fn until_accepted(agent: &mut TestAgent, id: &str) {
    until_async("the vault is found", async || {
        agent.send_frame("request", envelope(VAULT, id)).await;
        agent.next().await["type"] == "ack"
    })
    .await;
}
