//! Tests of the log of refusals: each names the setting behind it, or its cause.

use std::io::Read;
use std::sync::Arc;

use stun_types::AddressFamily::IPV6;
use stun_types::message::{BINDING, MessageWrite as _};
use turn_types::message::{ALLOCATE, CREATE_PERMISSION, REFRESH};

use super::messages::{START, UDP, User, With, request};
use super::support::{Node, PORTS, peer};
use crate::TurnSettings;
use waystation_config::{Config, Secret};

/// The log of a node while it handles `requests` twice.
fn logged(change: impl FnOnce(&mut TurnSettings), requests: impl Fn(&mut Node)) -> String {
    let mut node = Node::with(change);
    node.shared.metrics.refusal_log.set_values(&Config::from_pairs([]).unwrap());
    let (mut log, writer) = std::io::pipe().unwrap();
    // With only one subscriber, `tracing` disables a log statement for all threads if another test reaches it first.
    let _second = tracing::subscriber::set_default(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(writer)).finish();
    tracing::subscriber::with_default(subscriber, || (0..2).for_each(|_| requests(&mut node)));
    let mut lines = String::new();
    log.read_to_string(&mut lines).unwrap();
    lines
}

#[track_caller]
fn assert_one_line(lines: &str, expected: &str) {
    assert_eq!(lines.lines().filter(|line| line.contains(expected)).count(), 1, "{expected}: {lines}");
}

#[test]
fn a_refused_allocation_is_logged_once_with_its_setting() {
    let allocate = |node: &mut Node| {
        let alice = User::new("alice", 1);
        let request = node.signed(&alice, ALLOCATE, &[UDP, With::Family(IPV6)]);
        assert!(node.response(&alice, &request).unwrap().error().is_some());
    };
    assert_one_line(&logged(|settings| settings.secret = Secret::new(b"another"), allocate), "RELAY_TURN_SECRET");
    assert_one_line(&logged(|settings| settings.public = [None; 2], allocate), "RELAY_TURN_PUBLIC_IP");
    assert_one_line(&logged(|settings| settings.public[1] = None, allocate), "RELAY_TURN_PUBLIC_IP");
    let without_ports = |node: &mut Node| {
        let _all: Vec<_> = (0..PORTS).map(|_| node.shared.ports[1].take()).collect();
        allocate(node);
    };
    assert_one_line(&logged(|_| {}, without_ports), "RELAY_TURN_PORT_RANGE_START=49152 or RELAY_TURN_PORT_RANGE_END");
}

#[test]
fn a_socket_that_cannot_be_opened_is_logged_with_its_error_and_not_as_a_lack_of_ports() {
    let lines = logged(
        |_| {},
        |node| {
            node.sockets.error = Some(rustix::io::Errno::MFILE);
            assert_eq!(node.ask(&User::new("alice", 1), ALLOCATE, &[UDP]).error(), Some(508));
        },
    );
    assert_one_line(&lines, "Too many open files");
    assert_eq!(lines.lines().count(), 1, "{lines}");
}

#[test]
fn a_refused_peer_is_logged_once_with_its_list() {
    let deny = |settings: &mut TurnSettings| settings.peers.denied.push(peer(1).ip().to_string().parse().unwrap());
    let lines = logged(deny, |node| {
        let alice = User::new("alice", 1);
        node.ask(&alice, ALLOCATE, &[UDP]);
        for peer in [peer(1), ([10, 0, 0, 1], 80).into()] {
            assert_eq!(node.ask(&alice, CREATE_PERMISSION, &[With::Peer(peer)]).error(), Some(403));
        }
    });
    assert_one_line(&lines, "RELAY_TURN_DENIED_PEERS");
    assert_one_line(&lines, "RELAY_TURN_ALLOWED_PEERS");
}

#[test]
fn a_refusal_without_a_setting_is_logged_once_with_its_cause() {
    let lines = logged(
        |_| {},
        |node| {
            let alice = User::new("alice", 1);
            node.ask(&User::until("late", 2, START), ALLOCATE, &[UDP]);
            node.ask(&alice, ALLOCATE, &[With::Transport(6)]);
            node.ask(&alice, ALLOCATE, &[]);
            node.ask(&alice, REFRESH, &[]);
            node.receive(&alice, b"\xff");
            node.receive(&alice, &request(BINDING, &[With::Raw(0x0003, &[0, 0, 0, 6])]).finish());
        },
    );
    for cause in ["check the clocks", "over TCP", "is invalid", "has ended", "neither STUN nor TURN", "CHANGE-REQUEST"]
    {
        assert_one_line(&lines, cause);
    }
}
