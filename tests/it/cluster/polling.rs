//! Vaults without a WebSocket, whose polls a load balancer sends to different nodes.

use std::net::SocketAddr;

use serde_json::json;
use waystation::domain::principal::Principal;
use waystation::platform::time::now;

use crate::support::cluster::{LONG_GRACE, kill, others_know};
use crate::support::mailbox::with;
use crate::support::pairing::{claim, submit_claim};
use crate::support::{SEED, TestAgent, TestNode, TestVault, VAULT, in_time, post, registration, until};

/// Polls a node until requests come, and returns their ids. `last_seen` is the last one that the vault has seen.
async fn poll(address: SocketAddr, last_seen: &str) -> Vec<String> {
    let polling = async {
        loop {
            // Longer than the time-out of the test, which fails if no request ends the poll. The poll also ends if the
            // node from which it fetches requests dies.
            let more = json!({"timeout_ms": 60_000, "last_message_id": last_seen});
            let polled = post(address, "/relay/poll", &with(registration(VAULT, SEED), more)).await.expect(200);
            let requests = polled["messages"].as_array().unwrap().iter();
            let ids: Vec<_> = requests.map(|request| request["request_id"].as_str().unwrap().to_owned()).collect();
            if !ids.is_empty() {
                return ids;
            }
        }
    };
    in_time("requests are polled", polling).await
}

/// Nodes of a cluster, at the first of which the vault is online, and an agent at each.
async fn online(count: usize, settings: &[(&str, &str)]) -> (Vec<TestNode>, Vec<TestAgent>) {
    let nodes = TestNode::cluster(count, settings).await;
    post(nodes[0].public, &format!("/v1/mobile/vaults/{VAULT}/online"), &registration(VAULT, SEED)).await.expect(200);
    let mut agents = Vec::new();
    for node in &nodes {
        agents.push(TestAgent::connect(node.public).await);
    }
    (nodes, agents)
}

#[tokio::test]
async fn a_vault_whose_polls_reach_the_nodes_in_turn_gets_each_request_once() {
    let (nodes, mut agents) = online(2, &[]).await;
    let ids: Vec<String> = (0..8).map(|turn| format!("req_{turn}")).collect();
    let mut last_seen = "";
    for (turn, id) in ids.iter().enumerate() {
        let agent = &mut agents[turn / 2 % 2];
        let (polled, _) = tokio::join!(poll(nodes[turn % 2].public, last_seen), agent.ask(VAULT, id));
        assert_eq!(polled, [id.as_str()], "those before are unanswered, and do not come again");
        last_seen = id;
    }
    for (turn, id) in ids.iter().enumerate() {
        let answer = json!({"version": "1", "request_id": id, "encrypted_payload": "EjRW"});
        let answer = with(registration(VAULT, SEED), answer);
        post(nodes[turn / 4].public, "/relay/respond", &answer).await.expect(200);
        assert_eq!(agents[turn / 2 % 2].expect_response(id).await, "EjRW");
    }
}

#[tokio::test]
async fn the_newest_poll_gets_the_requests_while_an_older_one_is_pending_at_another_node() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut vault = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    vault.send_frame("unregister", json!({"vault_id": VAULT})).await;
    vault.expect_nothing().await;
    let older = tokio::spawn(poll(nodes[0].public, ""));
    let here = || nodes[0].node().cluster.presence.session(&Principal::vault(VAULT)).is_some();
    until("the vault is at the first node because it polls", here).await;
    let mut agent = TestAgent::connect(nodes[0].public).await;
    let (polled, _) = tokio::join!(poll(nodes[1].public, ""), agent.ask(VAULT, "req_1"));
    assert_eq!(polled, ["req_1"]);
    older.abort();
    assert_eq!(poll(nodes[0].public, "").await, ["req_1"], "the vault has not seen it");
    let (polled, _) = tokio::join!(poll(nodes[1].public, "req_1"), agent.ask(VAULT, "req_2"));
    assert_eq!(polled, ["req_2"]);
}

#[tokio::test]
async fn a_vault_can_poll_other_nodes_when_the_node_with_its_session_dies() {
    let (mut nodes, mut agents) = online(3, &[LONG_GRACE]).await;
    agents[0].ask(VAULT, "req_0").await;
    assert_eq!(poll(nodes[0].public, "").await, ["req_0"]);
    let polling = poll(nodes[1].public, "req_0");
    let asking = async {
        kill(&mut nodes, 0).await;
        agents[2].ask(VAULT, "req_1").await;
    };
    assert_eq!(tokio::join!(polling, asking).0, ["req_1"]);
}

#[tokio::test]
async fn a_pairing_claim_goes_to_a_socket_rather_than_to_a_poll() {
    let nodes = TestNode::cluster(3, &[]).await;
    let mut older = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    let newer = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    let body = with(registration(VAULT, SEED), json!({"timeout_ms": 1}));
    post(nodes[2].public, "/relay/poll", &body).await.expect(200);
    newer.close().await;
    let is_there = || nodes[1].node().cluster.presence.session(&Principal::vault(VAULT)).is_some();
    until("the newer socket's node has found the older socket", || !is_there()).await;
    others_know(&nodes[1]).await;
    let (claim_id, _) = submit_claim(nodes[0].public, &claim(SEED, now(), json!({"vault_id": VAULT}))).await;
    assert_eq!(older.expect("pairing_claim").await["claim_id"], claim_id);
}
