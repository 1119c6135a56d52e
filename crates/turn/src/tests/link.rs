//! Tests of clients of two nodes of a cluster: their datagrams take the link, and no other port of the other node can
//! be reached.

use std::net::SocketAddr;

use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION};

use super::messages::{UDP, User, With, on_channel, send};
use super::nodes::{Linked, link, member, pair};
use super::support::{Sent, peer};
use waystation_wire::turn_link::MAX_DATA_BYTES;

/// The datagram to the other node, if nothing else is sent.
fn datagram(sent: &[Sent], number: u8) -> Vec<u8> {
    let [Sent::ToNode(to, datagram)] = sent else { panic!("{sent:?}") };
    assert_eq!(*to, link(number));
    datagram.clone()
}

/// A client at each node.
fn users() -> [User; 2] {
    [User::new("alice", 1), User::new("bob", 2)]
}

#[test]
fn clients_of_two_nodes_exchange_data_over_the_link() {
    let ([mut first, mut second], [alice, bob]) = (pair([&[7], &[7]]), users());
    let (to_alice, to_bob) = (first.node.allocate(&alice), second.node.allocate(&bob));
    first.node.bind(&alice, 0x4000, to_bob);
    let out = datagram(&first.node.receive(&alice, &on_channel(0x4000, b"hello")), 2);
    assert!(second.node.receive_from_node(0, &out).is_empty(), "bob has permitted nobody");
    second.node.permit(&bob, to_alice);
    let out = datagram(&first.node.receive(&alice, &send(&[With::Peer(to_bob), With::Data(b"hello")])), 2);
    let sent = second.node.receive_from_node(0, &out);
    let [Sent::ToClient(client, indication)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((*client, indication.data()), (bob.client, (to_alice, b"hello".to_vec())));

    second.node.bind(&bob, 0x5000, to_alice);
    let back = datagram(&second.node.receive(&bob, &on_channel(0x5000, b"hello yourself")), 1);
    // The kernel may deliver it to another worker than the one with the port.
    let sent = first.node.receive_from_node(1, &back);
    assert_eq!(sent, [Sent::ToWorker(0, to_bob, to_alice, b"hello yourself".to_vec())]);
}

#[test]
fn a_replayed_datagram_is_refused_also_after_its_node_was_unreachable() {
    let ([mut first, mut second], [alice, bob]) = (pair([&[7], &[7]]), users());
    let (to_alice, to_bob) = (first.node.allocate(&alice), second.node.allocate(&bob));
    first.node.bind(&alice, 0x4000, to_bob);
    second.node.permit(&bob, to_alice);
    let [recorded, held_back] =
        [b"one", b"two"].map(|data| datagram(&first.node.receive(&alice, &on_channel(0x4000, data)), 2));
    assert_eq!(second.node.receive_from_node(0, &recorded).len(), 1);
    assert!(second.node.receive_from_node(0, &recorded).is_empty());
    assert!(second.node.receive_from_node(1, &recorded).is_empty(), "workers share what they have seen");
    second.set_view(Vec::new());
    assert!(second.node.receive_from_node(0, &held_back).is_empty(), "nobody of the cluster sends it");
    second.set_view(vec![first.published()]);
    assert!(second.node.receive_from_node(0, &recorded).is_empty());
    assert_eq!(second.node.receive_from_node(0, &held_back).len(), 1);
}

#[test]
fn nodes_understand_each_other_while_the_cluster_secret_is_replaced() {
    let [old, new, both, swapped]: [&[u8]; 4] = [&[7], &[8], &[7, 8], &[8, 7]];
    for (secrets, works) in [
        ([old, both], true),
        ([both, old], true),
        ([both, swapped], true),
        ([swapped, both], true),
        ([new, swapped], true),
        ([old, new], false),
    ] {
        let ([mut first, mut second], [alice, bob]) = (pair(secrets), users());
        let (to_alice, to_bob) = (first.node.allocate(&alice), second.node.allocate(&bob));
        first.node.bind(&alice, 0x4000, to_bob);
        second.node.permit(&bob, to_alice);
        let out = datagram(&first.node.receive(&alice, &on_channel(0x4000, b"hello")), 2);
        assert_eq!(second.node.receive_from_node(0, &out).len(), usize::from(works), "{secrets:?}");
    }
}

#[test]
fn no_other_port_of_another_node_is_reached() {
    let ([mut first, mut second], [alice, bob]) = (pair([&[7], &[7]]), users());
    first.node.allocate(&alice);
    let to_bob = second.node.allocate(&bob);
    for (number, port) in (0x4000..).zip([7401, 3478, 50_020]) {
        let other = SocketAddr::new(to_bob.ip(), port);
        first.node.bind(&alice, number, other);
        assert!(first.node.receive(&alice, &on_channel(number, b"out")).is_empty(), "{other}");
    }
    let unused = SocketAddr::new(to_bob.ip(), if to_bob.port() == 50_000 { 50_001 } else { 50_000 });
    let out = datagram(&first.node.receive(&alice, &send(&[With::Peer(unused), With::Data(b"out")])), 2);
    assert!(second.node.receive_from_node(0, &out).is_empty());
}

#[test]
fn another_spelling_of_another_nodes_address_is_denied() {
    let (mut first, alice) = (Linked::new(1, &[7]), User::new("alice", 1));
    first.node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]);
    let (public, unlinked) = (peer(1).ip(), peer(2).ip());
    first.set_view(vec![member(2, Some(format!("{} 50000-50019 {public}", link(2))))]);
    for prefix in ["::ffff:", "64:ff9b::"] {
        for (ip, error) in [(public, Some(403)), (unlinked, None)] {
            let spelled = SocketAddr::new(format!("{prefix}{ip}").parse().unwrap(), 50_000);
            assert_eq!(first.node.ask(&alice, CREATE_PERMISSION, &[With::Peer(spelled)]).error(), error, "{spelled}");
        }
    }
}

/// A node publishes no link if others cannot reach it.
#[test]
fn a_node_without_a_link_is_a_peer_like_others() {
    let (mut first, alice) = (Linked::new(1, &[7]), User::new("alice", 1));
    first.set_view(vec![member(2, None), member(3, Some("of a later release".into()))]);
    let relay = first.node.allocate(&alice);
    let denied = With::Peer(([192, 0, 2, 2], 50_000).into());
    assert_eq!(first.node.ask(&alice, CREATE_PERMISSION, &[denied]).error(), Some(403));
    first.node.bind(&alice, 0x4000, peer(2));
    let sent = first.node.receive(&alice, &on_channel(0x4000, b"out"));
    assert_eq!(sent, [Sent::ToPeer(relay.port(), peer(2), b"out".to_vec())]);
}

#[test]
fn a_denied_address_stays_denied_after_its_node_has_left() {
    let ([mut first, mut second], [alice, bob]) = (pair([&[7], &[7]]), users());
    first.node.allocate(&alice);
    let to_bob = second.node.allocate(&bob);
    first.node.bind(&alice, 0x4000, to_bob);
    first.set_view(Vec::new());
    assert!(first.node.receive(&alice, &on_channel(0x4000, b"out")).is_empty());
    let channel = [With::Channel(0x4000), With::Peer(to_bob)];
    assert_eq!(first.node.ask(&alice, CHANNEL_BIND, &channel).error(), Some(403));
}

#[test]
fn data_that_does_not_fit_into_one_datagram_is_dropped() {
    let ([mut first, mut second], [alice, bob]) = (pair([&[7], &[7]]), users());
    let (to_alice, to_bob) = (first.node.allocate(&alice), second.node.allocate(&bob));
    first.node.bind(&alice, 0x4000, to_bob);
    second.node.bind(&bob, 0x4000, to_alice);
    let largest = [5; MAX_DATA_BYTES];
    let out = datagram(&first.node.receive(&alice, &on_channel(0x4000, &largest)), 2);
    let sent = second.node.receive_from_node(0, &out);
    assert_eq!(sent, [Sent::OnChannel(bob.client, 0x4000, largest.to_vec())]);
    assert!(first.node.receive(&alice, &on_channel(0x4000, &[5; MAX_DATA_BYTES + 1])).is_empty());
}

#[test]
fn nodes_at_one_address_are_distinguished_by_their_ports() {
    let (mut first, alice) = (Linked::new(1, &[7]), User::new("alice", 1));
    let own = first.node.shared.settings.public[0].unwrap();
    let behind = |number: u8, ports: &str| member(number, Some(format!("{} {ports} {own}", link(number))));
    first.set_view(vec![behind(2, "50100-50199"), behind(3, "50200-50299")]);
    first.node.allocate(&alice);
    for (number, port, expected) in [(0x4000, 50_100, Some(2)), (0x4001, 50_299, Some(3)), (0x4002, 50_300, None)] {
        first.node.bind(&alice, number, SocketAddr::new(own, port));
        let sent = first.node.receive(&alice, &on_channel(number, b"out"));
        match expected {
            Some(node) => drop(datagram(&sent, node)),
            None => assert!(sent.is_empty(), "{sent:?}"),
        }
    }
}
