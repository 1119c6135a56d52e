//! A node reports a problem when TURN allocations keep failing, unless the client is at fault.

use waystation::observe::problems::Kind;
use waystation::observe::work::Work;

use crate::support::TestNode;
use crate::support::problems::{ends, keeps_failing, listed, problems};
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};

#[tokio::test(flavor = "multi_thread")]
async fn a_lack_of_ports_is_a_problem_until_one_is_free_and_refused_clients_are_none() {
    let (ports, file) = (TurnPorts::new(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "alice:rabbit").unwrap();
    let node = TestNode::start(&ports.with(&[
        TURN_SECRET,
        ("RELAY_SERVICES", "turn"),
        ("RELAY_TURN_USERS_FILE", file.path().to_str().unwrap()),
        ("RELAY_TURN_PORT_RANGE_END", &ports.relayed.to_string()),
        ("RELAY_TURN_USER_MAX_ALLOCATIONS", "1"),
        ("RELAY_TURN_ADDRESS_RATE_LIMIT", "0"),
    ]))
    .await;
    let (mut holder, mut greedy) = (TurnClient::new(ports.clients).await, TurnClient::new(ports.clients).await);
    let mut alice = TurnClient::with(ports.clients, "alice", "rabbit").await;
    let mut stranger = TurnClient::with(ports.clients, "alice", "guess").await;
    holder.allocate().await.unwrap();
    // Only the first refusal is the node's fault. If the other three counted, one of them would be the problem's last
    // error.
    let detail = keeps_failing(&node, Work::Allocations, async || {
        for (client, code) in [(&mut alice, 508), (&mut greedy, 486), (&mut stranger, 401), (&mut holder, 437)] {
            assert_eq!(client.allocate().await, Err(code));
        }
    })
    .await;
    assert!(detail.contains("RELAY_TURN_PORT_RANGE_START"), "{detail}");
    holder.end().await.unwrap();
    alice.allocate().await.unwrap();
    ends(&node, Kind::ServiceFailing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_was_set_up_without_a_public_address_has_a_problem_before_any_client_asks() {
    for set_up in [TURN_SECRET, ("RELAY_TURN_PUBLIC_HOST", "turn.example")] {
        let ports = TurnPorts::new();
        let node = TestNode::start(&ports.with(&[set_up, ("RELAY_TURN_PUBLIC_IP", "")])).await;
        let detail = listed(&node, Kind::TurnUnavailable).await.detail;
        assert!(detail.contains("no public address"), "{detail}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_nobody_has_set_up_serves_stun_without_a_problem() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[("RELAY_TURN_PUBLIC_IP", "")])).await;
    assert_eq!(node.node().turn.as_ref().unwrap().public_ips(), [None, None]);
    assert_eq!(problems(&node).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_no_allocation_left_for_anybody_names_its_limit() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_TURN_MAX_ALLOCATIONS", "1")])).await;
    let (mut holder, mut late) = (TurnClient::new(ports.clients).await, TurnClient::new(ports.clients).await);
    holder.allocate().await.unwrap();
    assert_eq!(late.allocate().await, Err(486));
    let detail = listed(&node, Kind::LimitReached).await.detail;
    assert!(detail.contains("RELAY_TURN_MAX_ALLOCATIONS"), "{detail}");
}
