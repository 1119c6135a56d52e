//! Tests of datagrams that wait for the answers of other nodes.

use stun_types::message::Method;
use turn_types::message::{ALLOCATE, REFRESH};

use super::messages::{UDP, User, With, on_channel};
use super::nodes::{Nodes, run};
use super::support::{Sent, peer};
use crate::look_ups::{Answer, Location, Purpose};
use crate::quota::UserDigest;
use waystation_domain::clock::Millis;

/// Two nodes. The test answers the questions of the second.
struct Pair {
    nodes: Nodes,
}

impl Pair {
    fn new() -> Self {
        Self { nodes: Nodes::with(2, |settings| settings.config.user_allocations = 2) }
    }

    /// Sends a request that must wait.
    fn request(&mut self, user: &User, method: Method, attributes: &[With<'_>]) {
        let request = self.nodes.0[1].node.signed(user, method, attributes);
        assert_eq!(self.nodes.receive(1, user, &request), []);
    }

    /// Answers the next question, and returns what leaves the cluster because of it.
    fn answer(&mut self, answer: Answer) -> Vec<Sent> {
        let question = self.nodes.0[1].questions.try_recv().unwrap();
        self.nodes.resume(1, question, answer).into_iter().map(|(_, sent)| sent).collect()
    }

    /// Answers the next question, and returns the error of the one response that follows.
    fn error_after(&mut self, answer: Answer) -> Option<u16> {
        let sent = self.answer(answer);
        let [Sent::ToClient(_, response)] = &sent[..] else { panic!("{sent:?}") };
        response.error()
    }

    fn now(&self) -> Millis {
        self.nodes.0[1].node.now.monotonic
    }
}

fn at_first(since: Millis) -> Answer {
    Answer::Location(Location::At(run(1), since))
}

fn of_alice(allocations: usize) -> Answer {
    Answer::Allocations(UserDigest::of("alice"), allocations)
}

#[test]
fn an_allocation_waits_for_the_count_of_its_user() {
    let mut pair = Pair::new();
    for (port, elsewhere, error) in [(1, 2, Some(486)), (2, 1, None), (3, 1, Some(486))] {
        pair.request(&User::new("alice", port), ALLOCATE, &[UDP]);
        assert_eq!(pair.error_after(of_alice(elsewhere)), error);
    }
}

#[test]
fn a_client_that_leaves_while_its_user_is_counted_gets_no_allocation() {
    let (mut pair, alice) = (Pair::new(), User::new("alice", 1));
    pair.request(&alice, ALLOCATE, &[UDP]);
    let node = &mut pair.nodes.0[1].node;
    node.workers[0].end(alice.client, &mut node.sockets);
    assert_eq!(pair.answer(of_alice(0)), []);
    pair.nodes.0[1].node.assert_idle();
}

#[test]
fn data_of_a_moved_client_waits_for_one_look_up_and_not_for_later_ones() {
    let (mut pair, alice, data) = (Pair::new(), User::new("alice", 1), on_channel(0x4000, b"out"));
    pair.nodes.allocate(0, &alice);
    pair.nodes.0[0].node.bind(&alice, 0x4000, peer(1));
    (0..3).for_each(|_| assert_eq!(pair.nodes.receive(1, &alice, &data), []));
    assert_eq!(pair.answer(at_first(Millis(0))).len(), 3);
    assert_eq!(pair.nodes.receive(1, &alice, &data).len(), 1);
    assert!(pair.nodes.0[1].questions.is_empty());
    pair.nodes.pass(3);
    assert_eq!(pair.nodes.receive(1, &alice, &data).len(), 1);
    pair.answer(Answer::Location(Location::Unknown));
    assert_eq!(pair.nodes.receive(1, &alice, &data).len(), 1, "a silent node changes nothing");
}

#[test]
fn a_request_is_refused_only_if_all_nodes_have_denied_its_client() {
    let (mut pair, alice) = (Pair::new(), User::new("alice", 1));
    pair.request(&alice, REFRESH, &[]);
    assert_eq!(pair.answer(Answer::Location(Location::Unknown)), []);
    pair.request(&alice, REFRESH, &[]);
    assert_eq!(pair.error_after(Answer::Location(Location::Nowhere)), Some(437));
    pair.nodes.allocate(0, &alice);
    pair.nodes.pass(1);
    pair.request(&alice, REFRESH, &[]);
    assert_eq!(pair.error_after(at_first(Millis(0))), None);
}

/// WebRTC uses one socket for several servers.
#[test]
fn a_repeated_release_does_not_end_an_older_allocation_at_another_node() {
    let (mut pair, alice) = (Pair::new(), User::new("alice", 1));
    pair.nodes.allocate(0, &alice);
    pair.request(&alice, ALLOCATE, &[UDP]);
    assert_eq!(pair.error_after(of_alice(1)), None);
    assert_eq!(pair.nodes.ask(1, &alice, REFRESH, &[With::Lifetime(0)]).error(), None);
    let released = pair.now();
    pair.request(&alice, REFRESH, &[With::Lifetime(0)]);
    assert_eq!(pair.error_after(at_first(released)), Some(437));
    pair.nodes.pass(1);
    pair.request(&alice, REFRESH, &[]);
    assert_eq!(pair.error_after(at_first(pair.now())), None, "a newer one is meant");
}

#[test]
fn look_ups_for_strangers_are_bounded_and_leave_room_for_requests() {
    let (mut pair, alice) = (Pair::new(), User::new("alice", 1));
    let flood = |pair: &mut Pair, ports: std::ops::Range<u16>| {
        for port in ports {
            let mut stranger = alice.clone();
            stranger.client.address.set_port(port);
            pair.nodes.receive(1, &stranger, &on_channel(0x4000, b"out"));
        }
        let asked = pair.nodes.0[1].questions.len();
        (0..asked).for_each(|_| drop(pair.answer(Answer::Location(Location::Nowhere))));
        asked
    };
    let asked = [10_000..12_000, 12_000..14_000, 14_000..16_000].map(|ports| flood(&mut pair, ports));
    assert_eq!(asked, [1_024, 976, 0], "at once, and in a second");
    pair.request(&alice, REFRESH, &[]);
    assert_eq!(pair.nodes.0[1].questions.try_recv().unwrap().purpose, Purpose::Request);
    pair.nodes.pass(1);
    assert_eq!(flood(&mut pair, 10_000..10_010), 0, "the answers are kept");
    assert_eq!(flood(&mut pair, 16_000..16_010), 10);
}
