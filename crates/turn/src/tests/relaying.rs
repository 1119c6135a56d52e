//! Tests of relayed data, its form, and the bandwidth.

use std::num::NonZeroU32;

use stun_types::attribute::AttributeStaticType as _;
use turn_types::attribute::DontFragment;
use turn_types::message::REFRESH;

use super::messages::{User, With, on_channel, send};
use super::support::{Node, Sent, peer};

#[test]
fn indications_carry_data_of_peers_without_a_channel() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relay = node.allocate(&alice);
    node.permit(&alice, peer(1));
    let sent = node.receive(&alice, &send(&[With::Peer(peer(1)), With::Data(b"out")]));
    assert_eq!(sent, [Sent::ToPeer(relay.port(), peer(1), b"out".to_vec())]);
    let sent = node.receive_from_peer(relay, peer(1), b"in");
    let [Sent::ToClient(client, indication)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((*client, indication.data()), (alice.client, (peer(1), b"in".to_vec())));
}

#[test]
fn channels_relay_data_in_both_directions() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relay = node.allocate(&alice);
    node.bind(&alice, 0x4000, peer(1));
    for data in [&b""[..], b"voice"] {
        let padded = [&on_channel(0x4000, data)[..], &[0; 3]].concat();
        for message in [on_channel(0x4000, data), padded, send(&[With::Peer(peer(1)), With::Data(data)])] {
            let sent = node.receive(&alice, &message);
            assert_eq!(sent, [Sent::ToPeer(relay.port(), peer(1), data.to_vec())]);
        }
        let sent = node.receive_from_peer(relay, peer(1), data);
        assert_eq!(sent, [Sent::OnChannel(alice.client, 0x4000, data.to_vec())]);
    }
}

#[test]
fn data_that_cannot_be_relayed_is_dropped() {
    let (mut node, alice, bob) = (Node::new(), User::new("alice", 1), User::new("bob", 2));
    let relay = node.allocate(&alice);
    node.bind(&alice, 0x4000, peer(1));
    node.permit(&alice, peer(2));
    let data = on_channel(0x4000, b"out");
    let whole = [With::Peer(peer(2)), With::Data(b"out"), With::Raw(DontFragment::TYPE.value(), &[])];
    assert!(node.receive(&bob, &data).is_empty() && node.receive(&bob, &send(&whole[..2])).is_empty());
    assert_eq!(node.receive(&alice, &send(&whole[..2])).len(), 1);
    let too_long = on_channel(0x4000, &[0; 65_535]);
    let [unread, no_data, no_peer] = [&whole[..], &whole[..1], &whole[1..2]].map(send);
    for bytes in [data[..6].to_vec(), on_channel(0x4001, b"unbound"), too_long, unread, no_data, no_peer] {
        assert!(node.receive(&alice, &bytes).is_empty());
    }
    // The length of an indication with this much data would not fit into its header.
    let largest = [0; 65_507];
    assert!(node.receive_from_peer(relay, peer(2), &largest).is_empty());
    assert_eq!(node.receive_from_peer(relay, peer(1), &largest).len(), 1);
    assert_eq!(node.receive_from_peer(relay, peer(2), &largest[3..]).len(), 1);
}

#[test]
fn a_user_has_one_bandwidth_each_way_for_all_allocations() {
    let mut node = Node::with(|settings| settings.config.user_rate = NonZeroU32::new(1000));
    let users = [User::new("alice", 1), User::new("alice", 2), User::new("bob", 3)];
    let relays = users.each_ref().map(|user| {
        let relay = node.allocate(user);
        node.bind(user, 0x4000, peer(1));
        relay
    });
    // A full budget allows one datagram that is larger than the rate.
    let large = [0; 60_000];
    let out = users.each_ref().map(|user| node.receive(user, &on_channel(0x4000, &large)).len());
    let back = relays.map(|relay| node.receive_from_peer(relay, peer(1), &large).len());
    assert_eq!((out, back), ([1, 0, 1], [1, 0, 1]));
    assert_eq!(node.shared.metrics.refusal_log.since_last_line("RELAY_TURN_USER_RATE"), 2);
}

#[test]
fn the_bandwidth_in_a_user_name_replaces_the_setting() {
    for (setting, own, passed) in [(1000, 1_000_000, 2), (0, 1000, 1)] {
        let mut node = Node::with(|settings| settings.config.user_rate = NonZeroU32::new(setting));
        let user = User::new(&format!("{};turn_bytes_per_second={own}", "a".repeat(32)), 1);
        node.allocate(&user);
        node.bind(&user, 0x4000, peer(1));
        let sent = [(); 2].map(|()| node.receive(&user, &on_channel(0x4000, &[0; 60_000])).len());
        assert_eq!(sent.iter().sum::<usize>(), passed);
    }
}

#[test]
fn a_new_allocation_does_not_refill_the_bandwidth_of_its_user() {
    let mut node = Node::with(|settings| settings.config.user_rate = NonZeroU32::new(1000));
    let alice = User::new("alice", 1);
    let call = |node: &mut Node| {
        node.allocate(&alice);
        node.bind(&alice, 0x4000, peer(1));
        let sent = node.receive(&alice, &on_channel(0x4000, &[0; 60_000])).len();
        node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
        sent
    };
    assert_eq!([call(&mut node), call(&mut node)], [1, 0]);
    for _ in 0..3 {
        node.pass(60);
        node.sweep();
    }
    assert_eq!(call(&mut node), 1);
}

#[test]
fn an_allocation_is_in_use_while_it_sends() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.allocate(&alice);
    node.bind(&alice, 0x4000, peer(1));
    let in_use = |node: &mut Node| {
        node.sweep();
        node.shared.in_use()
    };
    assert_eq!(in_use(&mut node), 1);
    node.pass(30);
    assert_eq!(in_use(&mut node), 0);
    node.receive(&alice, &on_channel(0x4000, b"out"));
    assert_eq!(in_use(&mut node), 1);
}
