//! Tests of requests that two nodes have delivered to the vault, which answers only one of them.

use super::pair::*;
use super::support::*;
use crate::state::{AnswerVerdict, Effect, VaultState};
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;

/// The nodes that are sent an answer.
fn answers(effects: &[Effect]) -> Vec<usize> {
    let nodes = effects.iter().filter_map(|effect| match effect {
        Effect::SendFrame(Remote::Node(node), Body::Answer(_)) => Some(number_of(node)),
        _ => None,
    });
    nodes.collect()
}

/// A request that was delivered to the vault at node 1, and again at node 0, its origin, where the vault has opened a
/// newer socket. Node 1 has not been told of that socket.
fn delivered_at_both() -> (Pair, Client) {
    let (mut pair, newer) = (Pair::with(&["r1"]), Client::new());
    open(&mut pair.origin, 2, &newer);
    pair.origin.call(VaultState::handle_handover_done);
    assert_eq!(
        (pair.vault.received(), newer.received()),
        (vec!["r1 from 10.0.0.1".into()], vec!["r1 from 10.0.0.1".into()])
    );
    (pair, newer)
}

#[test]
fn previous_nodes_of_a_request_are_told_of_its_answer() {
    let (mut pair, _) = delivered_at_both();
    let answer = |node: &mut Node| node.answer("r1", "done");
    let (verdict, effects) = answer(&mut pair.origin);
    assert_eq!((verdict, answers(&effects)), (AnswerVerdict::Stored, vec![1]));
    pair.carry(0, effects);
    assert_eq!(answer(&mut pair.home).0, AnswerVerdict::Stray, "it has nothing open any more");
    // The first answer may have been lost, so a repeated one is sent again.
    assert_eq!(answers(&answer(&mut pair.origin).1), [1]);
}

#[test]
fn the_previous_home_is_told_of_the_answer_for_its_own_agent() {
    let mut pair = Pair::with(&["r1"]);
    let (other, newer) = (Agent::new(1), Client::new());
    pair.home.submit(other.request("r1"));
    assert_eq!(other.received(), [accepted("r1")]);
    open(&mut pair.origin, 2, &newer);
    pair.origin.call(VaultState::handle_handover_done);
    let effects = pair.origin.answer("r1", "answer to r1").1;
    pair.carry(0, effects);
    assert_eq!((pair.agent.received(), other.received()), (vec![accepted("r1"), answered("r1")], vec![answered("r1")]));
}

#[test]
fn an_answer_that_was_lost_with_a_link_is_asked_for_at_the_previous_node() {
    let (mut pair, _) = delivered_at_both();
    let find = Effect::FindAnswer("r1".into(), pair.agent.id("r1"));
    assert_eq!(pair.origin.link_up(&remote(1)), [find]);
    assert_eq!(pair.origin.link_up(&remote(2)), [], "that one never had it");
    let effects = pair.origin.answer_not_found(&pair.agent, "r1");
    assert_eq!((effects, pair.origin.counters()[3]), (vec![], 1), "it waits for the vault as before");
}

#[test]
fn a_node_that_has_died_is_told_of_no_answer() {
    let (mut pair, _) = delivered_at_both();
    pair.origin.lose(&remote(1));
    let effects = pair.origin.answer("r1", "done").1;
    assert_eq!(answers(&effects), [0; 0]);
}

#[test]
fn the_last_four_nodes_of_a_request_are_told_of_its_answer() {
    let mut pair = Pair::with(&["r1"]);
    for node in 2..8 {
        pair.origin.registered_at(node, LIVE, node as u64);
    }
    open(&mut pair.origin, 9, &Client::new());
    let effects = pair.origin.answer("r1", "done").1;
    assert_eq!(answers(&effects), [7, 6, 5, 4]);
}
