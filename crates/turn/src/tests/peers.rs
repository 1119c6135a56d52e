//! Tests of permissions and channels: allowed peers, lifetimes and limits.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use stun_types::AddressFamily::IPV6;
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH};

use super::messages::{UDP, User, With, on_channel, send};
use super::support::{Node, peer};

/// Most permissions, and most channels, of an allocation.
const MAX_PEERS: u32 = 1000;

#[test]
fn special_addresses_are_denied_in_every_spelling() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relay = node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]).relayed()[0];
    for special in [
        "0.0.0.0",
        "10.0.0.1",
        "100.64.0.1",
        "127.0.0.1",
        "169.254.169.254",
        "172.16.0.1",
        "192.168.0.1",
        "224.0.0.1",
        "255.255.255.255",
        "::",
        "::1",
        "::7f00:1",
        "::ffff:127.0.0.1",
        "::ffff:169.254.169.254",
        "64:ff9b::192.168.0.1",
        "2002:a00:1::",
        "fc00::1",
        "fe80::1",
        "ff02::1",
    ] {
        let special = SocketAddr::new(special.parse().unwrap(), 80);
        let attributes = [With::Peer(peer(1)), With::Peer(special), With::Channel(0x4000)];
        assert_eq!(node.ask(&alice, CREATE_PERMISSION, &attributes[..2]).error(), Some(403), "{special}");
        assert_eq!(node.ask(&alice, CHANNEL_BIND, &attributes[1..]).error(), Some(403), "{special}");
        assert!(node.receive(&alice, &send(&[With::Peer(special), With::Data(b"out")])).is_empty());
        assert!(node.receive(&alice, &on_channel(0x4000, b"out")).is_empty());
    }
    assert!(node.receive_from_peer(relay, peer(1), b"named beside them").is_empty());
}

#[test]
fn denied_networks_win_over_wider_allowed_ones() {
    let mut node = Node::with(|settings| settings.peers.denied.push("203.0.113.8/29".parse().unwrap()));
    let alice = User::new("alice", 1);
    node.allocate(&alice);
    node.permit(&alice, peer(7));
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[With::Peer(peer(8))]).error(), Some(403));
}

#[test]
fn a_peer_of_a_family_that_was_not_allocated_does_not_match() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.allocate(&alice);
    let attributes = [With::Channel(0x4000), With::Peer("[2001:db8::9]:80".parse().unwrap())];
    assert_eq!(node.ask(&alice, CHANNEL_BIND, &attributes).error(), Some(443));
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, &attributes[1..]).error(), Some(443));
}

#[test]
fn requests_without_a_peer_are_malformed() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.allocate(&alice);
    let cut = With::Raw(0x0012, &[0, 1, 0]);
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[]).error(), Some(400));
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[With::Peer(peer(1)), cut]).error(), Some(400));
    assert_eq!(node.ask(&alice, CHANNEL_BIND, &[With::Channel(0x4000)]).error(), Some(400));
    assert_eq!(node.ask(&alice, CHANNEL_BIND, &[With::Peer(peer(1))]).error(), Some(400));
}

#[test]
fn a_permission_is_for_an_address_and_five_minutes() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relay = node.allocate(&alice);
    node.permit(&alice, peer(1));
    let other_port = SocketAddr::new(peer(1).ip(), 9);
    node.pass(299);
    assert_eq!(node.receive_from_peer(relay, other_port, b"in").len(), 1);
    assert_eq!(node.receive(&alice, &send(&[With::Peer(other_port), With::Data(b"out")])).len(), 1);
    assert!(node.receive_from_peer(relay, peer(2), b"in").is_empty());
    assert!(node.receive(&alice, &send(&[With::Peer(peer(2)), With::Data(b"out")])).is_empty());
    // Data does not prolong it.
    node.pass(1);
    assert!(node.receive_from_peer(relay, other_port, b"in").is_empty());
    assert!(node.receive(&alice, &send(&[With::Peer(other_port), With::Data(b"out")])).is_empty());
    node.permit(&alice, peer(1));
    assert_eq!(node.receive_from_peer(relay, other_port, b"in").len(), 1);
}

/// Some clients only refresh a channel, after 500 seconds, and create no permission for its peer.
#[test]
fn a_channel_and_its_permission_last_ten_minutes() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relay = node.ask(&alice, ALLOCATE, &[UDP, With::Lifetime(3600)]).relayed()[0];
    node.bind(&alice, 0x4000, peer(1));
    // This permission lasts five minutes, and does not shorten the other.
    node.permit(&alice, peer(1));
    node.pass(599);
    assert_eq!(node.receive_from_peer(relay, peer(1), b"in").len(), 1);
    assert_eq!(node.receive(&alice, &on_channel(0x4000, b"out")).len(), 1);
    node.pass(1);
    assert!(node.receive_from_peer(relay, peer(1), b"in").is_empty());
    assert!(node.receive(&alice, &on_channel(0x4000, b"out")).is_empty());
    // After that, number and peer can be bound otherwise.
    node.bind(&alice, 0x4000, peer(2));
    node.bind(&alice, 0x4001, peer(1));
}

#[test]
fn a_channel_has_one_peer_and_a_peer_one_channel() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.allocate(&alice);
    // The last number is in the older range, of RFC 5766.
    for (number, to) in [(0x4000, 1), (0x4fff, 2), (0x7fff, 3), (0x4000, 1)] {
        node.bind(&alice, number, peer(to));
    }
    for (number, to) in [(0x4000, 2), (0x4000, 4), (0x4001, 1), (0x3fff, 4), (0x8000, 4), (0xffff, 4)] {
        let attributes = [With::Channel(number), With::Peer(peer(to))];
        assert_eq!(node.ask(&alice, CHANNEL_BIND, &attributes).error(), Some(400), "{number:x} to {to}");
    }
}

#[test]
fn permissions_are_bounded_until_they_expire() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.ask(&alice, ALLOCATE, &[UDP, With::Family(IPV6), With::Lifetime(3600)]);
    let ip = |number: u32| IpAddr::V6(Ipv6Addr::from_bits((0x2001_0db8_u128 << 96) + u128::from(number)));
    let peers: Vec<_> = (0..=MAX_PEERS).map(|number| With::Peer(SocketAddr::new(ip(number), 80))).collect();
    let (last, fitting) = peers.split_last().unwrap();
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, fitting).error(), None);
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[*last]).error(), Some(508));
    assert_eq!(node.ask(&alice, CHANNEL_BIND, &[With::Channel(0x4000), *last]).error(), Some(508));
    // An alert says that a node without capacity makes no allocations.
    assert!(!node.shared.metrics.prometheus().contains(r#"reason="capacity""#));
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, fitting).error(), None, "they can be refreshed");
    node.pass(300);
    assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[*last]).error(), None);
}

#[test]
fn channels_are_bounded_until_they_expire() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.ask(&alice, ALLOCATE, &[UDP, With::Lifetime(3600)]);
    let to = |port: u16| SocketAddr::new(peer(1).ip(), port);
    for number in 0..1000 {
        node.bind(&alice, 0x4000 + number, to(1 + number));
    }
    let one_more = [With::Channel(0x7000), With::Peer(to(5000))];
    assert_eq!(node.ask(&alice, CHANNEL_BIND, &one_more).error(), Some(508));
    node.bind(&alice, 0x4000, to(1));
    node.pass(600);
    assert_eq!(node.ask(&alice, CHANNEL_BIND, &one_more).error(), None);
}

#[test]
fn permissions_and_channels_end_with_their_allocation() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.allocate(&alice);
    node.bind(&alice, 0x4000, peer(1));
    node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
    let relay = node.allocate(&alice);
    assert!(node.receive_from_peer(relay, peer(1), b"in").is_empty());
    assert!(node.receive(&alice, &on_channel(0x4000, b"out")).is_empty());
}
