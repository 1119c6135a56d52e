//! Tests of listing and ending allocations.

use std::net::SocketAddr;
use std::time::Duration;

use stun_types::AddressFamily::IPV4;
use turn_types::message::{ALLOCATE, REFRESH};

use super::messages::{UDP, User, With, send};
use super::support::{Node, peer};
use crate::{AllocationInfo, Selector, Transport};

fn describe(node: &Node, relayed: SocketAddr) -> Option<AllocationInfo> {
    node.workers[0].describe(relayed, node.now.monotonic)
}

#[test]
fn an_allocation_is_described_with_its_traffic_and_the_rest_of_its_life() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relayed = node.allocate(&alice);
    node.permit(&alice, peer(1));
    node.receive(&alice, &send(&[With::Peer(peer(1)), With::Data(b"out")]));
    node.receive(&alice, &send(&[With::Peer(peer(2)), With::Data(b"not permitted")]));
    node.receive_from_peer(relayed, peer(1), b"back");
    let expected = AllocationInfo {
        relayed: vec![relayed],
        user: "alice".to_owned(),
        client: alice.client.address,
        transport: Transport::Udp,
        lifetime: Duration::from_secs(600),
        in_use: true,
        bytes: [3, 4],
    };
    assert_eq!(describe(&node, relayed).as_ref(), Some(&expected));
    node.pass(30);
    let idle = AllocationInfo { lifetime: Duration::from_secs(570), in_use: false, ..expected };
    assert_eq!(describe(&node, relayed), Some(idle));
}

#[test]
fn an_allocation_of_both_families_is_found_by_its_first_address_only() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let relayed = node.ask(&alice, ALLOCATE, &[UDP, With::BothFamilies]).relayed();
    assert_eq!(describe(&node, relayed[0]).unwrap().relayed, relayed);
    assert_eq!(describe(&node, relayed[1]), None);
    node.ask(&alice, REFRESH, &[With::Family(IPV4), With::Lifetime(0)]);
    assert_eq!(describe(&node, relayed[0]), None);
    assert_eq!(describe(&node, relayed[1]).unwrap().relayed, relayed[1..]);
}

#[test]
fn allocations_are_ended_by_user_or_by_any_of_their_addresses() {
    let mut node = Node::new();
    // The same user with two credentials.
    let (alice, again, bob) = (User::new("alice", 1), User::until("alice", 2, 1_900_000_000), User::new("bob", 3));
    node.allocate(&alice);
    node.allocate(&again);
    let relayed = node.ask(&bob, ALLOCATE, &[UDP, With::BothFamilies]).relayed();
    let mut end = |which: Selector| node.workers[0].end_selected(&which, &mut node.sockets);
    assert_eq!(end(Selector::User("ali".to_owned())), 0);
    assert_eq!(end(Selector::User("alice".to_owned())), 2);
    assert_eq!(end(Selector::Relayed(peer(1))), 0);
    assert_eq!(end(Selector::Relayed(relayed[1])), 1);
    node.assert_idle();
}
