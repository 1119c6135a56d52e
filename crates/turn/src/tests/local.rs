//! Tests of two clients of one node: their datagrams do not leave it, and no other port of the node can be reached.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION};

use super::messages::{UDP, User, With, on_channel, send};
use super::support::{Node, PUBLIC, Sent, peer};
use waystation_security::address_range::AddressRange;

#[test]
fn two_clients_of_a_worker_exchange_data_without_the_network() {
    let (mut node, alice, bob) = (Node::new(), User::new("alice", 1), User::new("bob", 2));
    let [to_alice, to_bob] = [&alice, &bob].map(|user| node.allocate(user));
    node.bind(&alice, 0x4000, to_bob);
    assert!(node.receive(&alice, &on_channel(0x4000, b"hello")).is_empty(), "bob has permitted nobody");
    node.permit(&bob, to_alice);
    let sent = node.receive(&alice, &on_channel(0x4000, b"hello"));
    let [Sent::ToClient(client, indication)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((*client, indication.data()), (bob.client, (to_alice, b"hello".to_vec())));
    node.bind(&bob, 0x5000, to_alice);
    for message in [on_channel(0x4000, b"hello"), send(&[With::Peer(to_bob), With::Data(b"hello")])] {
        assert_eq!(node.receive(&alice, &message), [Sent::OnChannel(bob.client, 0x5000, b"hello".to_vec())]);
    }
    let answer = node.receive(&bob, &on_channel(0x5000, b"hello yourself"));
    assert_eq!(answer, [Sent::OnChannel(alice.client, 0x4000, b"hello yourself".to_vec())]);
}

#[test]
fn clients_of_two_workers_exchange_data_through_a_queue() {
    let (mut node, alice, mut bob) = (Node::new(), User::new("alice", 1), User::new("bob", 2));
    bob.worker = 1;
    let [to_alice, to_bob] = [&alice, &bob].map(|user| node.allocate(user));
    node.bind(&alice, 0x4000, to_bob);
    node.bind(&bob, 0x4000, to_alice);
    let sent = node.receive(&alice, &on_channel(0x4000, b"hello"));
    assert_eq!(sent, [Sent::ToWorker(1, to_alice, to_bob, b"hello".to_vec())]);
    let sent = node.receive_from_peer(to_bob, to_alice, b"hello");
    assert_eq!(sent, [Sent::OnChannel(bob.client, 0x4000, b"hello".to_vec())]);
}

/// The ports of gossip, links and operators are on the same machine.
#[test]
fn no_other_port_of_the_node_is_reached() {
    let inner = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 5));
    let mut node = Node::with(|settings| {
        settings.listen[0] = Some(inner);
        settings.peers.allowed.push("10.0.0.0/8".parse().unwrap());
    });
    let alice = User::new("alice", 1);
    let relay = node.allocate(&alice);
    let unused = if relay.port() == 50_000 { 50_001 } else { 50_000 };
    let own = [(PUBLIC[0], 7401), (PUBLIC[0], 3478), (PUBLIC[0], unused), (inner, 7401), (inner, relay.port())];
    for (number, address) in (0x4000..).zip(own.map(SocketAddr::from)) {
        node.bind(&alice, number, address);
        assert!(node.receive(&alice, &on_channel(number, b"out")).is_empty(), "{address}");
        assert!(node.receive(&alice, &send(&[With::Peer(address), With::Data(b"out")])).is_empty(), "{address}");
    }
    // Other addresses of that network are allowed.
    node.permit(&alice, SocketAddr::from(([10, 0, 0, 6], 80)));
}

#[test]
fn other_addresses_of_the_machine_are_denied() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]);
    let second = peer(1).ip();
    node.shared.own_ips.store(Arc::new([PUBLIC[0], second].into_iter().collect()));
    for spelled in [second.to_string(), format!("::ffff:{second}"), format!("64:ff9b::{second}")] {
        let attributes = [With::Channel(0x4000), With::Peer(SocketAddr::new(spelled.parse().unwrap(), 7401))];
        assert_eq!(node.ask(&alice, CREATE_PERMISSION, &attributes[1..]).error(), Some(403), "{spelled}");
        assert_eq!(node.ask(&alice, CHANNEL_BIND, &attributes).error(), Some(403), "{spelled}");
    }
    // Relayed addresses of other clients are allowed there.
    node.permit(&alice, SocketAddr::new(PUBLIC[0], 50_001));
    node.permit(&alice, peer(2));
}

#[test]
fn an_address_that_the_machine_gets_is_closed_to_a_permission_from_before() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.shared.own_ports.set(vec![3478]).unwrap();
    node.allocate(&alice);
    node.bind(&alice, 0x4000, peer(1));
    assert_eq!(node.receive(&alice, &on_channel(0x4000, b"out")).len(), 1);
    node.shared.own_ips.store(Arc::new([peer(1).ip()].into_iter().collect()));
    assert_eq!(node.receive(&alice, &on_channel(0x4000, b"out")), []);
}

#[test]
fn another_spelling_of_the_nodes_address_is_denied() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]);
    for (prefix, is_own) in [("::ffff:", true), ("64:ff9b::", true), ("::ffff:", false), ("64:ff9b::", false)] {
        let ip = if is_own { PUBLIC[0] } else { peer(1).ip() };
        let spelled = SocketAddr::new(format!("{prefix}{ip}").parse().unwrap(), 7401);
        let attributes = [With::Channel(0x4000), With::Peer(spelled)];
        let error = is_own.then_some(403);
        assert_eq!(node.ask(&alice, CREATE_PERMISSION, &attributes[1..]).error(), error, "{spelled}");
        assert!(!is_own || node.ask(&alice, CHANNEL_BIND, &attributes).error() == error, "{spelled}");
    }
}

#[test]
fn an_address_of_the_machine_that_is_allowed_by_itself_is_open_except_the_ports_of_the_node() {
    let second = peer(1).ip();
    let mut node = Node::with(|settings| {
        settings.peers.allowed.extend([PUBLIC[0], second].map(|ip| AddressRange::from(IpNet::from(ip))));
    });
    node.shared.own_ips.store(Arc::new([PUBLIC[0], second].into_iter().collect()));
    let alice = User::new("alice", 1);
    let relay = node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]).relayed()[0];
    let is_reached = |node: &mut Node, to: SocketAddr| {
        node.permit(&alice, to);
        node.receive(&alice, &send(&[With::Peer(to), With::Data(b"out")]))
            == [Sent::ToPeer(relay.port(), to, b"out".to_vec())]
    };
    assert!(!is_reached(&mut node, (PUBLIC[0], 10_000).into()), "the node has yet to open its ports");
    node.shared.own_ports.set(vec![3478, 4001]).unwrap();
    // A media server may have a port of the range that no allocation has.
    let unused = if relay.port() == 50_000 { 50_001 } else { 50_000 };
    for ip in [PUBLIC[0], second] {
        for (port, expected) in [(10_000, true), (unused, true), (3478, false), (4001, false)] {
            assert_eq!(is_reached(&mut node, (ip, port).into()), expected, "{ip}:{port}");
        }
        assert_eq!(node.receive_from_peer(relay, (ip, 10_000).into(), b"in").len(), 1);
        let disguised = SocketAddr::new(format!("64:ff9b::{ip}").parse().unwrap(), 4001);
        assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[With::Peer(disguised)]).error(), Some(403));
    }
}
