//! Tests of Allocate and Refresh: lifetimes, address families, ports, and limits.

use std::net::SocketAddr;

use stun_types::AddressFamily::{IPV4, IPV6};
use stun_types::message::{Message, MessageWrite as _};
use turn_types::attribute::RequestedTransport;
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH};

use super::messages::{UDP, User, With, request};
use super::support::{Node, PORTS, PUBLIC, peer};
use crate::Family;
use crate::auth::Credentials;
use crate::integrity::Key;
use crate::ports::Ports;
use crate::quota::UserDigest;
use waystation_config::{TurnPassword, TurnServerConfig};

#[test]
fn an_allocation_has_a_public_address_and_a_lifetime_within_bounds() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let response = node.ask(&alice, ALLOCATE, &[UDP, With::Lifetime(0)]);
    let [relay] = response.relayed()[..] else { panic!("one address") };
    assert!(relay.ip() == PUBLIC[0] && node.shared.settings.config.ports.contains(&relay.port()));
    assert_eq!((response.mapped(), response.lifetime()), (Some(alice.client.address), Some(600)));
    for (asked, given) in [(1, 600), (601, 601), (3600, 3600), (u32::MAX, 3600)] {
        assert_eq!(node.ask(&alice, REFRESH, &[With::Lifetime(asked)]).lifetime(), Some(given));
    }
    assert_eq!(node.ask(&alice, REFRESH, &[]).lifetime(), Some(600));
    node.pass(600);
    node.sweep();
    node.assert_idle();
}

#[test]
fn a_repeated_request_gets_the_same_answer_and_any_other_none() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let request = node.signed(&alice, ALLOCATE, &[UDP, With::EvenPort { and_next: true }]);
    let first = node.response(&alice, &request).unwrap();
    assert!(first.token().is_some());
    assert_eq!(node.response(&alice, &request).unwrap(), first);
    assert_eq!(node.ask(&alice, ALLOCATE, &[UDP]).error(), Some(437));
    assert_eq!((node.sockets.open.len(), node.shared.quota.allocations()), (1, 1));
}

#[test]
fn an_allocation_that_has_expired_is_gone_before_the_next_sweep() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relay = node.allocate(&alice);
    node.permit(&alice, peer(1));
    node.pass(599);
    node.permit(&alice, peer(1));
    node.pass(1);
    assert!(node.receive_from_peer(relay, peer(1), b"late").is_empty());
    for method in [REFRESH, CREATE_PERMISSION, CHANNEL_BIND] {
        assert_eq!(node.ask(&alice, method, &[]).error(), Some(437));
    }
    assert_ne!(node.allocate(&alice), relay);
    assert_eq!(node.sockets.open.len(), 1);
}

/// A node with ports and quotas for 1000 allocations.
fn roomy() -> Node {
    Node::with(|settings| {
        let config = &mut settings.config;
        config.ports = 50_000..=50_999;
        (config.allocations, config.user_allocations, config.address_allocations) = (1000, 1000, 1000);
    })
}

/// A worker with 250 allocations.
fn crowded() -> Node {
    let mut node = roomy();
    for port in 1..=250 {
        node.allocate(&User::new("alice", port));
    }
    node
}

/// Each round takes all ports and fills all quotas, so it fails if one before has leaked any.
#[test]
fn ten_thousand_expired_allocations_leak_nothing() {
    let (mut node, mut alice) = (roomy(), User::new("alice", 1));
    // Signatures would take most of the time.
    let request = request(ALLOCATE, &[UDP]).finish();
    let message = Message::from_bytes(&request).unwrap();
    for _ in 0..10 {
        for port in 1..=1000 {
            alice.client.address.set_port(port);
            let (username, password) = (alice.name.clone(), TurnPassword::Text(String::new()));
            let key = Key::OfPassword(alice.key.clone());
            let credentials = Credentials { username, password, key, is_fixed: false, nonce: node.now.wall };
            let response = node.workers[0].allocate(alice.client, &message, credentials, node.now, &mut node.sockets);
            assert_eq!(response.err(), None);
        }
        node.pass(600);
        node.sweep();
    }
    assert_eq!(node.shared.metrics.turn.allocated.get(), 10_000);
    node.assert_idle();
}

#[test]
fn a_sweep_checks_a_bounded_number_of_allocations_at_a_time() {
    let mut node = crowded();
    node.pass(600);
    let left = [(); 3].map(|()| {
        let is_complete = node.workers[0].sweep(node.now, &mut node.sockets);
        (node.workers[0].allocations.len(), is_complete)
    });
    assert_eq!(left, [(150, false), (50, false), (0, true)]);
}

#[test]
fn an_allocation_that_is_made_during_a_sweep_counts_as_in_use() {
    let mut node = crowded();
    node.pass(30);
    assert!(!node.workers[0].sweep(node.now, &mut node.sockets));
    node.allocate(&User::new("alice", 251));
    node.sweep();
    assert!(node.shared.in_use() >= 1);
    node.sweep();
    assert_eq!(node.shared.in_use(), 1);
}

#[test]
fn a_lifetime_of_zero_ends_an_allocation_at_once() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    node.allocate(&alice);
    let response = node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
    assert_eq!((response.error(), response.lifetime()), (None, Some(0)));
    node.assert_idle();
    assert_eq!(node.ask(&alice, REFRESH, &[]).error(), Some(437));
    node.allocate(&alice);
}

#[test]
fn only_udp_is_relayed() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    assert_eq!(node.ask(&alice, ALLOCATE, &[]).error(), Some(400));
    assert_eq!(node.ask(&alice, ALLOCATE, &[With::Transport(RequestedTransport::TCP)]).error(), Some(442));
}

#[test]
fn clients_choose_a_family_or_both() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    for (attribute, ips) in
        [(With::Family(IPV4), &PUBLIC[..1]), (With::Family(IPV6), &PUBLIC[1..]), (With::BothFamilies, &PUBLIC[..])]
    {
        let response = node.ask(&alice, ALLOCATE, &[UDP, attribute]);
        let relayed: Vec<_> = response.relayed().iter().map(|relay| relay.ip()).collect();
        assert_eq!((response.error(), response.missing(), &relayed[..]), (None, None, ips));
        assert_eq!(node.shared.quota.allocations(), 1);
        node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
        node.assert_idle();
    }
}

#[test]
fn an_unsupported_address_family_is_named_in_the_response() {
    for (has, family) in [(0, IPV6), (1, IPV4)] {
        let (mut node, alice) = (Node::with(|settings| settings.public[1 - has] = None), User::new("alice", 1));
        assert_eq!(node.ask(&alice, ALLOCATE, &[UDP, With::Family(family)]).error(), Some(440));
        let response = node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]);
        assert_eq!((response.relayed()[0].ip(), response.missing()), (PUBLIC[has], Some((family, 440))));
    }
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let _all: Vec<_> = std::iter::from_fn(|| node.shared.ports[1].take()).collect();
    let response = node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]);
    assert_eq!((response.relayed().len(), response.missing()), (1, Some((IPV6, 508))));
    assert_eq!(node.ask(&alice, REFRESH, &[With::Family(IPV6)]).error(), Some(443));
    let unknown = User::new("alice", 2);
    assert_eq!(node.ask(&unknown, ALLOCATE, &[UDP, With::Raw(0x0017, &[3, 0, 0, 0])]).error(), Some(440));
}

#[test]
fn one_family_of_two_can_end_or_expire_alone() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let v6: SocketAddr = "[2001:db8::9]:4000".parse().unwrap();
    let both = [With::Peer(peer(1)), With::Peer(v6)];
    for is_ended in [true, false] {
        let relayed = node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]).relayed();
        if is_ended {
            node.ask(&alice, REFRESH, &[With::Family(IPV6), With::Lifetime(0)]);
        } else {
            node.pass(300);
            node.ask(&alice, REFRESH, &[With::Family(IPV4)]);
            node.pass(300);
            node.sweep();
        }
        assert_eq!((node.sockets.open.len(), node.shared.quota.allocations()), (1, 1));
        assert_eq!(node.ask(&alice, CREATE_PERMISSION, &both).error(), Some(443));
        node.permit(&alice, peer(1));
        assert_eq!(node.receive_from_peer(relayed[0], peer(1), b"heard").len(), 1);
        assert!(node.receive_from_peer(relayed[1], v6, b"lost").is_empty());
        node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
        node.assert_idle();
    }
}

#[test]
fn attributes_that_exclude_each_other_are_malformed() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let (even, pair) = (With::EvenPort { and_next: false }, With::EvenPort { and_next: true });
    let additional_v4 = With::Raw(0x8000, &[1, 0, 0, 0]);
    for wishes in [
        [With::Token(7), even],
        [With::Token(7), With::Family(IPV4)],
        [With::Token(7), With::BothFamilies],
        [With::Family(IPV4), With::BothFamilies],
        [pair, With::BothFamilies],
        [even, additional_v4],
        [even, With::Raw(0x000d, &[1])],
    ] {
        assert_eq!(node.ask(&alice, ALLOCATE, &[UDP, wishes[0], wishes[1]]).error(), Some(400), "{wishes:?}");
    }
    node.assert_idle();
}

#[test]
fn each_quota_is_enforced_and_released() {
    let limits: [fn(&mut TurnServerConfig) -> &mut usize; 3] = [
        |config| &mut config.allocations,
        |config| &mut config.user_allocations,
        |config| &mut config.address_allocations,
    ];
    let elsewhere = [198, 51, 100, 2];
    // The same user at another address and with other credentials, another user at the same address, and neither.
    let others =
        [User::until("alice", 2, 1_900_000_000).at(elsewhere), User::new("bob", 3), User::new("bob", 4).at(elsewhere)];
    for (limit, refused) in limits.into_iter().zip([[true, true, true], [true, false, false], [false, true, false]]) {
        let mut node = Node::with(|settings| *limit(&mut settings.config) = 1);
        let alice = User::new("alice", 1);
        for (other, is_refused) in others.iter().zip(refused) {
            node.allocate(&alice);
            assert_eq!(node.ask(other, ALLOCATE, &[UDP]).error(), is_refused.then_some(486));
            node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
            node.ask(other, REFRESH, &[With::Lifetime(0)]);
            node.allocate(other);
            node.ask(other, REFRESH, &[With::Lifetime(0)]);
            node.assert_idle();
        }
    }
}

#[test]
fn without_a_public_address_or_while_draining_no_allocation_is_made() {
    let (alice, bob) = (User::new("alice", 1), User::new("bob", 2));
    let mut node = Node::with(|settings| settings.public = [None; 2]);
    for wish in [With::Family(IPV4), With::Family(IPV6), With::BothFamilies] {
        assert_eq!(node.ask(&alice, ALLOCATE, &[UDP, wish]).error(), Some(508));
    }
    let mut node = Node::new();
    let relay = node.allocate(&alice);
    node.shared.drain(true);
    assert_eq!(node.ask(&bob, ALLOCATE, &[UDP]).error(), Some(508));
    assert_eq!(node.ask(&alice, REFRESH, &[]).error(), None);
    node.permit(&alice, peer(1));
    assert_eq!(node.receive_from_peer(relay, peer(1), b"goes on").len(), 1);
    node.shared.drain(false);
    node.allocate(&bob);
}

#[test]
fn the_port_after_an_even_one_is_reserved_for_the_client_with_the_token() {
    for family in [IPV4, IPV6] {
        let (mut node, alice) = (Node::new(), User::new("alice", 1));
        let pair = node.ask(&alice, ALLOCATE, &[UDP, With::Family(family), With::EvenPort { and_next: true }]);
        let (even, token) = (pair.relayed()[0], pair.token().unwrap());
        assert_eq!(even.port() % 2, 0);
        let [second, third] = [2, 3].map(|port| User::new("alice", port));
        let odd = node.ask(&second, ALLOCATE, &[UDP, With::Token(token)]).relayed()[0];
        assert_eq!((odd.ip(), odd.port()), (even.ip(), even.port() + 1));
        assert_eq!(node.ask(&third, ALLOCATE, &[UDP, With::Token(token)]).error(), Some(508));
    }
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let token = node.ask(&alice, ALLOCATE, &[UDP, With::EvenPort { and_next: true }]).token().unwrap();
    node.ask(&alice, REFRESH, &[With::Lifetime(0)]);
    node.pass(30);
    assert_eq!(node.ask(&alice, ALLOCATE, &[UDP, With::Token(token)]).error(), Some(508));
    node.assert_idle();
}

#[test]
fn a_pair_is_refused_when_too_many_ports_are_reserved() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let others = Ports::new(&(1..=2000));
    let reserve =
        |user| node.shared.reservations.add(UserDigest(user), Family::V4, others.take().unwrap(), node.now.monotonic);
    assert_eq!((0..).take_while(|user| reserve(*user).is_some()).count(), 1000);
    assert_eq!(node.ask(&alice, ALLOCATE, &[UDP, With::EvenPort { and_next: true }]).error(), Some(508));
    node.assert_idle();
    let even = node.ask(&alice, ALLOCATE, &[UDP, With::EvenPort { and_next: false }]);
    assert_eq!((even.relayed()[0].port() % 2, even.token()), (0, None));
}

#[test]
fn ports_of_other_programs_are_skipped_and_all_others_are_used() {
    let mut node = Node::new();
    let busy = [50_000, 50_002, 50_004, 50_006, 50_008, 50_010, 50_012, 50_014];
    node.sockets.busy.extend(busy.map(|port| (Family::V4, port)));
    let user = |index| User::new("alice", index);
    for index in 0..2 {
        let even = node.ask(&user(index), ALLOCATE, &[UDP, With::EvenPort { and_next: index == 0 }]);
        assert!([50_016, 50_018].contains(&even.relayed()[0].port()));
    }
    node.pass(30);
    node.sweep();
    for index in 2..12 {
        node.allocate(&user(index));
    }
    assert_eq!(node.sockets.open.len(), PORTS - busy.len());
    assert_eq!(node.ask(&user(12), ALLOCATE, &[UDP]).error(), Some(508));
}

#[test]
fn a_client_that_names_no_family_gets_ipv6_from_a_server_without_ipv4() {
    let (mut node, alice) = (Node::with(|settings| settings.public[0] = None), User::new("alice", 1));
    assert_eq!(node.allocate(&alice).ip(), PUBLIC[1]);
    assert_eq!(Node::new().allocate(&alice).ip(), PUBLIC[0]);
}

#[test]
fn allocations_at_a_public_address_end_when_the_server_gets_another() {
    let (mut node, alice, bob) = (Node::new(), User::new("alice", 1), User::new("bob", 2));
    node.allocate(&alice);
    node.ask(&bob, ALLOCATE, &[UDP, With::Family(IPV6)]);
    let public = [Some([192, 0, 2, 9].into()), Some(PUBLIC[1])];
    node.shared.set_public(public);
    node.workers[0].end_moved(public, &mut node.sockets);
    assert_eq!([&alice, &bob].map(|user| node.ask(user, REFRESH, &[]).error()), [Some(437), None]);
    assert_eq!(Some(node.allocate(&alice).ip()), public[0]);
}
