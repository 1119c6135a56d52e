//! Tests of TURN servers of several nodes that work as one.

use futures::future::join_all;
use tokio::net::UdpSocket;

use crate::support::cluster::{SECRET, all_meet, others_know};
use crate::support::metrics::counter_is;
use crate::support::p2p::{relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts, allocate_over_tcp};
use crate::support::{ELSEWHERE, TestNode, in_time, until};

/// Allocations that are opened and abandoned in a test, and how many at once: a node has few ports there.
const ABANDONED: usize = 2000;
const AT_ONCE: usize = 40;

/// Two nodes with TURN servers that know each other.
async fn pair(ports: [&TurnPorts; 2], more: &[(&str, &str)]) -> [TestNode; 2] {
    let settings = [&[SECRET, TURN_SECRET][..], more].concat();
    let first = TestNode::start(&ports[0].with(&settings)).await;
    let second = first.join(&ports[1].with(&settings)).await;
    for node in [&first, &second] {
        let turn = node.node().turn.clone().unwrap();
        until("the node knows the other's TURN server", || turn.other_server().is_some()).await;
    }
    let nodes = [first, second];
    all_meet(&nodes).await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reaches_another_node_keeps_its_allocation() {
    let ports = [(); 2].map(|()| TurnPorts::new());
    let [node, other] = pair(ports.each_ref(), &[]).await;
    let (peer, mut client) = (UdpSocket::bind((ELSEWHERE, 0)).await.unwrap(), TurnClient::new(ports[0].clients).await);
    let (relayed, address) = (client.allocate().await.unwrap(), peer.local_addr().unwrap());
    client.permit(address).await.unwrap();
    others_know(&node).await;

    client.turn_to(ports[1].clients).await;
    client.permit(address).await.unwrap();
    assert_eq!(client.reaches(&peer).await, relayed);
    counter_is(|| other.node().metrics.turn.handed_over.get(), 2).await;
    client.turn_to(ports[0].clients).await;
    client.permit(address).await.unwrap();
    assert_eq!(client.reaches(&peer).await, relayed);

    client.turn_to(ports[1].clients).await;
    client.end().await.unwrap();
    until("the allocation has ended", || node.node().metrics.turn.allocations.get() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_one_quota_at_two_nodes() {
    let ports = [(); 2].map(|()| TurnPorts::new());
    let [node, other] = pair(ports.each_ref(), &[("RELAY_TURN_USER_MAX_ALLOCATIONS", "2")]).await;
    let [mut first, mut second, mut third] = [
        TurnClient::new(ports[0].clients).await,
        TurnClient::new(ports[1].clients).await,
        TurnClient::new(ports[1].clients).await,
    ];
    first.allocate().await.unwrap();
    second.allocate().await.unwrap();
    assert_eq!(third.allocate().await, Err(486));
    second.end().await.unwrap();
    third.allocate().await.unwrap();
    assert_eq!(second.allocate().await, Err(486));
    // Those of a dead node do not count.
    node.kill();
    other.view_is(1).await;
    second.allocate().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_node_sends_clients_to_another_and_names_it_in_credentials() {
    let ports = [(); 2].map(|()| TurnPorts::new());
    let [node, _other] = pair(ports.each_ref(), &with(&[("RELAY_DRAIN_TIMEOUT_SECS", "300")])).await;
    let (peer, at) = (TestPeer::start(), relay_id(&node));
    peer.dial(&relay(&node), at).await.unwrap();
    let named = async || peer.turn_credentials(at, &peer.id.to_string()).await.unwrap().uris[0].clone();
    assert_eq!(named().await, format!("turn:{}", ports[0].clients));

    // It holds up the drain.
    let mut calls = TurnClient::new(ports[0].clients).await;
    calls.allocate().await.unwrap();
    let turn = node.node().turn.clone().unwrap();
    until("the allocation counts as in use", || turn.in_use() == 1).await;
    let draining = tokio::spawn(node.drain());
    until("the node drains", || turn.is_draining()).await;

    let mut late = TurnClient::new(ports[0].clients).await;
    assert_eq!((late.allocate().await, late.alternate), (Err(300), Some(ports[1].clients)));
    late.turn_to(ports[1].clients).await;
    late.allocate().await.unwrap();
    assert_eq!(named().await, format!("turn:{}", ports[1].clients));

    calls.end().await.unwrap();
    in_time("the drain ends with the allocation", draining).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_public_address_names_another_in_credentials() {
    let ports = [(); 2].map(|()| TurnPorts::new());
    let settings = with(&[SECRET, TURN_SECRET]);
    let serving = TestNode::start(&ports[0].with(&settings)).await;
    let node = serving.join(&ports[1].with(&[&settings[..], &[("RELAY_TURN_PUBLIC_IP", "")]].concat())).await;
    let turn = node.node().turn.clone().unwrap();
    until("the node knows the other's TURN server", || turn.other_server().is_some()).await;
    let (peer, at) = (TestPeer::start(), relay_id(&node));
    peer.dial(&relay(&node), at).await.unwrap();
    let given = peer.turn_credentials(at, &peer.id.to_string()).await.unwrap();
    let server = ports[0].clients;
    assert_eq!(given.uris, [format!("turn:{server}"), format!("turn:{server}?transport=tcp")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_of_a_dead_node_allocates_at_another_at_once() {
    let ports = [(); 2].map(|()| TurnPorts::new());
    let [node, _other] = pair(ports.each_ref(), &[]).await;
    let (peer, mut client) = (UdpSocket::bind((ELSEWHERE, 0)).await.unwrap(), TurnClient::new(ports[0].clients).await);
    client.allocate().await.unwrap();
    others_know(&node).await;
    node.kill();
    // The other node does not know of the death yet.
    client.turn_to(ports[1].clients).await;
    let relayed = client.allocate().await.unwrap();
    client.permit(peer.local_addr().unwrap()).await.unwrap();
    assert_eq!(client.reaches(&peer).await, relayed);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn allocations_of_closed_connections_release_their_ports_and_counts() {
    let ports = [(); 2].map(|()| TurnPorts::new());
    let [node, other] = pair(ports.each_ref(), &[]).await;
    let turn = node.node().turn.clone().unwrap();
    let entries = |node: &TestNode| node.node().metrics.cluster.index_entries.get();
    for _ in 0..ABANDONED / AT_ONCE {
        let connections = join_all((0..AT_ONCE).map(|_| allocate_over_tcp(ports[0].clients))).await;
        assert_eq!(turn.allocations(), AT_ONCE);
        until("the user is in the index", || entries(&node) > 0).await;
        drop(connections);
        until("the allocations end with their connections", || turn.allocations() == 0).await;
    }
    counter_is(|| node.node().metrics.turn.allocated.get(), ABANDONED as u64).await;
    until("the user has left the index", || entries(&node) + entries(&other) == 0).await;
    let is_free = |port: u16| std::net::UdpSocket::bind((ports[0].clients.ip(), port)).is_ok();
    until("all relayed ports are closed", || ports[0].relayed_ports().all(is_free)).await;
}
