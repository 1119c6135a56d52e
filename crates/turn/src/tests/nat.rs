//! Tests of a node behind NAT, whose clients know a media server on its machine by the public address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use super::messages::{User, With, on_channel, send};
use super::support::{Node, PUBLIC, Sent};
use crate::PeerFilter;
use waystation_config::Config;

const INSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 5));
const PAIR: &str = "203.0.113.200/10.0.0.5";

/// A node with these values for its public address and its lists of peers, on a machine that has [`INSIDE`].
fn node(public: &str, allowed: &str, denied: &str) -> Node {
    let pairs =
        [("RELAY_TURN_PUBLIC_IP", public), ("RELAY_TURN_ALLOWED_PEERS", allowed), ("RELAY_TURN_DENIED_PEERS", denied)];
    let config = Config::from_pairs(pairs).unwrap().turn.server.unwrap();
    let node =
        Node::with(|settings| (settings.peers, settings.config.inside) = (PeerFilter::new(&config), config.inside));
    let shared = &node.shared;
    shared.own_ports.set(vec![3478]).unwrap();
    shared.own_ips.store(Arc::new([INSIDE].into_iter().collect()));
    shared.addresses.rcu(|old| old.next(old.public, &shared.settings, |ip| ip == INSIDE));
    node
}

#[test]
fn the_public_address_leads_inside_only_as_far_as_the_machine_is_open() {
    let (outside, both) = ("203.0.113.200", "203.0.113.200,10.0.0.5");
    for (public, allowed, denied, expected) in [
        (PAIR, both, "", Some(INSIDE)),
        (PAIR, outside, "0.0.0.0/0", Some(INSIDE)),
        (PAIR, "10.0.0.5", "", Some(INSIDE)),
        (outside, both, "", Some(INSIDE)),
        // The router may forward the port to another machine.
        (outside, outside, "", Some(PUBLIC[0])),
        ("203.0.113.200/10.0.0.6", outside, "", Some(PUBLIC[0])),
        (PAIR, "10.0.0.0/8,203.0.113.0/24", "", None),
        (PAIR, "10.0.0.5", outside, None),
    ] {
        let (mut node, alice) = (node(public, allowed, denied), User::new("alice", 1));
        let relay = node.allocate(&alice);
        node.permit(&alice, relay);
        let mut send_to = |port| node.receive(&alice, &send(&[With::Peer((PUBLIC[0], port).into()), With::Data(b"x")]));
        let expected =
            Vec::from_iter(expected.map(|ip| Sent::ToPeer(relay.port(), (ip, 10_000).into(), b"x".to_vec())));
        assert_eq!(send_to(10_000), expected, "{public} {allowed} {denied}");
        assert_eq!(send_to(3478), [], "a port of the node: {public} {allowed} {denied}");
    }
}

#[test]
fn an_answer_comes_from_the_address_to_which_the_client_has_sent() {
    let (mut node, alice) = (node(PAIR, "10.0.0.5", ""), User::new("alice", 1));
    let relay = node.allocate(&alice);
    let [outside, inside] = [PUBLIC[0], INSIDE].map(|ip| SocketAddr::new(ip, 10_000));
    let answer_on = |channel| [Sent::OnChannel(alice.client, channel, b"in".to_vec())];
    assert_eq!(node.receive_from_peer(relay, inside, b"in"), [], "there is no permission");
    node.bind(&alice, 0x4000, outside);
    assert_eq!(node.receive_from_peer(relay, inside, b"in"), answer_on(0x4000));
    node.bind(&alice, 0x4001, inside);
    for channel in [0x4000, 0x4001, 0x4000] {
        let sent = node.receive(&alice, &on_channel(channel, b"out"));
        assert_eq!(sent, [Sent::ToPeer(relay.port(), inside, b"out".to_vec())]);
        assert_eq!(node.receive_from_peer(relay, inside, b"in"), answer_on(channel));
    }
}

#[test]
fn relayed_ports_are_opened_at_the_address_to_which_the_router_forwards() {
    assert_eq!(node(PAIR, "", "").shared.addresses.load().bound, [Some(INSIDE), None]);
}
