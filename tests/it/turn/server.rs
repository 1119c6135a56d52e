//! The TURN server of a node, as coturn's clients and a small one over UDP see it.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use futures::future::join_all;
use stun_types::attribute::XorMappedAddress;
use stun_types::message::{BINDING, Message, MessageWrite, MessageWriteVec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use crate::support::cluster::SECRET;
use crate::support::metrics::{counter_is, metric_is};
use crate::support::p2p::{relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts, coturn_client, coturn_peer, stun_message};
use crate::support::{ELSEWHERE, TestNode, in_time, until, within};

/// Limit for a drain. A longer one has waited until an allocation without data no longer counts as in use, which takes
/// 30 s.
const DRAIN_LIMIT: Duration = Duration::from_secs(20);

/// A peer that the test plays.
async fn peer() -> UdpSocket {
    UdpSocket::bind((ELSEWHERE, 0)).await.unwrap()
}

/// Runs coturn's client four times at once: to coturn's peer and between two clients, on channels and with Send.
async fn stock_clients_lose_no_data(node: &TestNode, ports: &TurnPorts, server: SocketAddr, transport: &[&str]) {
    let _peer = coturn_peer(ports.peer).await;
    let (ip, port) = (ports.peer.ip().to_string(), ports.peer.port().to_string());
    let to_peer = ["-e", ip.as_str(), "-r", port.as_str()];
    let runs = [
        [transport, &to_peer].concat(),
        [transport, &to_peer, &["-s"]].concat(),
        [transport, &["-y"]].concat(),
        [transport, &["-y", "-s"]].concat(),
    ];
    join_all(runs.iter().map(|options| coturn_client(server, options))).await;
    // With -y each of the two clients is a pair, so twice as much is sent.
    metric_is(node.public, r#"waystation_turn_datagrams_total{direction="to_client"}"#, |datagrams| datagrams == 60.0)
        .await;
}

async fn allocations_end_with_their_connections(node: &TestNode) {
    let turn = node.node().turn.clone().unwrap();
    until("the allocations have ended", || turn.allocations() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs coturn's clients"]
async fn stock_clients_lose_no_data_over_udp() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    stock_clients_lose_no_data(&node, &ports, ports.clients, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs coturn's clients"]
async fn stock_clients_lose_no_data_over_tcp() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    stock_clients_lose_no_data(&node, &ports, ports.clients, &["-t"]).await;
    allocations_end_with_their_connections(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs coturn's clients"]
async fn stock_clients_lose_no_data_over_tls() {
    let ports = TurnPorts::new();
    let files = TlsFiles::new(&Authority::new(), &["turn.example"]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let tls = [TURN_SECRET, ("RELAY_TURN_TLS_CERT", certificate.as_str()), ("RELAY_TURN_TLS_KEY", key.as_str())];
    let node = TestNode::start(&ports.with(&tls)).await;
    stock_clients_lose_no_data(&node, &ports, ports.tls, &["-t", "-S"]).await;
    allocations_end_with_their_connections(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_of_one_node_are_valid_at_all_nodes_of_its_cluster() {
    let [first, second, third] = [(); 3].map(|()| TurnPorts::new());
    let node = TestNode::start(&first.with(&with(&[SECRET]))).await;
    let other = node.join(&second.with(&[SECRET])).await;
    let another_secret = ("RELAY_CLUSTER_SECRET", "a secret that only strangers know");
    let _stranger = TestNode::start(&third.with(&[another_secret])).await;

    let (client, at) = (TestPeer::start(), relay_id(&node));
    client.dial(&relay(&node), at).await.unwrap();
    let given = client.turn_credentials(at, &client.id.to_string()).await.unwrap();
    assert_eq!(given.uris[0], format!("turn:{}", first.clients));

    let peer = peer().await;
    let mut client = TurnClient::with(second.clients, &given.username, &given.password).await;
    let relayed = client.allocate().await.unwrap();
    client.permit(peer.local_addr().unwrap()).await.unwrap();
    assert_eq!(client.reaches(&peer).await, relayed);
    counter_is(|| other.node().metrics.turn.allocated.get(), 1).await;

    let mut client = TurnClient::with(third.clients, &given.username, &given.password).await;
    assert_eq!(client.allocate().await, Err(401));
}

/// Sends data in both directions between two clients, each with its relayed address, that have permitted each other.
async fn exchange_data((alice, to_alice): (&TurnClient, SocketAddr), (bob, to_bob): (&TurnClient, SocketAddr)) {
    alice.send(to_bob, b"hello").await;
    assert_eq!(bob.receive().await, (to_alice, b"hello".to_vec()));
    bob.send(to_alice, b"hello yourself").await;
    assert_eq!(alice.receive().await, (to_bob, b"hello yourself".to_vec()));
}

/// Waits until a node has sent and received this many datagrams on the link.
async fn has_passed(node: &TestNode, expected: f64) {
    for direction in ["to_node", "from_node"] {
        let name = format!(r#"waystation_turn_link_datagrams_total{{direction="{direction}"}}"#);
        metric_is(node.public, &name, |datagrams| datagrams == expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_two_nodes_exchange_data_although_their_relayed_addresses_are_unreachable() {
    let [first, second] = [(); 2].map(|()| TurnPorts::new());
    // These addresses are for documentation, and nothing is sent there: they are denied as those of other peers.
    let [here, there] = ["192.0.2.1", "192.0.2.2"]
        .map(|ip| [SECRET, TURN_SECRET, ("RELAY_TURN_PUBLIC_IP", ip), ("RELAY_TURN_ALLOWED_PEERS", "")]);
    let node = TestNode::start(&first.with(&here)).await;
    let other = node.join(&second.with(&there)).await;
    let (mut alice, mut bob) = (TurnClient::new(first.clients).await, TurnClient::new(second.clients).await);
    let (to_alice, to_bob) = (alice.allocate().await.unwrap(), bob.allocate().await.unwrap());
    assert_eq!([to_alice, to_bob].map(|address| address.ip().to_string()), ["192.0.2.1", "192.0.2.2"]);
    alice.permit_once_known(to_bob).await;
    bob.permit_once_known(to_alice).await;
    exchange_data((&alice, to_alice), (&bob, to_bob)).await;
    has_passed(&node, 1.0).await;
    has_passed(&other, 1.0).await;
    assert_eq!(alice.permit(([192, 0, 2, 3], to_bob.port()).into()).await, Err(403));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_node_without_a_link_are_reached_by_their_public_addresses() {
    let [first, second] = [(); 2].map(|()| TurnPorts::new());
    let other_program = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (link, ip) = (other_program.local_addr().unwrap().to_string(), ELSEWHERE.to_string());
    let there = [
        TURN_SECRET,
        ("RELAY_TURN_LISTEN_IPS", ip.as_str()),
        ("RELAY_TURN_PUBLIC_IP", ip.as_str()),
        ("RELAY_TURN_LINK_ADDR", link.as_str()),
    ];
    // Its own address is none of the machine's interfaces either: those are closed to the clients of the other.
    let own = Ipv4Addr::new(127, 0, 0, 3);
    let (ip, here) = (own.to_string(), first.clients.port());
    let node = [TURN_SECRET, ("RELAY_TURN_LISTEN_IPS", ip.as_str()), ("RELAY_TURN_PUBLIC_IP", ip.as_str())];
    let node = TestNode::start(&first.with(&node)).await;
    let other = node.join(&second.with(&there)).await;
    node.view_is(2).await;
    let mut alice = TurnClient::new((own, here).into()).await;
    let mut bob = TurnClient::new((ELSEWHERE, second.clients.port()).into()).await;
    let (to_alice, to_bob) = (alice.allocate().await.unwrap(), bob.allocate().await.unwrap());
    alice.permit(to_bob).await.unwrap();
    bob.permit(to_alice).await.unwrap();
    exchange_data((&alice, to_alice), (&bob, to_bob)).await;
    has_passed(&node, 0.0).await;
    has_passed(&other, 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_public_address_a_node_serves_stun_only() {
    let ports = TurnPorts::new();
    let _node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_TURN_PUBLIC_IP", "")])).await;
    let mut client = TurnClient::new(ports.clients).await;
    assert_eq!(client.binding().await, Ok(client.address()));
    assert_eq!(client.allocate().await, Err(508));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_turn_port_is_open_if_turn_is_off_or_served_by_another_program() {
    for setting in [("RELAY_TURN_ENABLED", "false"), ("RELAY_TURN_EXTERNAL", "true")] {
        let ports = TurnPorts::new();
        let node = TestNode::start(&ports.with(&[setting])).await;
        assert!(node.node().turn.is_none(), "{setting:?}");
        assert!(UdpSocket::bind(ports.clients).await.is_ok(), "{setting:?}");
        assert!(TcpListener::bind(ports.clients).is_ok(), "{setting:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relayed_port_that_another_program_uses_is_skipped() {
    let ports = TurnPorts::new();
    let _other_program = UdpSocket::bind((Ipv4Addr::LOCALHOST, ports.relayed)).await.unwrap();
    let last = ports.relayed + 1;
    let range_end = last.to_string();
    let _node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_TURN_PORT_RANGE_END", &range_end)])).await;
    let mut client = TurnClient::new(ports.clients).await;
    assert_eq!(client.allocate().await, Ok((Ipv4Addr::LOCALHOST, last).into()));
    assert_eq!(TurnClient::new(ports.clients).await.allocate().await, Err(508), "no port is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_waits_for_allocations_in_use_and_refuses_new_ones() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_DRAIN_TIMEOUT_SECS", "300")])).await;
    let (peer, mut client) = (peer().await, TurnClient::new(ports.clients).await);
    client.allocate().await.unwrap();
    client.permit(peer.local_addr().unwrap()).await.unwrap();
    let turn = node.node().turn.clone().unwrap();
    until("the allocation counts as in use", || turn.in_use() == 1).await;

    let draining = tokio::spawn(node.drain());
    let mut late = TurnClient::new(ports.clients).await;
    let refused = in_time("new allocations are refused", async {
        loop {
            match late.allocate().await {
                Ok(_) => late.end().await.unwrap(),
                Err(code) => return code,
            }
        }
    });
    assert_eq!(refused.await, 508);
    for _ in 0..10 {
        client.reaches(&peer).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!draining.is_finished());
    client.end().await.unwrap();
    within(DRAIN_LIMIT, "the drain ends with the allocation", draining).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_ends_at_its_time_out_although_an_allocation_is_in_use() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_DRAIN_TIMEOUT_SECS", "2")])).await;
    TurnClient::new(ports.clients).await.allocate().await.unwrap();
    let turn = node.node().turn.clone().unwrap();
    until("the allocation counts as in use", || turn.in_use() == 1).await;
    let begun = Instant::now();
    within(DRAIN_LIMIT, "the drain ends at its time-out", node.drain()).await;
    // The time-out is counted in whole milliseconds.
    assert!(begun.elapsed() > Duration::from_millis(1990), "{:?}", begun.elapsed());
    assert!(UdpSocket::bind(ports.clients).await.is_ok(), "the port is closed");
}

/// Waits until the server has closed a connection without having sent anything.
async fn is_closed(mut client: TcpStream) {
    // Unread data resets the connection.
    let read = in_time("the server closes the connection", client.read(&mut [0; 16])).await;
    assert_eq!(read.unwrap_or(0), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_client_that_sends_no_valid_request_is_disconnected() {
    let ports = TurnPorts::new();
    let _node = TestNode::start(&ports.with(&[])).await;
    let first_message_timeout = Duration::from_secs(10);
    let begun = Instant::now();
    let silent = TcpStream::connect(ports.clients).await.unwrap();
    for garbage in [&b"\xff"[..], b"GET / HTTP/1.1\r\n\r\n"] {
        let mut client = TcpStream::connect(ports.clients).await.unwrap();
        client.write_all(garbage).await.unwrap();
        is_closed(client).await;
    }
    assert!(begun.elapsed() < first_message_timeout, "garbage ends a connection at once");
    is_closed(silent).await;
    assert!(begun.elapsed() >= first_message_timeout, "{:?}", begun.elapsed());
}

/// A client may close its side of a connection once it has asked all it wants.
#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_client_that_has_closed_its_side_gets_all_responses() {
    const REQUESTS: usize = 500;
    let ports = TurnPorts::new();
    let _node = TestNode::start(&ports.with(&[])).await;
    let mut client = TcpStream::connect(ports.clients).await.unwrap();
    let request = Message::builder_request(BINDING, MessageWriteVec::new()).finish();
    client.write_all(&request.repeat(REQUESTS)).await.unwrap();
    client.shutdown().await.unwrap();
    for _ in 0..REQUESTS {
        let answer = stun_message(&mut client).await;
        let answer = Message::from_bytes(&answer).unwrap();
        let mapped = answer.attribute::<XorMappedAddress>().unwrap().addr(answer.transaction_id());
        assert_eq!(mapped, client.local_addr().unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relayed_refused_and_dropped_datagrams_are_counted() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_TURN_DENIED_PEERS", "127.0.0.4/32")])).await;
    let (peer, mut client) = (peer().await, TurnClient::new(ports.clients).await);
    client.binding().await.unwrap();
    let relayed = client.allocate().await.unwrap();
    client.permit(peer.local_addr().unwrap()).await.unwrap();
    client.reaches(&peer).await;
    assert_eq!(client.permit(([127, 0, 0, 4], 9).into()).await, Err(403));
    let mut liar = TurnClient::with(ports.clients, "4000000000:north", "a guess").await;
    assert_eq!(liar.allocate().await, Err(401));

    // Ports of the node's own address are reached only if they are relayed.
    let neighbour = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.permit(neighbour.local_addr().unwrap()).await.unwrap();
    client.send(neighbour.local_addr().unwrap(), b"there").await;
    let stranger = UdpSocket::bind(("127.0.0.3", 0)).await.unwrap();
    stranger.send_to(b"hello", relayed).await.unwrap();

    for reason in ["own_address", "no_permission"] {
        let dropped = format!(r#"waystation_turn_dropped_total{{reason="{reason}"}}"#);
        metric_is(node.public, &dropped, |count| count == 1.0).await;
    }
    for (name, expected) in [
        ("allocations", 1.0),
        ("allocated_total", 1.0),
        ("bindings_total", 1.0),
        (r#"refused_total{reason="credentials"}"#, 1.0),
        (r#"refused_total{reason="peer_denied"}"#, 1.0),
        (r#"datagrams_total{direction="to_client"}"#, 1.0),
        (r#"bytes_total{direction="to_client"}"#, 4.0),
    ] {
        metric_is(node.public, &format!("waystation_turn_{name}"), |value| value == expected).await;
    }
}
