//! The ports for libp2p peers, behind proxies.

use std::net::{IpAddr, SocketAddr};

use futures::StreamExt;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use waystation::runtime::session_info::PageQuery;

use crate::support::federation::{federated_clusters, two_clusters};
use crate::support::gossiper::{MESHSUB, SYNC, subscribing};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, relay, relay_by, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::{Process, TcpProxy, TestNode, in_time, until};

/// The PROXY protocol, versions 1 and 2, for a client at 198.51.100.7.
const HEADERS: [&[u8]; 2] = [
    b"PROXY TCP4 198.51.100.7 10.0.0.1 4711 4001\r\n",
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc6\x33\x64\x07\x0a\0\0\x01\x12\x67\x0f\xa1",
];

/// Loopback is a trusted proxy, and names each libp2p peer.
const PROXIED: [(&str, &str); 2] = [("RELAY_TRUSTED_PROXIES", "127.0.0.0/8"), ("RELAY_PROXY_PROTOCOL", "p2p")];

/// The TCP port in an address.
fn socket(address: &Multiaddr) -> SocketAddr {
    let mut parts = address.iter();
    match (parts.next(), parts.next()) {
        (Some(Protocol::Ip4(ip)), Some(Protocol::Tcp(port))) => (ip, port).into(),
        _ => panic!("{address}"),
    }
}

/// The same address with another TCP port.
fn at_port(address: &Multiaddr, port: u16) -> Multiaddr {
    address.iter().map(|part| if matches!(part, Protocol::Tcp(_)) { Protocol::Tcp(port) } else { part }).collect()
}

/// Starts a load balancer that begins each connection to `address` with `header`. Returns its own address.
async fn balancer(address: &Multiaddr, header: &'static [u8]) -> Multiaddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (at, node) = (listener.local_addr().unwrap(), socket(address));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut stream = TcpStream::connect(node).await.unwrap();
                // In two parts, as a network may bring it.
                for part in [&header[..9], &header[9..]] {
                    stream.write_all(part).await.unwrap();
                    tokio::task::yield_now().await;
                }
                copy_bidirectional(&mut client, &mut stream).await.unwrap_or_default();
            });
        }
    });
    at_port(address, at.port())
}

/// Client address of a peer, as the node sees it.
fn seen(node: &TestNode, peer: PeerId) -> Option<IpAddr> {
    let sessions = node.node().p2p.as_ref().unwrap().sessions(PageQuery { part: 0, after: 0, limit: 100 });
    sessions.into_iter().find(|session| session.name == peer.to_base58())?.address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trusted_proxy_names_the_client_on_every_port_for_tcp() {
    let node = TestNode::start(&with(&PROXIED)).await;
    let websocket = relay_by(&node, |part| matches!(part, Protocol::Ws(_)));
    for address in [relay(&node), websocket] {
        for header in HEADERS {
            let (peer, balancer) = (TestPeer::start(), balancer(&address, header).await);
            peer.dial(&balancer, relay_id(&node)).await.unwrap();
            until("the peer is connected", || seen(&node, peer.id).is_some()).await;
            assert_eq!(seen(&node, peer.id), Some([198, 51, 100, 7].into()), "{address}");
        }
        TestPeer::start().dial(&address, relay_id(&node)).await.expect_err("the header is required");
    }
    counter_is(|| count(&node.node().metrics.p2p.connections_refused, "proxy_policy"), 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_is_not_believed_unless_the_setting_lists_libp2p() {
    let node = TestNode::start(&with(&PROXIED[..1])).await;
    for address in [relay(&node), balancer(&relay(&node), HEADERS[0]).await] {
        let peer = TestPeer::start();
        peer.dial(&address, relay_id(&node)).await.unwrap();
        until("the peer is connected", || seen(&node, peer.id).is_some()).await;
        assert_eq!(seen(&node, peer.id), Some([127, 0, 0, 1].into()), "{address}");
    }
    let unlisted = TestNode::start(&with(&[PROXIED[0], ("RELAY_PROXY_PROTOCOL", "turn")])).await;
    TestPeer::start().dial(&balancer(&relay(&unlisted), HEADERS[0]).await, relay_id(&unlisted)).await.unwrap_err();
    counter_is(|| count(&unlisted.node().metrics.p2p.connections_refused, "proxy_policy"), 1).await;
    TestPeer::start().dial(&relay(&unlisted), relay_id(&unlisted)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_setting_when_a_header_is_not_believed() {
    let mut node = Process::start_with_log(&with(&[PROXIED[0], ("RELAY_LOG_LEVEL", "warn")])).await;
    let address = node.line().await.unwrap().strip_prefix("relay address: ").unwrap().parse().unwrap();
    let mut stream = TcpStream::connect(socket(&address)).await.unwrap();
    stream.write_all(HEADERS[1]).await.unwrap();
    while !node.log_line().await.expect("no such line").contains("list p2p in RELAY_PROXY_PROTOCOL") {}
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_behind_a_trusted_proxy_have_their_own_limits() {
    let settings = [PROXIED[0], PROXIED[1], ("RELAY_P2P_ADDRESS_MAX_CONNECTIONS", "1")];
    let node = TestNode::start(&with(&settings)).await;
    let [first, second, third] = [(); 3].map(|()| TestPeer::start());
    let other = balancer(&relay(&node), b"PROXY TCP4 198.51.100.8 10.0.0.1 4711 4001\r\n").await;
    let balancer = balancer(&relay(&node), HEADERS[0]).await;
    first.dial(&balancer, relay_id(&node)).await.unwrap();
    second.dial(&other, relay_id(&node)).await.unwrap();
    third.dial(&balancer, relay_id(&node)).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_headers_of_untrusted_clients_are_refused() {
    let node = TestNode::start(&with(&[])).await;
    let (peer, balancer) = (TestPeer::start(), balancer(&relay(&node), HEADERS[1]).await);
    peer.dial(&balancer, relay_id(&node)).await.unwrap_err();
    let trusting = TestNode::start(&with(&[("RELAY_TRUSTED_PROXIES", "127.0.0.0/8")])).await;
    let mut stream = TcpStream::connect(socket(&relay(&trusting))).await.unwrap();
    stream.write_all(b"PROXY TCP9 nobody\r\n").await.unwrap();
    assert_eq!(in_time("the connection ends", stream.read(&mut [0; 9])).await.unwrap_or_default(), 0);
    counter_is(|| count(&trusting.node().metrics.p2p.connections_refused, "proxy_protocol"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_connection_is_dead_is_reached_at_the_node_that_it_has_moved_to() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (target, source, left) = (TestPeer::start(), TestPeer::start(), relay(&nodes[0]));
    let proxy = TcpProxy::start(&[socket(&left)]).await;
    target.reserve(&at_port(&left, proxy.address.port())).await.unwrap();
    proxy.silence();
    target.reserve(&relay(&nodes[1])).await.unwrap();
    source.dial_through(&left, target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
    assert_eq!(nodes[0].node().metrics.p2p.reservations.get(), 1, "the node does not know yet that the peer has left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_newest_connection_is_dead_is_reached_by_a_third_node_at_another() {
    let nodes = TestNode::cluster(3, P2P).await;
    let (target, source, newest) = (TestPeer::start(), TestPeer::start(), relay(&nodes[1]));
    let proxy = TcpProxy::start(&[socket(&newest)]).await;
    target.reserve(&relay(&nodes[0])).await.unwrap();
    target.reserve(&at_port(&newest, proxy.address.port())).await.unwrap();
    proxy.silence();
    source.dial_through(&relay(&nodes[2]), target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
    assert_eq!(nodes[1].node().metrics.p2p.reservations.get(), 1, "the node does not know yet that the peer has left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_connection_is_dead_is_reached_in_the_region_that_it_has_moved_to() {
    let (left, joined) = two_clusters(P2P, [&[], &[]]).await;
    let (target, source, address) = (TestPeer::start(), TestPeer::start(), relay(&left));
    let proxy = TcpProxy::start(&[socket(&address)]).await;
    target.reserve(&at_port(&address, proxy.address.port())).await.unwrap();
    proxy.silence();
    target.reserve(&relay(&joined)).await.unwrap();
    source.dial_through(&address, target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
    assert_eq!(left.node().metrics.p2p.reservations.get(), 1, "the node does not know yet that the peer has left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_moves_between_two_regions_while_its_connection_is_dead_is_reached_from_a_third() {
    let regions = federated_clusters(&[1, 1, 1], P2P).await;
    let [first, second, asked] = [0, 1, 2].map(|region| &regions[region][0]);
    // Whichever region answers first, it is the one that the peer has left in one of the two cases.
    for (left, joined) in [(first, second), (second, first)] {
        let (target, source, address) = (TestPeer::start(), TestPeer::start(), relay(left));
        let proxy = TcpProxy::start(&[socket(&address)]).await;
        target.reserve(&at_port(&address, proxy.address.port())).await.unwrap();
        proxy.silence();
        target.reserve(&relay(joined)).await.unwrap();
        source.dial_through(&relay(asked), target.id).await.unwrap();
        assert!(source.echoed(target.id, 1 << 20).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_connection_breaks_during_a_request_is_reached_at_the_node_that_it_has_moved_to() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (target, source, left) = (TestPeer::start(), TestPeer::start(), relay(&nodes[0]));
    let proxy = TcpProxy::start(&[socket(&left)]).await;
    target.reserve(&at_port(&left, proxy.address.port())).await.unwrap();
    proxy.silence();
    target.reserve(&relay(&nodes[1])).await.unwrap();
    let cutting = async {
        let circuits = &nodes[0].node().metrics.p2p.circuits;
        until("the circuit is offered on the old connection", || circuits.get() == 1).await;
        proxy.cut();
    };
    let (dialled, ()) = tokio::join!(source.dial_through(&left, target.id), cutting);
    dialled.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_whose_connection_is_dead_gets_gossip_on_its_next_one() {
    let (node, crashed) = (TestNode::start(P2P).await, TestPeer::start());
    let (address, id) = (relay(&node), relay_id(&node));
    let (proxy, mut streams) = (TcpProxy::start(&[socket(&address)]).await, crashed.incoming(MESHSUB));
    crashed.dial(&at_port(&address, proxy.address.port()), id).await.unwrap();
    crashed.request(id, MESHSUB, &subscribing(SYNC)).await;
    let _stream = in_time("the relay opens a stream", streams.next()).await.unwrap();
    proxy.silence();
    let peer = crashed.start_again();
    let mut streams = peer.incoming(MESHSUB);
    peer.dial(&address, id).await.unwrap();
    peer.request(id, MESHSUB, &subscribing(SYNC)).await;
    in_time("the relay opens a stream on the new connection", streams.next()).await.unwrap();
    assert_eq!(node.node().metrics.p2p.connections.get(), 2, "the node does not know yet that the old one is dead");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_begins_with_as_many_headers_as_proxies_add() {
    let node = TestNode::start(&with(&[])).await;
    let address = socket(&relay_by(&node, |part| matches!(part, Protocol::Ws(_))));
    let answer = async |headers: usize, cookie: usize| {
        let more: String = (6..headers).map(|number| format!("X-{number}: 1\r\n")).collect();
        let request = format!(
            "GET / HTTP/1.1\r\nHost: x\r\nCookie: {}\r\n{more}Upgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
            "c".repeat(cookie)
        );
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = vec![0; 400];
        let length = in_time("an answer", stream.read(&mut answer)).await.unwrap();
        String::from_utf8_lossy(&answer[..length]).into_owned()
    };
    for (headers, cookie) in [(6, 1), (36, 1), (100, 12_000)] {
        let answer = answer(headers, cookie).await;
        assert!(answer.starts_with("HTTP/1.1 101 "), "{headers}, {cookie}: {answer}");
    }
    for (headers, cookie) in [(101, 1), (6, 20_000)] {
        let answer = answer(headers, cookie).await;
        assert!(
            answer.starts_with("HTTP/1.1 431 ") && answer.ends_with("100 headers and 16384 bytes at most.\n"),
            "{answer}"
        );
    }
    counter_is(|| count(&node.node().metrics.p2p.connections_refused, "headers"), 2).await;
}
