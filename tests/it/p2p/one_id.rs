//! Nodes that share a peer id, behind a round-robin load balancer.

use std::net::SocketAddr;

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use waystation::p2p::Host;

use crate::support::dusk::{Request, Response};
use crate::support::gossiper::{As, Gossiper, SYNC};
use crate::support::p2p::{all_have_their_shares, relay, relay_id};
use crate::support::peer::{TestPeer, echoes};
use crate::support::{TcpProxy, TestNode, until, until_async};

const KEY: (&str, &str) = ("RELAY_P2P_KEY", "0707070707070707070707070707070707070707070707070707070707070707");

struct Balanced {
    nodes: Vec<TestNode>,
    balancer: TcpProxy,
    /// The balancer's address, with the peer id.
    address: Multiaddr,
    id: PeerId,
}

impl Balanced {
    async fn start(count: usize) -> Self {
        let balancer = TcpProxy::start(&[]).await;
        let external = format!("/ip4/127.0.0.1/tcp/{}", balancer.address.port());
        let settings = [
            KEY,
            ("RELAY_P2P_ENABLED", "true"),
            ("RELAY_P2P_LISTEN", "/ip4/127.0.0.1/tcp/0"),
            ("RELAY_P2P_EXTERNAL_ADDRS", &external),
            ("RELAY_TURN_PUBLIC_HOST", "turn.example"),
            ("RELAY_TURN_SECRET", "the secret of the TURN server"),
            ("RELAY_TURN_P2P_CREDENTIALS", "true"),
        ];
        let nodes = TestNode::cluster(count, &settings).await;
        until("the nodes know that they share an id", || nodes.iter().all(|node| host(node).addresses.is_id_shared()))
            .await;
        balancer.forward_to(&nodes.iter().map(port).collect::<Vec<_>>());
        Self { address: relay(&nodes[0]), id: relay_id(&nodes[0]), nodes, balancer }
    }

    /// Starts a peer with a reservation on the node that the balancer picks next.
    async fn reserved(&self) -> TestPeer {
        let peer = TestPeer::start();
        peer.reserve(&self.address).await.unwrap();
        peer
    }

    /// Sends new connections to this node only.
    fn send_to(&self, node: usize) {
        self.balancer.forward_to(&[port(&self.nodes[node])]);
    }
}

fn host(node: &TestNode) -> &Host {
    node.node().p2p.as_ref().unwrap()
}

fn port(node: &TestNode) -> SocketAddr {
    let Some(Protocol::Tcp(port)) = host(node).listening[0].iter().last() else { panic!("no TCP port") };
    ([127, 0, 0, 1], port).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn circuits_rendezvous_and_the_directory_work_across_nodes_with_one_id() {
    let cluster = Balanced::start(3).await;
    let Balanced { nodes, address, id, .. } = &cluster;
    all_have_their_shares(nodes).await;
    let peers = [cluster.reserved().await, cluster.reserved().await, cluster.reserved().await];
    for node in nodes {
        assert_eq!(node.node().metrics.p2p.reservations.get(), 1);
        assert_eq!(host(node).addresses.of_cluster(), std::slice::from_ref(address));
    }
    for peer in &peers {
        peer.register(*id, "x", None).await.unwrap();
        let relay_addr = format!("{address}/p2p-circuit/p2p/{}", peer.id);
        let profile = Request::Register { display_name: "ada", relay_addr: &relay_addr };
        assert_eq!(peer.directory(*id, &profile).await, Response::Ok);
        assert!(peer.turn_credentials(*id, "").await.unwrap().username.contains(&peer.id.to_base58()));
    }
    for peer in &peers {
        let discovered = async || peer.discover(*id, Some("x"), None, None).await.unwrap().0.len() == 3;
        until_async("all are discovered", discovered).await;
        until_async("all have a profile", async || peer.names(*id, "ada").await.len() == 3).await;
    }
    let source = TestPeer::start();
    source.dial(address, *id).await.unwrap();
    for found in source.search(*id, "ada").await {
        let target = found.peer_id.parse().unwrap();
        source.dial(&found.relay_addr.parse().unwrap(), target).await.unwrap();
        assert!(source.echoed(target, 1000).await);
    }

    // A peer that reconnects cannot tell the nodes apart, so one node must accept the rendezvous cookie of another.
    let (first, cookie) = peers[0].discover(*id, Some("x"), None, Some(2)).await.unwrap();
    let (rest, _) = peers[1].discover(*id, Some("x"), cookie, None).await.unwrap();
    assert!(peers.iter().all(|peer| first.contains(&peer.id) || rest.contains(&peer.id)), "{first:?} {rest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_reaches_the_subscribers_of_all_nodes_with_one_id() {
    let Balanced { nodes, address, balancer: _balancer, .. } = Balanced::start(3).await;
    let mut peers = Vec::new();
    for _ in &nodes {
        peers.push(Gossiper::join(&address, As::Explicit, &[SYNC]).await);
    }
    let is_subscribed = |node: &TestNode| node.node().metrics.p2p.gossip_subscriptions.get() == 1;
    until("each node has a subscriber", || nodes.iter().all(is_subscribed)).await;
    for from in 0..peers.len() {
        let (source, data) = (peers[from].id, format!("from {from}").into_bytes());
        peers[from].publish(SYNC, &data).await.unwrap();
        for peer in peers.iter_mut().filter(|peer| peer.id != source) {
            assert_eq!(peer.receive().await, (SYNC.to_owned(), source, data.clone()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_node_refuses_nobody_and_disconnects_all_peers_without_a_circuit() {
    let cluster = Balanced::start(2).await;
    let (address, metrics) = (&cluster.address, &cluster.nodes[0].node().metrics.p2p);
    cluster.send_to(1);
    let elsewhere = cluster.reserved().await;
    cluster.send_to(0);
    let (busy, source, idle) = (cluster.reserved().await, TestPeer::start(), TestPeer::start());
    idle.dial(address, cluster.id).await.unwrap();
    source.dial_through(address, busy.id).await.unwrap();
    let stream = source.stream(busy.id).await;
    host(&cluster.nodes[0]).drain();

    // The balancer has not noticed the drain yet.
    let _late = cluster.reserved().await;
    until("only the peers with a circuit stay", || metrics.connections.get() == 2).await;

    // `source` and `busy` cannot move to the other node, because they are already connected to the shared peer id.
    cluster.send_to(1);
    source.dial_through(address, elsewhere.id).await.unwrap();
    idle.dial_through(address, busy.id).await.unwrap();
    assert!(source.echoed(elsewhere.id, 1000).await && idle.echoed(busy.id, 1000).await);
    assert!(echoes(stream, 1000).await, "the first circuit goes on");
}
