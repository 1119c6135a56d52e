//! Requests and responses between an agent on one node and a vault on another.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::support::cluster::{SECRET, all_meet, polled};
use crate::support::{
    ELSEWHERE, SEED, TestAgent, TestNode, TestVault, VAULT, envelope, exchange, get, http, post, until_async,
};

/// A cluster with an agent at its first node, and [`VAULT`] at its second.
async fn apart(count: usize, settings: &[(&str, &str)]) -> (Vec<TestNode>, TestVault, TestAgent) {
    let settings: Vec<_> = settings.iter().copied().chain([SECRET]).collect();
    let nodes = TestNode::cluster(count, &settings).await;
    let vault = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    let agent = TestAgent::connect(nodes[0].public).await;
    (nodes, vault, agent)
}

fn sealed(size: usize) -> String {
    "A".repeat(size)
}

#[tokio::test]
async fn a_vault_answers_an_agent_on_another_node_over_websocket_and_http() {
    let nodes = TestNode::cluster(2, &[SECRET]).await;
    for (home, origin) in [(0, 1), (1, 0)] {
        let name = format!("vault_at_{home}");
        let mut vault = TestVault::registered(nodes[home].public, &name, 7).await;
        let mut agent = TestAgent::connect(nodes[origin].public).await;
        let id = format!("by_socket_{home}");
        let asked = agent.ask(&name, &id).await;
        assert_eq!(vault.expect_request(&id).await, asked, "nothing of the envelope is changed");
        vault.respond(&id, "EjRW").await;
        assert_eq!(agent.expect_response(&id).await, "EjRW");

        let id = format!("by_http_{home}");
        let asked = envelope(&name, &id);
        let accepted = post(nodes[origin].public, "/relay/request", &asked).await.expect(202);
        assert_eq!((&accepted["accepted"], &accepted["queued"]), (&json!(true), &json!(true)));
        assert_eq!(vault.expect_request(&id).await, asked);
        get(nodes[origin].public, &format!("/relay/response/{id}")).await.expect(202);
        vault.respond(&id, "qrvM").await;
        assert_eq!(polled(&nodes[origin], &id).await["encrypted_payload"], "qrvM");
    }
}

#[tokio::test]
async fn many_requests_of_one_agent_keep_their_order() {
    const REQUESTS: usize = 300;
    let (_nodes, mut vault, mut agent) = apart(2, &[]).await;
    for n in 0..REQUESTS {
        agent.send_frame("request", envelope(VAULT, &format!("req_{n}"))).await;
    }
    for n in 0..REQUESTS {
        vault.expect_request(&format!("req_{n}")).await;
    }
    for n in 0..REQUESTS {
        agent.expect("ack").await;
        vault.respond(&format!("req_{n}"), "EjRW").await;
    }
    for n in 0..REQUESTS {
        agent.expect_response(&format!("req_{n}")).await;
    }
}

#[tokio::test]
async fn a_mebibyte_passes_both_ways() {
    const SIZE: usize = 1 << 20;
    let (_nodes, mut vault, mut agent) = apart(2, &[("RELAY_MAX_MESSAGE_SIZE", "2097152")]).await;
    let mut large = envelope(VAULT, "req_1");
    large["encrypted_payload"] = Value::String(sealed(SIZE));
    agent.submit(&large).await;
    assert_eq!(vault.expect_request("req_1").await, large);
    vault.respond("req_1", &sealed(SIZE)).await;
    assert_eq!(agent.expect_response("req_1").await.len(), SIZE);
}

#[tokio::test]
async fn a_request_submitted_at_one_node_can_be_polled_at_any_other() {
    let nodes = TestNode::cluster(3, &[SECRET]).await;
    let mut vault = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    let accepted = http(nodes[0].public, "POST", "/relay/request").from(ELSEWHERE).json(&envelope(VAULT, "req_1"));
    let accepted = accepted.send().await;
    assert_eq!(accepted.status, 202, "{accepted:?}");
    let token = accepted.header("x-relay-poll-token").to_owned();
    let poll = |node: &TestNode| http(node.public, "GET", "/relay/response/req_1");
    for (expected, answered) in [(202, false), (200, true)] {
        if answered {
            vault.expect_request("req_1").await;
            vault.respond("req_1", "EjRW").await;
        }
        for node in &nodes {
            // A node that is slow to answer the others makes each of these 202.
            until_async("the same address", async || poll(node).from(ELSEWHERE).send().await.status == expected).await;
            let by_token = || poll(node).header("x-relay-poll-token", &token);
            until_async("the token", async || by_token().send().await.status == expected).await;
            until_async("nobody else sees the request", async || poll(node).send().await.status == 404).await;
        }
    }
}

#[tokio::test]
async fn an_answered_request_repeated_on_another_node_gets_its_response_at_once() {
    let (nodes, mut vault, mut agent) = apart(3, &[]).await;
    let asked = exchange(&mut agent, &mut vault, "req_1").await;

    let mut again = TestAgent::connect(nodes[2].public).await;
    again.send_frame("request", asked.clone()).await;
    assert_eq!(again.expect_response("req_1").await, "EjRW", "and no ack before it");
    let over_http = post(nodes[2].public, "/relay/request", &asked).await.expect(200);
    assert_eq!(over_http["encrypted_payload"], "EjRW");
    vault.expect_nothing().await;
}

#[tokio::test]
async fn a_response_is_available_after_its_vault_has_disconnected() {
    let (nodes, mut vault, mut agent) = apart(3, &[("RELAY_VAULT_RECONNECT_GRACE_SECS", "0")]).await;
    let asked = exchange(&mut agent, &mut vault, "req_1").await;
    vault.close().await;

    let mut again = TestAgent::connect(nodes[2].public).await;
    // A node that is slow to say that it has the answer counts as one without it.
    until_async("the answer is found", async || {
        again.send_frame("request", asked.clone()).await;
        again.next().await["payload"]["encrypted_payload"] == "EjRW"
    })
    .await;
    again.send_frame("request", envelope(VAULT, "req_2")).await;
    let error = again.expect_refusal("RELAY_VAULT_NOT_CONNECTED", "Vault vault_demo01 is not connected").await;
    assert_eq!(error["request_id"], "req_2");
}

#[tokio::test]
async fn a_pending_request_repeated_on_another_node_is_answered_there() {
    let (nodes, mut vault, mut agent) = apart(3, &[]).await;
    let asked = agent.ask(VAULT, "req_1").await;
    vault.expect_request("req_1").await;
    drop(agent);

    let mut again = TestAgent::connect(nodes[2].public).await;
    again.submit(&asked).await;
    vault.expect_nothing().await;
    vault.respond("req_1", "EjRW").await;
    assert_eq!(again.expect_response("req_1").await, "EjRW");
}

#[tokio::test]
async fn an_identical_request_from_another_address_gets_the_first_response() {
    let (nodes, mut vault, mut agent) = apart(3, &[]).await;
    let asked = exchange(&mut agent, &mut vault, "req_1").await;

    let mut moved = TestAgent::connect_from(nodes[2].public, ELSEWHERE).await;
    moved.send_frame("request", asked).await;
    moved.expect_response("req_1").await;
    vault.expect_nothing().await;
}

#[tokio::test]
async fn a_response_sent_at_another_node_than_the_request_is_accepted() {
    let nodes = TestNode::cluster(3, &[SECRET]).await;
    let mut older = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    let mut newer = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    newer.handed_over().await;
    let mut agent = TestAgent::connect(nodes[2].public).await;
    agent.ask(VAULT, "req_1").await;
    newer.expect_request("req_1").await;
    older.respond("req_1", "EjRW").await;
    assert_eq!(agent.expect_response("req_1").await, "EjRW");
}

#[tokio::test]
async fn a_vault_that_no_node_has_is_reported_as_not_connected() {
    let nodes = TestNode::cluster(3, &[SECRET]).await;
    for node in &nodes {
        let mut agent = TestAgent::connect(node.public).await;
        agent.send_frame("request", envelope("vault_nobody", "req_1")).await;
        let error = agent.expect_error("RELAY_VAULT_NOT_CONNECTED", "Vault vault_nobody is not connected").await;
        assert_eq!(error["request_id"], "req_1");
        let refused = post(node.public, "/relay/request", &envelope("vault_nobody", "req_2")).await;
        assert_eq!(refused.error().0, 503);
    }
}

#[tokio::test]
async fn a_node_that_listens_on_all_addresses_is_reached_at_its_published_one() {
    const EVERYWHERE: &str = "0.0.0.0:0";
    let settings = [
        SECRET,
        ("RELAY_GRPC_ADDR", EVERYWHERE),
        ("RELAY_GOSSIP_ADDR", EVERYWHERE),
        ("RELAY_ADVERTISE_HOST", "127.0.0.3"),
        ("RELAY_REGION", "north"),
    ];
    let first = TestNode::start(&settings).await;
    let second = first.join(&[SECRET]).await;
    let nodes = [first, second];
    all_meet(&nodes).await;
    let view = nodes[1].node().membership.view();
    let published = &view.members[&nodes[0].node().cluster.me.node];
    let grpc: SocketAddr = published.info.grpc.parse().unwrap();
    assert_eq!((published.gossip.ip(), grpc.ip()), ([127, 0, 0, 3].into(), [127, 0, 0, 3].into()));
    assert_eq!(published.info.region.as_str(), "north");

    let mut vault = TestVault::registered(nodes[0].public, VAULT, 7).await;
    let mut agent = TestAgent::connect(nodes[1].public).await;
    agent.ask(VAULT, "req_1").await;
    vault.expect_request("req_1").await;
}
