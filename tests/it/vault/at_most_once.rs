//! A vault is not asked twice to sign or write, unless it says that it recognises repeats.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::support::cluster::{LONG_GRACE, kill};
use crate::support::mailbox::with;
use crate::support::regions::Regions;
use crate::support::{
    ELSEWHERE, SEED, TestAgent, TestNode, TestVault, VAULT, envelope, exchange, get, http, one_of_each, post,
    registration, until, until_async,
};

const SHORT_GRACE: (&str, &str) = ("RELAY_VAULT_RECONNECT_GRACE_SECS", "1");

const UNKNOWN: &str = "RELAY_OUTCOME_UNKNOWN";

const LOST: &str =
    "The request or its response may have been lost. The vault may have carried it out, and is not asked again";

fn request_to(action: &str, id: &str) -> Value {
    with(envelope(VAULT, id), json!({"action_type": action}))
}

/// An agent at that node whose request `req_1` to sign has reached the vault, and the request.
async fn signing(address: SocketAddr, vault: &mut TestVault) -> (TestAgent, Value) {
    let (mut agent, request) = (TestAgent::connect(address).await, request_to("sign", "req_1"));
    agent.submit(&request).await;
    vault.expect_request("req_1").await;
    (agent, request)
}

/// An agent at another address that has sent the request again.
async fn retrying(address: SocketAddr, request: &Value) -> TestAgent {
    let mut agent = TestAgent::connect_from(address, ELSEWHERE).await;
    agent.submit(request).await;
    agent
}

/// Checks that the vault's next request is a new read, and that its answer to `req_1` reaches the agent.
async fn only_answers(vault: &mut TestVault, agent: &mut TestAgent) {
    exchange(agent, vault, "req_later").await;
    vault.respond("req_1", "EjRW").await;
    assert_eq!(agent.expect_response("req_1").await, "EjRW");
}

#[tokio::test]
async fn only_reads_come_again_after_a_reconnect_at_any_node() {
    for (agent_at, returns_at) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)] {
        let nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
        let mut vault = TestVault::registered(nodes[0].public, VAULT, SEED).await;
        let (mut agent, _) = signing(nodes[agent_at].public, &mut vault).await;
        for action in ["write", "read"] {
            agent.submit(&request_to(action, action)).await;
            vault.expect_request(action).await;
        }
        vault.close().await;
        let mut vault = TestVault::registered(nodes[returns_at].public, VAULT, SEED).await;
        vault.expect_request("read").await;
        only_answers(&mut vault, &mut agent).await;
    }
}

#[tokio::test]
async fn a_vault_that_recognises_repeats_is_asked_again() {
    let mut nodes = TestNode::cluster(2, &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    let (mut agent, _) = signing(nodes[0].public, &mut vault).await;
    kill(&mut nodes, 1).await;
    let mut vault = TestVault::connect(nodes[0].public).await;
    vault.send_frame("register", with(registration(VAULT, SEED), json!({"deduplicates": true}))).await;
    vault.expect("ack").await;
    vault.expect_request("req_1").await;
    only_answers(&mut vault, &mut agent).await;
}

#[tokio::test]
async fn the_death_of_the_vaults_node_repeats_nothing_and_spares_later_requests() {
    let mut nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(nodes[2].public, VAULT, SEED).await;
    let (mut agent, _) = signing(nodes[0].public, &mut vault).await;
    kill(&mut nodes, 2).await;
    agent.submit(&request_to("sign", "req_2")).await;
    let mut vault = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    vault.expect_request("req_2").await;
    only_answers(&mut vault, &mut agent).await;
}

#[tokio::test]
async fn a_retry_after_the_death_of_the_agents_node_waits_for_the_first_answer() {
    for vault_at in [0, 2] {
        let mut nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
        let mut vault = TestVault::registered(nodes[vault_at].public, VAULT, SEED).await;
        let (_agent, request) = signing(nodes[2].public, &mut vault).await;
        let remembers = |node: &TestNode| node.node().metrics.vault.record_bytes.get() > 0;
        until("another node knows the request", || nodes[..2].iter().any(remembers)).await;
        kill(&mut nodes, 2).await;
        let mut vault = TestVault::registered(nodes[0].public, VAULT, SEED).await;
        let mut agent = retrying(nodes[1].public, &request).await;
        only_answers(&mut vault, &mut agent).await;
    }
}

#[tokio::test]
async fn an_older_socket_that_takes_over_does_not_get_the_retry_of_an_answered_request() {
    let nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
    let mut older = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    let mut newer = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    newer.handed_over().await;
    let (mut agent, request) = signing(nodes[1].public, &mut newer).await;
    newer.respond("req_1", "EjRW").await;
    agent.expect_response("req_1").await;
    newer.close().await;
    exchange(&mut agent, &mut older, "req_2").await;
    let mut agent = TestAgent::connect(nodes[2].public).await;
    agent.send_frame("request", request).await;
    while agent.next().await["type"] != "response" {}
    older.expect_nothing().await;
}

#[tokio::test]
async fn a_request_that_may_have_been_lost_fails_with_an_error_that_says_so() {
    let nodes = TestNode::cluster(2, &[SHORT_GRACE]).await;
    let mut old = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    let (mut agent, request) = signing(nodes[1].public, &mut old).await;
    let mut vault = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    old.close().await;
    assert_eq!(agent.expect_error(UNKNOWN, LOST).await["request_id"], "req_1");
    let polled = async |node: usize| get(nodes[node].public, "/relay/response/req_1").await;
    assert_eq!(polled(0).await.error(), (410, UNKNOWN.to_owned(), LOST.to_owned()));
    retrying(nodes[1].public, &request).await.expect_refusal(UNKNOWN, LOST).await;
    vault.respond("req_1", "late").await;
    assert_eq!(polled(0).await.expect(200)["encrypted_payload"], "late");
    until_async("the agent's node has the answer", async || {
        post(nodes[1].public, "/relay/request", &request).await.status == 200
    })
    .await;
    vault.expect_nothing().await;
}

#[tokio::test]
async fn an_agent_that_posts_again_from_another_address_may_poll_from_there() {
    let (node, mut vault, _agent) = one_of_each(&[]).await;
    let request = request_to("sign", "req_1");
    assert_eq!(post(node.public, "/relay/request", &request).await.status, 202);
    assert_eq!(http(node.public, "POST", "/relay/request").from(ELSEWHERE).json(&request).send().await.status, 409);
    vault.expect_request("req_1").await;
    vault.respond("req_1", "EjRW").await;
    assert_eq!(http(node.public, "GET", "/relay/response/req_1").from(ELSEWHERE).send().await.status, 200);
}

#[tokio::test]
async fn large_responses_do_not_make_a_node_forget_what_was_signed() {
    let (node, mut vault, mut agent) = one_of_each(&[LONG_GRACE, ("RELAY_VAULT_RECORDS_BYTES", "4194304")]).await;
    let (mut first, request) = signing(node.public, &mut vault).await;
    vault.respond("req_1", "EjRW").await;
    first.expect_response("req_1").await;
    for id in (0..10).map(|number| format!("large_{number}")) {
        agent.ask(VAULT, &id).await;
        vault.expect_request(&id).await;
        vault.respond(&id, &"A".repeat(512 << 10)).await;
        agent.expect_response(&id).await;
    }
    let mut agent = retrying(node.public, &request).await;
    only_answers(&mut vault, &mut agent).await;
}

#[tokio::test]
async fn a_poll_whose_response_was_lost_is_repeated_only_for_a_vault_that_recognises_repeats() {
    let nodes = TestNode::cluster(2, &[LONG_GRACE]).await;
    post(nodes[0].public, &format!("/v1/mobile/vaults/{VAULT}/online"), &registration(VAULT, SEED)).await.expect(200);
    let poll = async |node: usize, deduplicates: bool| {
        let body = with(registration(VAULT, SEED), json!({"last_message_id": "", "deduplicates": deduplicates}));
        let polled = post(nodes[node].public, "/relay/poll", &body).await.expect(200);
        polled["messages"].as_array().unwrap().iter().map(|one| one["request_id"].clone()).collect::<Vec<_>>()
    };
    let mut agent = TestAgent::connect(nodes[1].public).await;
    for action in ["sign", "read"] {
        agent.submit(&request_to(action, action)).await;
    }
    assert_eq!(poll(0, false).await, ["sign", "read"]);
    for node in [0, 1] {
        assert_eq!(poll(node, false).await, ["read"]);
        assert_eq!(poll(node, true).await, ["sign", "read"]);
    }
}

#[tokio::test]
async fn a_vault_that_moves_to_another_region_answers_there_at_once() {
    for agent_in in 0..3 {
        let regions = Regions::start(&[1, 2, 1], &[LONG_GRACE]).await;
        let mut vault = TestVault::registered(regions[0][0].public, VAULT, SEED).await;
        let (mut agent, _) = signing(regions[agent_in][0].public, &mut vault).await;
        vault.close().await;
        let mut vault = TestVault::registered(regions[1][1].public, VAULT, SEED).await;
        vault.respond("req_1", "EjRW").await;
        assert_eq!(agent.expect_response("req_1").await, "EjRW");
        vault.expect_nothing().await;
    }
}

#[tokio::test]
async fn a_retry_in_the_region_to_which_a_vault_has_moved_is_recognised() {
    let regions = Regions::start(&[1, 2], &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(regions[0][0].public, VAULT, SEED).await;
    let (mut agent, request) = signing(regions[0][0].public, &mut vault).await;
    vault.respond("req_1", "EjRW").await;
    agent.expect_response("req_1").await;
    let home = &regions[1][1];
    let mut vault = TestVault::registered(home.public, VAULT, SEED).await;
    until("the region is told", || home.node().metrics.vault.record_bytes.get() > 0).await;
    let mut agent = retrying(regions[1][0].public, &request).await;
    only_answers(&mut vault, &mut agent).await;
}
