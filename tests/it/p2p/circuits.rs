//! Circuits between stock libp2p peers, through one node and through two.

use futures::future::join_all;
use libp2p::multiaddr::Protocol;
use libp2p::{PeerId, StreamProtocol};

use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, all_know, relay, relay_by, relay_id, stalled};
use crate::support::peer::{TestPeer, echoes};
use crate::support::{LONG_TIMEOUT, TestNode, until, until_async, within};

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_is_reached_through_the_node_at_which_it_has_its_reservation() {
    let node = TestNode::start(P2P).await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&node)).await.unwrap();
    source.dial_through(&relay(&node), target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
    let metrics = &node.node().metrics.p2p;
    counter_is(|| (metrics.reservations.get(), count(&metrics.circuits_opened, "here")), (1, 1)).await;
    counter_is(|| metrics.circuit_bytes.get() > 2 << 20, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_is_reached_over_every_transport() {
    let node = TestNode::start(P2P).await;
    let quic = relay_by(&node, |part| matches!(part, Protocol::QuicV1));
    let websocket = relay_by(&node, |part| matches!(part, Protocol::Ws(_)));
    for (target_by, source_by) in [(&quic, &quic), (&websocket, &quic), (&quic, &websocket)] {
        let (target, source) = (TestPeer::start(), TestPeer::start());
        target.reserve(target_by).await.unwrap();
        source.dial_through(source_by, target.id).await.unwrap();
        assert!(source.echoed(target.id, 100_000).await, "{target_by} {source_by}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_peer_is_reached_through_any_node() {
    let nodes = TestNode::cluster(3, P2P).await;
    all_know(&nodes).await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&nodes[0])).await.unwrap();
    for node in &nodes {
        until("the peer knows that it is reached through all", || target.is_reached_through(relay_id(node))).await;
    }
    source.dial_through(&relay(&nodes[1]), target.id).await.unwrap();
    assert!(source.echoed(target.id, 100 << 20).await);
    counter_is(|| count(&nodes[1].node().metrics.p2p.circuits_opened, "node"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_node_dies_is_reached_again_once_it_has_a_reservation_elsewhere() {
    let mut nodes = TestNode::cluster(3, P2P).await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&nodes[0])).await.unwrap();
    source.dial_through(&relay(&nodes[1]), target.id).await.unwrap();
    nodes.remove(0).kill();
    target.reserve(&relay(&nodes[1])).await.unwrap();
    source.disconnect(target.id);
    until_async("the peer is reached again", async || source.dial_through(&relay(&nodes[0]), target.id).await.is_ok())
        .await;
    assert!(source.echoed(target.id, 1 << 20).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_reservation_cannot_be_reached() {
    let nodes = TestNode::cluster(2, P2P).await;
    let source = TestPeer::start();
    let error = source.dial_through(&relay(&nodes[0]), PeerId::random()).await.unwrap_err();
    assert!(error.contains("NoReservation"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reservation_ends_with_its_connection_on_all_nodes() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&nodes[0])).await.unwrap();
    let id = target.id;
    drop(target);
    let reservations = &nodes[0].node().metrics.p2p.reservations;
    until("the reservation has ended", || reservations.get() == 0).await;
    let error = source.dial_through(&relay(&nodes[1]), id).await.unwrap_err();
    assert!(error.contains("NoReservation"), "{error}");
}

/// Reserves at a busy node. If a time-out ends an attempt, the peer tries again, as users' clients do. A refusal fails
/// the test.
async fn reserve_patiently(peer: &TestPeer, node: &TestNode) {
    let metrics = &node.node().metrics.p2p;
    while let Err(error) = peer.reserve(&relay(node)).await {
        // `Ok(())` means that there was no connection in time, or that it has ended. The relay ends a stream whose
        // request is late.
        let is_timeout = error == "Ok(())" || error.contains("TimedOut") || error.contains("UnexpectedEof");
        // A refused connection or stream looks the same to the peer.
        let connections = ["address_rate", "connections", "address_connections", "peer"];
        let refused = connections.map(|reason| count(&metrics.connections_refused, reason)).iter().sum::<u64>()
            + count(&metrics.streams_refused, "busy");
        assert!(is_timeout && refused == 0, "{error}; connections and streams refused: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_hundred_peers_reserve_at_once() {
    let node = TestNode::start(P2P).await;
    let peers: Vec<_> = (0..300).map(|_| TestPeer::start()).collect();
    let reserving = join_all(peers.iter().map(|peer| reserve_patiently(peer, &node)));
    within(LONG_TIMEOUT, "all peers have reservations", reserving).await;
    assert_eq!(node.node().metrics.p2p.reservations.get(), 300);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_unread_circuit_delays_no_other() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&nodes[0])).await.unwrap();
    source.dial_through(&relay(&nodes[1]), target.id).await.unwrap();
    // These circuits fill up in both directions, because nothing that comes back is read. Together they have more data
    // in flight than a connection between two nodes accepts by default.
    let stalled = stalled(24, &relay(&nodes[1]), target.id).await;
    assert!(source.echoed(target.id, 8 << 20).await);
    assert!(stalled.iter().all(|(filling, _)| !filling.is_finished()));
    stalled.iter().for_each(|(filling, _)| filling.abort());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_node_disconnects_idle_peers_and_keeps_circuits_until_they_end() {
    let mut nodes = TestNode::cluster(2, P2P).await;
    let (target, idle, source) = (TestPeer::start(), TestPeer::start(), TestPeer::start());
    let (leaves, stays) = (relay(&nodes[0]), relay(&nodes[1]));
    target.reserve(&leaves).await.unwrap();
    idle.reserve(&leaves).await.unwrap();
    source.dial_through(&stays, target.id).await.unwrap();
    let stream = source.stream(target.id).await;
    let node = nodes.remove(0);
    let metrics = node.node().metrics.clone();
    let draining = tokio::spawn(node.drain());
    until("the peer without a circuit is disconnected", || metrics.p2p.reservations.get() == 1).await;
    idle.reserve(&stays).await.unwrap();
    let error = TestPeer::start().reserve(&leaves).await.unwrap_err();
    assert!(error.contains("Refused") || error.contains("refused"), "{error}");
    assert!(echoes(stream, 1 << 20).await, "the circuit goes on");
    assert!(!draining.is_finished());
    source.disconnect(target.id);
    draining.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_is_reached_at_the_node_of_its_older_reservation_while_that_of_the_newer_one_drains() {
    let nodes = TestNode::cluster(3, P2P).await;
    let [target, first, second] = [(); 3].map(|()| TestPeer::start());
    let [older, newer, asked] = [0, 1, 2].map(|node| relay(&nodes[node]));
    target.reserve(&older).await.unwrap();
    target.reserve(&newer).await.unwrap();
    // A node that drains keeps peers with a circuit, and refuses new ones.
    first.dial_through(&newer, target.id).await.unwrap();
    let _stream = first.stream(target.id).await;
    nodes[1].node().p2p.as_ref().unwrap().drain();
    second.dial_through(&asked, target.id).await.unwrap();
    assert!(second.echoed(target.id, 1 << 20).await);
    assert_eq!(nodes[1].node().metrics.p2p.reservations.get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_has_given_up_a_reservation_and_stays_connected_is_reached_at_the_node_of_another() {
    const HOP: StreamProtocol = StreamProtocol::new("/libp2p/circuit/relay/0.2.0/hop");
    const RESERVE: &[u8] = &[0x02, 0x08, 0x00];

    let nodes = TestNode::cluster(2, P2P).await;
    let (target, source, given_up) = (TestPeer::start(), TestPeer::start(), relay(&nodes[0]));
    target.dial(&given_up, relay_id(&nodes[0])).await.unwrap();
    // The stock client of the peer does not know of this reservation, so it refuses circuits there.
    target.request(relay_id(&nodes[0]), HOP, RESERVE).await;
    assert_eq!(nodes[0].node().metrics.p2p.reservations.get(), 1);
    target.reserve(&relay(&nodes[1])).await.unwrap();
    source.dial_through(&given_up, target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
}
