//! A vault's response reaches its agent from any node of any region, and nothing that proves the vault's key does.

use serde_json::json;

use crate::support::cluster::LONG_GRACE;
use crate::support::mailbox::with;
use crate::support::regions::Regions;
use crate::support::vault::response;
use crate::support::{SEED, TestAgent, TestNode, VAULT, one_of_each, phone, registration, to_sign};

/// An agent at `origin` whose request `req_1` to sign the vault has fetched at `home`.
async fn signing(origin: &TestNode, home: &TestNode) -> TestAgent {
    phone::go_online(home).await;
    let mut agent = TestAgent::connect(origin.public).await;
    agent.submit(&to_sign(VAULT, "req_1")).await;
    assert_eq!(phone::fetch(home).await, ["req_1"]);
    agent
}

#[tokio::test]
async fn a_response_counts_at_any_node_as_soon_as_the_vaults_node_has_died() {
    for responds_at in [0, 1] {
        let mut nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
        let mut agent = signing(&nodes[0], &nodes[2]).await;
        nodes.remove(2).kill();
        phone::respond(&nodes[responds_at], "req_1").await.expect(200);
        assert_eq!(agent.expect_response("req_1").await, "EjRW");
    }
}

#[tokio::test]
async fn a_response_counts_in_any_region() {
    for (agent_in, responds_in) in [(0, 1), (1, 1), (1, 2)] {
        let regions = Regions::start(&[2, 1, 1], &[LONG_GRACE]).await;
        let mut agent = signing(&regions[agent_in][0], &regions[0][1]).await;
        phone::respond(&regions[responds_in][0], "req_1").await.expect(200);
        assert_eq!(agent.expect_response("req_1").await, "EjRW");
    }
}

#[tokio::test]
async fn a_response_is_to_be_repeated_while_the_region_of_its_request_is_out_of_reach() {
    let regions = Regions::start(&[1, 1], &[LONG_GRACE]).await;
    let mut agent = signing(&regions[0][0], &regions[0][0]).await;
    let elsewhere = &regions[1][0];
    phone::respond(elsewhere, "req_unknown").await.expect(403);
    regions.split().await;
    let (status, code, _) = phone::respond(elsewhere, "req_1").await.error();
    assert_eq!((status, code.as_str()), (503, "RELAY_UNAVAILABLE"));
    regions.heal().await;
    phone::respond(elsewhere, "req_1").await.expect(200);
    assert_eq!(agent.expect_response("req_1").await, "EjRW");
}

#[tokio::test]
async fn a_response_does_not_go_to_a_later_request_with_the_same_id() {
    let nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
    let mut first = signing(&nodes[0], &nodes[2]).await;
    let mut second = TestAgent::connect(nodes[1].public).await;
    second.submit(&with(to_sign(VAULT, "req_1"), json!({"encrypted_payload": "b3RoZXI="}))).await;
    phone::respond(&nodes[1], "req_1").await.expect(200);
    assert_eq!(first.expect_response("req_1").await, "EjRW");
    second.expect_nothing().await;
}

#[tokio::test]
async fn a_response_on_a_socket_loses_a_proof_and_keeps_other_signatures() {
    let (_node, mut vault, mut agent) = one_of_each(&[]).await;
    for (id, signed_name, is_kept) in [("req_1", VAULT, false), ("req_2", "another text", true)] {
        agent.ask(VAULT, id).await;
        vault.expect_request(id).await;
        vault.send_frame("response", with(response(id, "EjRW"), registration(signed_name, SEED))).await;
        vault.expect("ack").await;
        let received = agent.expect("response").await;
        assert_eq!(received["encrypted_payload"], "EjRW");
        assert_eq!(["nonce", "signature"].map(|name| received.get(name).is_some()), [is_kept; 2], "{received}");
    }
}
