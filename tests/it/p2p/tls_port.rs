//! Peers that connect to the TLS port for clients, by secure WebSocket.

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{relay_by, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{TestNode, until};

/// Starts nodes with a TLS port, and returns them with the files of their certificate.
async fn cluster(count: usize, authority: &Authority, more: &[(&str, &str)]) -> (Vec<TestNode>, TlsFiles) {
    let files = TlsFiles::with(&authority.certify("127.0.0.1"), &authority.pem());
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| files.path(name));
    let tls = [
        ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0"),
        ("RELAY_TLS_PUBLIC_ADDR", "127.0.0.1"),
        ("RELAY_TLS_CERT", &certificate),
        ("RELAY_TLS_KEY", &key),
    ];
    (TestNode::cluster(count, &with(&[&tls, more].concat())).await, files)
}

fn tls_port(node: &TestNode) -> Multiaddr {
    relay_by(node, |part| *part == Protocol::Tls)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_reserves_at_the_tls_port_of_one_node_and_is_dialled_through_that_of_another() {
    let authority = Authority::new();
    let (nodes, _files) = cluster(2, &authority, &[]).await;
    let (first, second) = (tls_port(&nodes[0]), tls_port(&nodes[1]));
    let addresses = &nodes[0].node().p2p.as_ref().unwrap().addresses;
    until("the first node knows the port of the second", || addresses.of_cluster().contains(&second)).await;
    let [target, source] = [(); 2].map(|()| TestPeer::trusting(&authority));
    target.reserve(&first).await.unwrap();
    let is_announced = || target.reached_at().iter().any(|address| address.starts_with(&second.to_string()));
    until("the target announces the TLS port of the other node", is_announced).await;
    source.dial_through(&second, target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_for_libp2p_peers_apply_at_the_tls_port() {
    let authority = Authority::new();
    let (nodes, _files) = cluster(1, &authority, &[("RELAY_P2P_ADDRESS_MAX_CONNECTIONS", "1")]).await;
    let (node, [first, second]) = (&nodes[0], [(); 2].map(|()| TestPeer::trusting(&authority)));
    first.dial(&tls_port(node), relay_id(node)).await.unwrap();
    second.dial(&tls_port(node), relay_id(node)).await.unwrap_err();
    counter_is(|| count(&node.node().metrics.p2p.connections_refused, "address_connections"), 1).await;
}
