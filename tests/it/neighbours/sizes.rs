//! All services keep within the memory of a small node. `make crowd` shows the same at full size.

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::net::TcpStream;

use crate::support::cluster::live_nodes_are;
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{relay, with};
use crate::support::peer::TestPeer;
use crate::support::process::OWN_SEED;
use crate::support::process::Process;
use crate::support::turn::TurnPorts;
use crate::support::{TestNode, http};

const SMALL: (&str, &str) = ("RELAY_MEMORY_BYTES", "64MiB");

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_memory_is_full_admits_only_the_assured_connections_of_each_service() {
    waystation_platform::raise_open_files_limit().unwrap();
    let (ports, _ballast) = (TurnPorts::new(), std::hint::black_box(vec![1_u8; 64 << 20]));
    let patient = [SMALL, ("RELAY_ADDRESS_MAX_CONNECTIONS", "2000"), ("RELAY_HANDSHAKE_TIMEOUT_SECS", "300")];
    let node = TestNode::start(&ports.with(&with(&patient))).await;
    let Some(Protocol::Tcp(p2p)) = relay(&node).iter().nth(1) else { panic!("no port") };
    let mut open = Vec::new();
    for (port, connections) in [(node.public.port(), 1600), (p2p, 64 + 1), (ports.clients.port(), 128)] {
        for _ in 0..connections {
            open.push(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        }
    }
    let metrics = &node.node().metrics;
    let refused = || (count(&metrics.p2p.connections_refused, "memory"), count(&metrics.turn.refused, "connections"));
    counter_is(refused, (1, 1)).await;
    assert_eq!(http(node.public, "GET", "/stats").send().await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_circuits_are_limited_over_every_transport_and_between_nodes() {
    let start = async |listen: &str, more: &[(&str, &str)]| {
        let mut node = Process::start(&with(&[&[("RELAY_P2P_LISTEN", listen)], more].concat())).await;
        let line = node.line().await.unwrap();
        (node, line.strip_prefix("relay address: ").unwrap().parse::<Multiaddr>().unwrap())
    };
    let (small, quic) = start("/ip4/127.0.0.1/udp/0/quic-v1", &[SMALL, OWN_SEED]).await;
    let (large, websocket) =
        start("/ip4/127.0.0.1/tcp/0/ws", &[("RELAY_CLUSTER_SEEDS", &small.gossip.to_string())]).await;
    live_nodes_are([small.public, large.public], 2).await;
    let (target, sources) = (TestPeer::start(), [(); 32].map(|()| TestPeer::start()));
    target.reserve(&quic).await.unwrap();
    // Peers close a circuit that has no stream for ten seconds.
    let mut streams = Vec::new();
    for (source, relay) in sources.iter().zip([&quic, &websocket].into_iter().cycle()) {
        source.dial_through(relay, target.id).await.unwrap();
        streams.push(source.stream(target.id).await);
    }
    for relay in [&quic, &websocket] {
        let error = TestPeer::start().dial_through(relay, target.id).await.unwrap_err();
        assert!(error.contains("ResourceLimitExceeded"), "{error}");
    }
    // This is more than the windows of so small a node hold.
    assert!(sources[0].echoed(target.id, 1 << 20).await && sources[1].echoed(target.id, 1 << 20).await);
}

#[tokio::test]
async fn the_operator_may_ask_for_more_workers_than_the_memory_suggests() {
    let status = Process::start(&[SMALL, ("TOKIO_WORKER_THREADS", "100")]).await.kernel_status();
    let threads = status.lines().find_map(|line| line.strip_prefix("Threads:")).unwrap();
    assert!(threads.trim().parse::<usize>().unwrap() > 100, "{threads}");
}
