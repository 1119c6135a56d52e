//! Tests of requests to sign, which a vault gets only once.

use super::pair::*;
use super::support::*;
use crate::state::{AnswerVerdict, Effect, LookupResult, Polled, Session, VaultState};
use waystation_cluster::proto::frame::Body;

fn lost(name: &str) -> AgentFrame {
    AgentFrame::Error("RELAY_OUTCOME_UNKNOWN".to_owned(), name.to_owned())
}

/// Submits the request `r1` at the origin, and returns the effects before any frame is carried.
fn submit(pair: &mut Pair) -> Vec<Effect> {
    pair.origin.submit(pair.agent.request_to_sign("r1"));
    pair.origin.located(at(1, 1))
}

/// A lone node whose vault has got `r1`, and has then lost its socket.
fn interrupted() -> (Node, Agent) {
    let (mut node, agent, vault) = (Node::alone(), Agent::new(1), Client::new());
    open(&mut node, 1, &vault);
    node.submit(agent.request_to_sign("r1"));
    assert_eq!((vault.received().len(), agent.received()), (1, vec![accepted("r1")]));
    node.close(1, false);
    (node, agent)
}

/// The vault's node dies, and the vault registers at the origin. Returns the requests that it gets there.
fn fail_over(pair: &mut Pair) -> Vec<String> {
    let vault = Client::new();
    pair.origin.lose(&remote(1));
    open(&mut pair.origin, 2, &vault);
    pair.origin.call(VaultState::handle_handover_done);
    vault.received()
}

#[test]
fn an_unanswered_request_fails_after_the_grace_and_a_late_answer_is_kept_for_a_retry() {
    let ((mut node, agent), vault) = (interrupted(), Client::new());
    open(&mut node, 2, &vault);
    for expected in [vec![lost("r1")], vec![accepted("r1"), lost("r1")]] {
        node.now = node.now.plus(GRACE);
        node.call(VaultState::handle_timer);
        assert_eq!(agent.received(), expected);
        assert_eq!(node.state.poll(&"r1".into(), &agent.submitter, START), Polled::Lost);
        if expected.len() == 1 {
            node.submit(agent.request_to_sign("r1"));
        }
    }
    assert_eq!(node.answer("r1", "answer to r1").0, AnswerVerdict::Stray);
    node.submit(agent.request_to_sign("r1"));
    assert_eq!((agent.received(), vault.received()), (vec![answered("r1")], vec![]));
}

#[test]
fn a_retry_after_the_error_reaches_a_vault_that_recognises_repeats() {
    let ((mut node, agent), vault) = (interrupted(), Client::new());
    node.now = node.now.plus(GRACE);
    node.call(VaultState::handle_timer);
    assert_eq!(agent.received(), [lost("r1")]);
    node.open(Session { deduplicates: true, ..session(2, 2, &vault) });
    node.submit(agent.request_to_sign("r1"));
    assert_eq!(vault.received().len(), 1);
}

#[test]
fn a_request_is_not_repeated_after_its_answer_was_evicted() {
    let ((mut node, agent), vault) = (interrupted(), Client::new());
    open(&mut node, 2, &vault);
    node.answer("r1", "answer to r1");
    node.call(|state, context| state.forget(&"r1".into(), agent.id("r1"), context));
    node.submit(agent.request_to_sign("r1"));
    assert_eq!(vault.received(), [""; 0]);
}

#[test]
fn a_request_that_may_have_reached_a_dead_node_is_not_sent_again() {
    let mut pair = Pair::new();
    submit(&mut pair);
    assert_eq!(fail_over(&mut pair), [""; 0]);
}

#[test]
fn a_request_that_the_link_has_refused_survives_the_death_of_the_node() {
    let mut pair = Pair::new();
    let effects = submit(&mut pair);
    let [Effect::SendFrame(to, body @ Body::Deliver(_))] = &effects[..] else { panic!("{effects:?}") };
    pair.origin.call(|state, context| state.handle_send_failed(to, body, context));
    assert_eq!(fail_over(&mut pair).len(), 1);
}

#[test]
fn a_request_that_waited_for_its_vault_survives_the_death_of_the_node() {
    let mut pair = Pair::new();
    pair.home.close(1, false);
    let effects = submit(&mut pair);
    pair.carry(0, effects);
    assert_eq!(pair.agent.received(), [accepted("r1")]);
    assert_eq!(fail_over(&mut pair).len(), 1);
}

#[test]
fn a_request_that_a_draining_node_has_held_back_is_delivered_once_by_the_next() {
    for is_origin_first in [false, true] {
        let (mut pair, mut next, vault) = (Pair::new(), Node::new(2), Client::new());
        pair.home.state.drain_session(1);
        let effects = submit(&mut pair);
        pair.carry(0, effects);
        open(&mut next, 2, &vault);
        next.call(VaultState::handle_handover_done);
        let mut nodes = [&mut pair.origin, &mut pair.home, &mut next];
        for at in if is_origin_first { [0, 1] } else { [1, 0] } {
            let effects = nodes[at].registered_at(2, LIVE, 2).1;
            carry(&mut nodes, at, effects);
        }
        assert_eq!((pair.vault.received().len(), vault.received().len()), (0, 1));
    }
}

#[test]
fn a_request_that_no_vault_has_got_keeps_its_ordinary_error() {
    let mut pair = Pair::new();
    pair.home.close(1, true);
    let effects = submit(&mut pair);
    pair.carry(0, effects);
    pair.origin.located(LookupResult::Absent);
    pair.origin.answer_not_found(&pair.agent, "r1");
    assert_eq!(pair.agent.received(), [not_connected("r1")]);
    assert!(!pair.origin.state.has_records(), "a retry must reach the vault");
}

#[test]
fn tombstones_follow_a_vault_for_more_requests_than_its_answers_do() {
    let (mut pair, vault) = (Pair::new(), Client::new());
    for name in (0..150).map(|number| format!("r{number}")) {
        pair.home.submit(pair.agent.request_to_sign(&name));
        pair.answer(&name);
    }
    open(&mut pair.origin, 2, &vault);
    let effects = pair.home.registered_at(0, LIVE, 2).1;
    pair.carry(1, effects);
    pair.origin.call(VaultState::handle_handover_done);
    let effects = pair.origin.submit(pair.agent.request_to_sign("r0"));
    assert!(effects.contains(&Effect::FindAnswer("r0".into(), pair.agent.id("r0"))));
    assert_eq!(vault.received(), [""; 0]);
}
