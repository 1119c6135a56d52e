//! Nodes that serve libp2p peers: their settings, and the addresses at which peers reach them.

use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use tokio::task::JoinHandle;
use waystation::cluster::index::Topic;

use super::peer::TestPeer;
use super::{TestNode, in_time, until};

/// Serves peers over all transports, on free ports, and gives them TURN credentials although tests set a secret.
pub const P2P: &[(&str, &str)] = &[
    ("RELAY_P2P_ENABLED", "true"),
    ("RELAY_TURN_P2P_CREDENTIALS", "true"),
    ("RELAY_P2P_LISTEN", "/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/udp/0/quic-v1,/ip4/127.0.0.1/tcp/0/ws"),
];

/// [`P2P`] and these settings.
pub fn with<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    [P2P, more].concat()
}

/// Address of the node over TCP.
pub fn relay(node: &TestNode) -> Multiaddr {
    let is_tcp = |address: &Multiaddr| {
        let has = |wanted: fn(&Protocol<'_>) -> bool| address.iter().any(|part| wanted(&part));
        has(|part| matches!(part, Protocol::Tcp(_))) && !has(|part| matches!(part, Protocol::Ws(_)))
    };
    addresses(node).into_iter().find(is_tcp).unwrap()
}

/// Address of the node by the transport with such a protocol.
pub fn relay_by(node: &TestNode, has: impl Fn(&Protocol<'_>) -> bool) -> Multiaddr {
    addresses(node).into_iter().find(|address| address.iter().any(|part| has(&part))).unwrap()
}

fn addresses(node: &TestNode) -> Vec<Multiaddr> {
    node.node().p2p.as_ref().unwrap().addresses.own()
}

/// Peer id of the node.
pub fn relay_id(node: &TestNode) -> PeerId {
    node.node().p2p.as_ref().unwrap().peer
}

/// Waits until every node knows at which addresses peers reach the others.
pub async fn all_know(nodes: &[TestNode]) {
    for node in nodes {
        let p2p = node.node().p2p.clone().unwrap();
        let all = 3 + 2 * (nodes.len() - 1);
        until("the nodes know one another's addresses", || p2p.addresses.of_cluster().len() == all).await;
    }
}

/// Waits until every node knows that all serve rendezvous, and has fetched the registrations that it owns.
pub async fn all_have_their_shares(nodes: &[TestNode]) {
    for cluster in nodes.iter().map(|node| &node.node().cluster) {
        let serving = || cluster.nodes().members.values().filter(|m| m.info.extras.contains_key("rendezvous")).count();
        until("all nodes serve rendezvous", || serving() == nodes.len()).await;
        until("the node has its share", || cluster.index.is_settled(Topic::Registrations, &cluster.me)).await;
    }
}

/// Starts a peer that is connected to the node.
pub async fn connected(node: &TestNode) -> TestPeer {
    let peer = TestPeer::start();
    peer.dial(&relay(node), relay_id(node)).await.unwrap();
    peer
}

/// Starts a peer with a reservation at the node.
pub async fn reserved(node: &TestNode) -> TestPeer {
    let peer = TestPeer::start();
    peer.reserve(&relay(node)).await.unwrap();
    peer
}

/// Starts peers that have circuits through `relay` to `target`, write until nothing more fits, and read nothing.
pub async fn stalled(count: usize, relay: &Multiaddr, target: PeerId) -> Vec<(JoinHandle<()>, TestPeer)> {
    let mut stalled = Vec::new();
    for _ in 0..count {
        let peer = TestPeer::start();
        peer.dial_through(relay, target).await.unwrap();
        let stream = peer.stream(target).await;
        stalled.push((tokio::spawn(fill(stream)), peer));
    }
    stalled
}

/// Writes to a stream until that fails.
pub async fn fill(mut stream: libp2p::Stream) {
    let block = vec![1; 64 << 10];
    while stream.write_all(&block).await.is_ok() {}
}

/// Reads the next message of a stream. Returns it with its length prefix.
pub async fn next_message(stream: &mut libp2p::Stream) -> Vec<u8> {
    let reading = async {
        let mut message = Vec::new();
        while message.last().is_none_or(|byte| *byte >= 0x80) {
            let mut byte = [0];
            stream.read_exact(&mut byte).await.unwrap();
            message.extend(byte);
        }
        let prefix = message.len();
        message.resize(prefix + prost::decode_length_delimiter(&message[..]).unwrap(), 0);
        stream.read_exact(&mut message[prefix..]).await.unwrap();
        message
    };
    in_time("a message", reading).await
}
