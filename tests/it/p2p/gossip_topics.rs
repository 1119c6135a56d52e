//! Topics that match a pattern, floodsub peers, and the warnings about dropped gossip.

use futures::StreamExt;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, Stream, StreamProtocol};
use libp2p_stream::IncomingStreams;

use super::gossip::{p2p, raw_subscriber, rpc_stream, send_rpc, subscriber, subscriptions};
use crate::support::cluster::{SECRET, live_nodes_are};
use crate::support::gossiper::{As, Gossiper, MESHSUB, PubsubMessage, publishing, subscribing, unsubscribing};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{next_message, relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::process::OWN_SEED;
use crate::support::{Process, TestNode, in_time};

const FLOODSUB: StreamProtocol = StreamProtocol::new("/floodsub/1.0.0");
const TOPICS: &str = "RELAY_P2P_GOSSIP_TOPICS";
const ROOMS: (&str, &str) = (TOPICS, "room/*");
const ROOM: &str = "room/1";
const WARNINGS: (&str, &str) = ("RELAY_LOG_LEVEL", "warn");

async fn accept(incoming: &mut IncomingStreams) -> Stream {
    in_time("the relay opens a stream", incoming.next()).await.unwrap().1
}

/// Subscribes to [`ROOM`] by floodsub. Returns the peer's stream, and those of the relay.
async fn flood(node: &TestNode, peer: &TestPeer) -> (Stream, IncomingStreams) {
    let (before, incoming) = (p2p(node).gossip_subscriptions.get(), peer.incoming(FLOODSUB));
    peer.dial(&relay(node), relay_id(node)).await.unwrap();
    let mut stream = peer.open(relay_id(node), FLOODSUB).await;
    send_rpc(&mut stream, &subscribing(ROOM)).await;
    subscriptions(node, before + 1).await;
    (stream, incoming)
}

#[tokio::test(flavor = "multi_thread")]
async fn stock_peers_at_two_nodes_hear_their_own_topic_under_a_prefix_and_no_other() {
    let nodes = TestNode::cluster(2, &with(&[ROOMS])).await;
    let (mut listener, mut neighbour) = (subscriber(&nodes[1], ROOM).await, subscriber(&nodes[1], "room/2").await);
    let publisher = Gossiper::join(&relay(&nodes[0]), As::Mesh, &[ROOM]).await;
    publisher.publish(ROOM, b"first").await.unwrap();
    assert_eq!(listener.receive().await.2, b"first");

    // Neither this peer nor any other at its node has subscribed to the topic.
    let outsider = TestPeer::start();
    let mut stream = rpc_stream(&nodes[0], &outsider).await;
    send_rpc(&mut stream, &publishing(&[PubsubMessage::by(&outsider.key, 1, "room/2", b"second")])).await;
    assert_eq!(neighbour.receive().await.2, b"second");
    counter_is(|| p2p(&nodes[1]).gossip_sent.get(), 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_relay_follows_a_peer_into_and_out_of_its_topics_and_to_a_new_connection() {
    let node = TestNode::start(&with(&[(TOPICS, "*")])).await;
    let publisher = Gossiper::join(&relay(&node), As::Mesh, &["a", "b", "not told to others"]).await;
    subscriptions(&node, 3).await;
    let (mut stream, peer, mut incoming) = raw_subscriber(&node, "a").await;
    let mut relayed = accept(&mut incoming).await;
    assert_eq!(next_message(&mut relayed).await, subscribing("a"));
    for rpc in [subscribing("b"), unsubscribing("a")] {
        send_rpc(&mut stream, &rpc).await;
        assert_eq!(next_message(&mut relayed).await, rpc);
    }
    publisher.publish("a", b"missed").await.unwrap();
    publisher.publish("b", b"heard").await.unwrap();
    assert!(next_message(&mut relayed).await.windows(5).any(|part| part == b"heard"));

    let newer = peer.start_again();
    let mut incoming = newer.incoming(MESHSUB);
    let _stream = rpc_stream(&node, &newer).await;
    assert_eq!(next_message(&mut accept(&mut incoming).await).await, subscribing("b"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_an_eighth_of_the_subscriptions_that_fit_the_memory_unless_its_peer_is_trusted() {
    let peers = [(); 3].map(|()| TestPeer::start());
    let trusted = peers[2].id.to_string();
    let settings = [
        ROOMS,
        ("RELAY_MEMORY_BYTES", "134217728"),
        ("RELAY_P2P_MAX_CONNECTIONS", "9"),
        ("RELAY_P2P_TRUSTED_PEERS", &trusted),
    ];
    let node = TestNode::start(&with(&settings)).await;
    let rpcs: Vec<_> = (0..1001).flat_map(|number| subscribing(&format!("room/{number}"))).collect();
    for (peer, (held, refused)) in peers.iter().zip([(1000, [1, 0]), (1024, [1, 977]), (2024, [2, 977])]) {
        let mut stream = rpc_stream(&node, peer).await;
        send_rpc(&mut stream, &rpcs).await;
        counter_is(|| ["peer_topics", "address_topics"].map(|why| count(&p2p(&node).gossip_refused, why)), refused)
            .await;
        subscriptions(&node, held).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn floodsub_and_gossipsub_peers_hear_each_other() {
    let nodes = TestNode::cluster(2, &with(&[ROOMS])).await;
    let (mut gossiper, peer) = (subscriber(&nodes[0], ROOM).await, TestPeer::start_as_of_go());
    let (mut stream, mut incoming) = flood(&nodes[1], &peer).await;
    let mut relayed = accept(&mut incoming).await;
    assert_eq!(next_message(&mut relayed).await, subscribing(ROOM));
    send_rpc(&mut stream, &publishing(&[PubsubMessage::by(&peer.key, 1, ROOM, b"flood")])).await;
    assert_eq!(gossiper.receive().await.2, b"flood");
    gossiper.publish(ROOM, b"gossip").await.unwrap();
    assert!(next_message(&mut relayed).await.windows(6).any(|part| part == b"gossip"));

    // The floodsub of js-libp2p shortens one sequence number in 256.
    let other = TestPeer::start_as_of_go();
    let (mut stream, _incoming) = flood(&nodes[0], &other).await;
    let short = PubsubMessage { seqno: Some(vec![1; 7]), ..PubsubMessage::by(&other.key, 1, ROOM, b"short") };
    let rpc = publishing(&[short.signed(&other.key)]);
    send_rpc(&mut stream, &rpc).await;
    assert_eq!(next_message(&mut relayed).await, rpc);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_floodsub_of_rust_libp2p_gets_a_stream_for_each_message_that_it_can_read() {
    let node = TestNode::start(&with(&[(TOPICS, ROOM)])).await;
    let (peer, publisher) = (TestPeer::start(), TestPeer::start());
    let (_stream, mut incoming) = flood(&node, &peer).await;
    assert_eq!(next_message(&mut accept(&mut incoming).await).await, subscribing(ROOM));
    let mut stream = rpc_stream(&node, &publisher).await;
    let message = |number, bytes| publishing(&[PubsubMessage::by(&publisher.key, number, ROOM, &vec![1; bytes])]);
    send_rpc(&mut stream, &message(0, 2048)).await;
    for number in 1..9 {
        send_rpc(&mut stream, &message(number, 1900)).await;
        assert_eq!(next_message(&mut accept(&mut incoming).await).await, message(number, 1900));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_that_is_dropped_for_a_reason_of_configuration_causes_one_warning_with_advice() {
    let mut node = Process::start_with_log(&with(&[ROOMS, WARNINGS])).await;
    let address: Multiaddr = loop {
        if let Some(address) = node.line().await.unwrap().strip_prefix("relay address: ") {
            break address.parse().unwrap();
        }
    };
    let Some(Protocol::P2p(id)) = address.iter().last() else { panic!("{address}") };
    let (_listener, peer) = (Gossiper::join(&address, As::Mesh, &[ROOM]).await, TestPeer::start());
    peer.dial(&address, id).await.unwrap();
    let mut stream = peer.open(id, MESHSUB).await;
    let message = |topic, bytes| PubsubMessage::by(&peer.key, 1, topic, &vec![0; bytes]);
    for (rpc, advice) in [
        (publishing(&[PubsubMessage { from: None, seqno: None, signature: None, ..message(ROOM, 1) }]), "StrictSign"),
        (publishing(&[message("hall", 1)]), "a prefix followed by *"),
        (publishing(&[PubsubMessage { topic: None, ..message(ROOM, 1) }]), "on one topic"),
        (subscribing(&ROOM.repeat(50)), "255 bytes"),
        (publishing(&[PubsubMessage { data: Some(vec![0; 1_100_000]), ..message(ROOM, 1) }]), "1 MiB"),
        (publishing(&[message(ROOM, 70_000)]), "64 KiB"),
        ((0..1001).flat_map(|number| subscribing(&format!("room/{number}"))).collect(), "too many topics"),
    ] {
        send_rpc(&mut stream, &rpc.repeat(2)).await;
        let line = node.logged("p2p::gossip").await;
        assert!(line.contains(advice), "{advice}: {line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_warns_of_a_topic_that_only_other_nodes_forward() {
    let mut without = Process::start_with_log(&with(&[WARNINGS, ("RELAY_CLUSTER_ID", "other-topics"), OWN_SEED])).await;
    let node = TestNode::named("rooms", "other-topics", &without.gossip.to_string(), &with(&[ROOMS, SECRET])).await;
    live_nodes_are(vec![without.public, node.public], 2).await;
    node.links_are(1).await;
    let publisher = subscriber(&node, ROOM).await;
    publisher.publish(ROOM, b"lost").await.unwrap();
    assert!(without.logged("RELAY_P2P_GOSSIP_TOPICS on all nodes").await.contains(ROOM));
}
