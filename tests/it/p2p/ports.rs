//! The ports for libp2p peers: how they are opened, shared and announced.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use socket2::{Domain, Socket, Type};
use waystation::config::Config;
use waystation::node::Node;

use crate::support::p2p::{relay, relay_by, relay_id};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, free_port, get};

async fn listening_on(addresses: &str) -> TestNode {
    TestNode::start(&[("RELAY_P2P_ENABLED", "true"), ("RELAY_P2P_LISTEN", addresses)]).await
}

/// Returns why a node with this setting does not start.
async fn failure(setting: &str, value: &str) -> String {
    let ports = ["RELAY_LISTEN_ADDR", "RELAY_GRPC_ADDR", "RELAY_GOSSIP_ADDR", "RELAY_ADMIN_ADDR"];
    let others = [("RELAY_STORAGE_BACKEND", "memory"), ("RELAY_TURN_ENABLED", "false"), (setting, value)];
    let config = Config::from_pairs(ports.map(|port| (port, "127.0.0.1:0")).into_iter().chain(others)).unwrap();
    Node::start(&config).await.err().expect("the node has started").to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_every_peer_over_tcp_and_over_websocket() {
    // With two listeners, the kernel would choose by chance in the first case, and the narrower one in the second.
    for hosts in [["127.0.0.1", "127.0.0.1"], ["0.0.0.0", "127.0.0.1"]] {
        let port = free_port();
        let node = listening_on(&format!("/ip4/{}/tcp/{port},/ip4/{}/tcp/{port}/ws", hosts[0], hosts[1])).await;
        let tcp: Multiaddr = format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap();
        for address in [tcp.clone(), tcp.with(Protocol::Ws("/".into()))] {
            assert!(node.node().p2p.as_ref().unwrap().listening.contains(&address), "{address}");
            for _ in 0..4 {
                TestPeer::start().dial(&address, relay_id(&node)).await.unwrap();
            }
        }
        assert_eq!(get(([127, 0, 0, 1], port).into(), "/").await.status, 400, "no handshake");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_addresses_are_known_when_the_node_has_started() {
    let node = listening_on("/ip4/0.0.0.0/tcp/0,/ip4/0.0.0.0/udp/0/quic-v1").await;
    let interfaces = nix::ifaddrs::getifaddrs().unwrap().filter_map(|one| Some(one.address?.as_sockaddr_in()?.ip()));
    let listening = &node.node().p2p.as_ref().unwrap().listening;
    for ip in interfaces {
        let at_ip = listening.iter().filter(|address| address.iter().next() == Some(Protocol::Ip4(ip)));
        assert_eq!(at_ip.count(), 2, "{ip} in {listening:?}");
    }
    let quic = relay_by(&node, |part| matches!(part, Protocol::QuicV1));
    assert_eq!(relay(&node).iter().next(), quic.iter().next(), "both are announced for the first interface");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_was_set_up_and_cannot_listen_stops_the_start_with_the_cause() {
    // Another libp2p process would let the node share its port.
    let shared = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    shared.set_reuse_port(true).unwrap();
    shared.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    shared.listen(1).unwrap();
    let (shared, udp) = (TcpListener::from(shared), UdpSocket::bind("127.0.0.1:0").unwrap());
    let [tcp, udp] = [shared.local_addr(), udp.local_addr()].map(|address| address.unwrap().port());
    for (setting, value, cause) in [
        ("RELAY_P2P_PORT", tcp.to_string(), "in use"),
        ("RELAY_P2P_LISTEN", format!("/ip4/127.0.0.1/tcp/{tcp}/ws"), "in use"),
        ("RELAY_P2P_LISTEN", format!("/ip4/127.0.0.1/udp/{udp}/quic-v1"), "choose another port"),
    ] {
        let failure = failure(setting, &value).await;
        assert!(failure.contains(setting) && failure.contains(cause), "{value}: {failure}");
    }
}

#[test]
fn addresses_on_which_no_machine_could_listen_fail_the_check_of_the_configuration() {
    for (setting, value, cause) in [
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/tcp/4001/wss", "RELAY_TLS_DOMAINS"),
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/tcp/4001/tls/ws", "RELAY_TLS_DOMAINS"),
        ("RELAY_P2P_LISTEN", "/dns4/localhost/tcp/4001", "no transport"),
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0", "no transport"),
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/udp/4001/quic", "no transport"),
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/tcp/4001,/ip4/0.0.0.0/udp/4001/quic-v1/webtransport", "no transport"),
        ("RELAY_P2P_LISTEN", "/ip6/::/udp/4001/webrtc-direct", "no transport"),
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/udp/4001/quic-v1,/ip4/127.0.0.1/udp/4001/quic-v1", "same address"),
        ("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/tcp/8080/ws", "RELAY_LISTEN_ADDR"),
        ("RELAY_P2P_PORT", "7401", "RELAY_GOSSIP_ADDR"),
    ] {
        let error = Config::from_pairs([(setting, value)]).unwrap_err().to_string();
        assert!(error.contains(setting) && error.contains(cause), "{value}: {error}");
        Config::from_pairs([(setting, value), ("RELAY_SERVICES", "vault")]).expect("nothing listens there");
    }
}
