//! Tests of clients whose datagrams come in at another node than the one with their allocation.

use std::net::SocketAddr;

use stun_types::message::{BINDING, MessageWrite as _};
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH};

use super::messages::{Response, UDP, User, With, on_channel, request, send};
use super::nodes::{Nodes, member, run};
use super::support::{Node, Sent, peer};
use crate::Transport;
use crate::look_ups::Location;
use crate::nodes::LINK_INFO_KEY;
use waystation_domain::clock::Millis;

/// Two nodes, and a client of the first with a channel to a peer.
fn called() -> (Nodes, User, SocketAddr) {
    let (mut nodes, alice) = (Nodes::new(2), User::new("alice", 1));
    let relay = nodes.allocate(0, &alice);
    nodes.0[0].node.bind(&alice, 0x4000, peer(1));
    (nodes, alice, relay)
}

#[test]
fn a_client_keeps_its_allocation_when_its_datagrams_arrive_at_another_node() {
    let (mut nodes, alice, relay) = called();
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[With::Lifetime(1200)]).lifetime(), Some(1200));
    assert_eq!(nodes.ask(1, &alice, CREATE_PERMISSION, &[With::Peer(peer(2))]).error(), None);
    assert_eq!(nodes.ask(1, &alice, CHANNEL_BIND, &[With::Channel(0x4001), With::Peer(peer(3))]).error(), None);
    for (datagram, to) in [
        (on_channel(0x4000, b"out"), peer(1)),
        (on_channel(0x4001, b"out"), peer(3)),
        (send(&[With::Peer(peer(2)), With::Data(b"out")]), peer(2)),
    ] {
        assert_eq!(nodes.send(1, &alice, &datagram), [(0, Sent::ToPeer(relay.port(), to, b"out".to_vec()))]);
    }

    // Data for the client is sent by the node at which its requests come in.
    let sent = nodes.0[0].node.receive_from_peer(relay, peer(1), b"in");
    let on_channel = Response(on_channel(0x4000, b"in"));
    assert_eq!(nodes.deliver(0, sent), [(1, Sent::ToClient(alice.client, on_channel))]);
    let sent = nodes.0[0].node.receive_from_peer(relay, peer(2), b"in");
    let left = nodes.deliver(0, sent);
    let [(1, Sent::ToClient(client, indication))] = &left[..] else { panic!("{left:?}") };
    assert_eq!((*client, indication.data()), (alice.client, (peer(2), b"in".to_vec())));

    assert_eq!(nodes.ask(1, &alice, REFRESH, &[With::Lifetime(0)]).error(), None);
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), Some(437));
    nodes.0.iter().for_each(|node| node.node.assert_idle());
}

#[test]
fn a_moved_client_is_not_refused_while_its_node_may_only_be_paused() {
    let (mut nodes, alice, _) = called();
    // A node that is paused for a few seconds counts as dead meanwhile.
    nodes.0[1].set_view(Vec::new());
    let refresh = nodes.0[1].node.signed(&alice, REFRESH, &[]);
    assert_eq!(nodes.send(1, &alice, &refresh), []);
    nodes.gossip();
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), None);

    nodes.0[1].set_view(Vec::new());
    nodes.pass(10);
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), Some(437));
}

#[test]
fn a_moved_client_is_not_refused_if_its_node_returns_to_the_view_after_another() {
    let (mut nodes, alice) = (Nodes::new(3), User::new("alice", 1));
    nodes.allocate(0, &alice);
    nodes.0[1].set_view(Vec::new());
    nodes.pass(10);
    let third = nodes.0[2].published();
    nodes.0[1].set_view(vec![third]);
    let refresh = nodes.0[1].node.signed(&alice, REFRESH, &[]);
    assert_eq!(nodes.send(1, &alice, &refresh), []);
    nodes.gossip();
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), None);
}

#[test]
fn a_moved_client_is_not_refused_while_its_node_is_silent() {
    let (mut nodes, alice) = (Nodes::new(3), User::new("alice", 1));
    nodes.allocate(2, &alice);
    let silent = nodes.0.remove(2);
    let refresh = nodes.0[1].node.signed(&alice, REFRESH, &[]);
    assert_eq!(nodes.send(1, &alice, &refresh), []);
    nodes.0.push(silent);
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), None);
}

/// The address of another client can be forged, and the number of a channel guessed.
#[test]
fn only_a_signed_request_changes_the_ingress_of_a_client() {
    let (mut nodes, alice, relay) = called();
    let mallory = User { client: alice.client, ..User::new("mallory", 1) };
    let unsigned = request(REFRESH, &[]).finish();
    for forged in
        [on_channel(0x4001, b"not bound"), send(&[With::Peer(peer(9)), With::Data(b"not permitted")]), unsigned]
    {
        nodes.send(1, &alice, &forged);
        assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);
    }
    assert_eq!(nodes.ask(1, &mallory, REFRESH, &[With::Lifetime(0)]).error(), Some(441));
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);

    // Data on a channel may be the client's own, if a balancer has moved it. So data for the client takes both ways.
    nodes.send(1, &alice, &on_channel(0x4000, b"out"));
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0, 1]);
    nodes.pass(10);
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);

    nodes.send(1, &alice, &on_channel(0x4000, b"out"));
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), None);
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [1]);
    nodes.send(0, &alice, &on_channel(0x4000, b"out"));
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0, 1]);
    assert_eq!(nodes.ask(0, &alice, REFRESH, &[]).error(), None);
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);
}

/// A recorded request can be sent again from the client's address.
#[test]
fn a_replayed_request_does_not_change_the_ingress_and_the_client_gets_a_new_nonce() {
    let (mut nodes, alice, relay) = called();
    let recorded = nodes.0[0].node.signed(&alice, REFRESH, &[]);
    nodes.send(0, &alice, &recorded);
    let left = nodes.send(1, &alice, &recorded);
    let [(1, Sent::ToClient(_, refused))] = &left[..] else { panic!("{left:?}") };
    assert_eq!(refused.error(), Some(438));
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);

    // The second copy may be the client's own, if a balancer has moved it between two attempts.
    let signed_anew = alice.sign(request(REFRESH, &[]), &refused.nonce().unwrap());
    assert_eq!(nodes.send(1, &alice, &signed_anew).len(), 1);
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [1]);
    for recorded in [recorded, signed_anew] {
        nodes.send(0, &alice, &recorded);
        assert_eq!(nodes.data_reaches(0, relay, peer(1)), [1]);
    }
}

/// It can be recorded at that port, and sent again from this one.
#[test]
fn an_allocate_request_with_the_nonce_of_another_port_does_not_change_the_ingress() {
    let (mut nodes, alice, relay) = called();
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), None);
    nodes.pass(1);
    let Node { shared, now, .. } = &nodes.0[0].node;
    let nonce = shared.nonces.make_for_all_ports(User::new("alice", 2).client.address, now.wall);
    let recorded = alice.sign(request(ALLOCATE, &[UDP]), &nonce);
    assert_eq!(nodes.0[0].node.response(&alice, &recorded).unwrap().error(), Some(438));
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [1]);
}

#[test]
fn a_moved_client_gets_a_new_nonce_once_also_if_the_clock_was_set_back() {
    let (mut nodes, alice, relay) = called();
    for node in &mut nodes.0 {
        node.node.now.wall.0 -= 2 * 3_600_000;
    }
    let refresh = nodes.0[1].node.signed(&alice, REFRESH, &[]);
    let left = nodes.send(1, &alice, &refresh);
    let [(1, Sent::ToClient(_, refused))] = &left[..] else { panic!("{left:?}") };
    assert_eq!(refused.error(), Some(438));
    let signed_anew = alice.sign(request(REFRESH, &[]), &refused.nonce().unwrap());
    let left = nodes.send(1, &alice, &signed_anew);
    let [(1, Sent::ToClient(_, response))] = &left[..] else { panic!("{left:?}") };
    assert_eq!(response.error(), None);
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [1]);
}

#[test]
fn a_datagram_is_handed_over_once_although_two_nodes_have_located_its_client_at_each_other() {
    let (mut nodes, alice) = (Nodes::new(2), User::new("alice", 1));
    for (linked, other) in nodes.0.iter_mut().zip([run(2), run(1)]) {
        let Node { workers, now, .. } = &mut linked.node;
        workers[0].look_ups.locations.insert(alice.client, (Location::At(other, Millis(0)), now.monotonic));
    }
    for at in [0, 1] {
        assert!(nodes.send(at, &alice, &on_channel(0x4000, b"out")).is_empty());
        assert_eq!(
            nodes.0.iter().map(|node| node.node.shared.metrics.turn.handed_over.get()).sum::<u64>(),
            at as u64 + 1
        );
    }
}

/// WebRTC uses one socket for several servers.
#[test]
fn a_client_may_have_allocations_at_two_nodes_and_end_one() {
    let (mut nodes, alice, relay) = called();
    assert_eq!(nodes.ask(1, &alice, ALLOCATE, &[UDP]).error(), None);
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[With::Lifetime(0)]).error(), None);
    // The response was lost, so the client repeats the request.
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[With::Lifetime(0)]).error(), Some(437));
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);
    nodes.pass(60);
    nodes.sweep();
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), None, "later it is one that a balancer has sent there");
}

#[test]
fn of_several_allocations_at_other_nodes_the_newest_gets_the_datagrams() {
    for (older, newer) in [(0, 1), (1, 0)] {
        let (mut nodes, alice) = (Nodes::new(3), User::new("alice", 1));
        nodes.allocate(older, &alice);
        nodes.pass(1);
        nodes.allocate(newer, &alice);
        assert_eq!(nodes.ask(2, &alice, REFRESH, &[With::Lifetime(0)]).error(), None);
        nodes.0[newer].node.assert_idle();
    }
}

#[test]
fn tcp_clients_and_binding_requests_are_served_at_the_node_that_they_reach() {
    let (mut nodes, alice, _) = called();
    let mut over_tcp = alice.clone();
    over_tcp.client.transport = Transport::Tcp;
    assert_eq!(nodes.ask(1, &over_tcp, REFRESH, &[]).error(), Some(437));
    assert!(nodes.send(1, &over_tcp, &on_channel(0x4000, b"out")).is_empty());
    let binding = request(BINDING, &[]).finish();
    assert_eq!(nodes.send(1, &alice, &binding).len(), 1);
    assert_eq!(nodes.0[1].node.shared.metrics.turn.handed_over.get(), 0);
}

#[test]
fn the_worker_with_the_allocation_gets_what_another_has_received() {
    let (mut nodes, mut alice) = (Nodes::new(2), User::new("alice", 1));
    alice.worker = 1;
    nodes.allocate(0, &alice);
    let refresh = nodes.0[1].node.signed(&alice, REFRESH, &[]);
    let sent = nodes.send(1, &alice, &refresh);
    let [(0, Sent::FromClient(1, node, from, to, datagram))] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((node, *from, to.ip(), datagram), (&run(2), alice.client.address, alice.client.server, &refresh));
}

#[test]
fn a_node_without_a_link_gets_no_datagrams() {
    let (mut nodes, alice, _) = called();
    let mut unlinked = nodes.0[0].published();
    unlinked.info.extras.remove(LINK_INFO_KEY);
    nodes.0[1].set_view(vec![unlinked]);
    assert_eq!(nodes.ask(1, &alice, REFRESH, &[]).error(), Some(437));
}

#[test]
fn nothing_is_looked_up_if_no_other_node_has_a_turn_server() {
    let (mut nodes, alice) = (Nodes::new(1), User::new("alice", 1));
    nodes.0[0].set_view(vec![member(2, None)]);
    assert_eq!(nodes.0[0].node.ask(&alice, REFRESH, &[]).error(), Some(437));
    nodes.0[0].node.allocate(&alice);
    assert!(nodes.0[0].questions.is_empty());
}
