//! An orderly stop fails no request to sign that waits at the node, whichever part that node has in it.

use crate::support::cluster::{LONG_GRACE, others_know, polled};
use crate::support::federation::federated_clusters;
use crate::support::metrics::{count, counter_is};
use crate::support::vault::response;
use crate::support::{SEED, TestAgent, TestNode, TestVault, VAULT, phone, post, to_sign};

const NO_GRACE: (&str, &str) = ("RELAY_VAULT_RECONNECT_GRACE_SECS", "0");

/// An agent at that node whose request `req_1` to sign has been accepted.
async fn signing(node: &TestNode) -> TestAgent {
    let mut agent = TestAgent::connect(node.public).await;
    agent.submit(&to_sign(VAULT, "req_1")).await;
    agent
}

async fn phone_signs(node: &TestNode) {
    assert_eq!(phone::fetch(node).await, ["req_1"]);
    phone::respond(node, "req_1").await.expect(200);
}

#[tokio::test]
async fn a_request_waits_for_a_vault_that_is_away_while_a_node_stops() {
    for (agent_at, stopping) in [(0, 0), (1, 0), (1, 1)] {
        let mut nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
        TestVault::registered(nodes[0].public, VAULT, SEED).await.close().await;
        post(nodes[agent_at].public, "/relay/request", &to_sign(VAULT, "req_1")).await.expect(202);
        nodes.remove(stopping).drain().await;
        let mut vault = TestVault::registered(nodes[1].public, VAULT, SEED).await;
        vault.expect_request("req_1").await;
        vault.respond("req_1", "EjRW").await;
        assert_eq!(polled(&nodes[0], "req_1").await["encrypted_payload"], "EjRW");
    }
}

#[tokio::test]
async fn a_vault_stays_online_between_two_polls_although_its_node_stops() {
    let mut nodes = TestNode::cluster(3, &[NO_GRACE]).await;
    phone::go_online(&nodes[0]).await;
    let mut agent = signing(&nodes[1]).await;
    nodes.remove(0).drain().await;
    agent.submit(&to_sign(VAULT, "req_2")).await;
    others_know(&nodes[0]).await;
    let mut fetched = phone::fetch(&nodes[1]).await;
    if fetched.len() < 2 {
        fetched.extend(phone::fetch(&nodes[1]).await);
    }
    assert_eq!(fetched, ["req_1", "req_2"]);
}

#[tokio::test]
async fn a_request_returns_to_its_region_when_the_node_that_it_has_reached_stops() {
    // Other regions call the first node of a region.
    for (size, home) in [(1, 0), (2, 0), (2, 1)] {
        let mut regions = federated_clusters(&[size, 1], &[LONG_GRACE]).await;
        phone::go_online(&regions[0][home]).await;
        let mut agent = signing(&regions[1][0]).await;
        regions[0].remove(0).drain().await;
        phone_signs(&regions[1][0]).await;
        assert_eq!(agent.expect_response("req_1").await, "EjRW");
    }
}

#[tokio::test]
async fn a_request_for_another_region_outlives_the_node_to_which_it_was_posted() {
    let mut regions = federated_clusters(&[1, 2], &[LONG_GRACE]).await;
    phone::go_online(&regions[0][0]).await;
    post(regions[1][1].public, "/relay/request", &to_sign(VAULT, "req_1")).await.expect(202);
    regions[1].remove(1).drain().await;
    phone_signs(&regions[1][0]).await;
    assert_eq!(polled(&regions[1][0], "req_1").await["encrypted_payload"], "EjRW");
}

#[tokio::test]
async fn a_vault_that_does_not_return_after_a_stop_has_surely_signed_nothing() {
    let mut regions = federated_clusters(&[1, 1], &[NO_GRACE]).await;
    phone::go_online(&regions[0][0]).await;
    let mut agent = signing(&regions[1][0]).await;
    regions[0].remove(0).drain().await;
    agent.expect_refusal("RELAY_VAULT_NOT_CONNECTED", &format!("Vault {VAULT} is not connected")).await;
}

#[tokio::test]
async fn a_response_counts_although_it_crosses_the_close_of_a_draining_node() {
    let mut nodes = TestNode::cluster(2, &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(nodes[1].public, VAULT, SEED).await;
    let mut agent = signing(&nodes[1]).await;
    vault.expect_request("req_1").await;
    vault.close().await;
    // This socket has not got the request, so the drain does not wait for it.
    let mut vault = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    vault.handed_over().await;
    let metrics = nodes[0].node().metrics.clone();
    let stopping = tokio::spawn(nodes.remove(0).drain());
    counter_is(|| count(&metrics.edge.closed, "restart"), 1).await;
    vault.send_frame("response", response("req_1", "EjRW")).await;
    vault.ended().await;
    assert_eq!(agent.expect_response("req_1").await, "EjRW");
    stopping.await.unwrap();
}
