//! Tests of a request's origin: acceptance, refusal, expiry and repeats, as an agent sees them.

use std::time::Duration;

use tokio::sync::oneshot;

use super::support::*;
use crate::record::{NewRequest, PollToken, Submitter};
use crate::refusal::Refusal;
use crate::state::{AnswerVerdict, Effect, LookupResult, Polled, VaultState};
use crate::waiter::{Outcome, Waiter};
use waystation_domain::ids::RequestId;

fn accepted(request: &str) -> AgentFrame {
    AgentFrame::Accepted(request.to_owned())
}

fn error(code: &str, request: &str) -> AgentFrame {
    AgentFrame::Error(code.to_owned(), request.to_owned())
}

fn answer(text: &str) -> AgentFrame {
    AgentFrame::Answer(text.to_owned())
}

/// A single node with a socket of the vault.
fn served() -> (Node, Client) {
    let (mut node, vault) = (Node::alone(), Client::new());
    node.open(session(1, 1, &vault));
    (node, vault)
}

#[test]
fn a_request_is_delivered_acknowledged_and_answered_once() {
    let ((mut node, vault), agent) = (served(), Agent::new(1));
    node.submit(agent.request("r1"));
    assert_eq!(vault.received(), ["r1 from 10.0.0.1"]);
    assert_eq!(agent.received(), [accepted("r1")]);
    assert_eq!(node.answer("r1", "first").0, AnswerVerdict::Stored);
    assert_eq!(node.answer("r1", "second").0, AnswerVerdict::Stray);
    assert_eq!(agent.received(), [answer("first")]);
    assert_eq!(agent.pending(), 0);
}

#[test]
fn a_stored_answer_is_for_the_whole_envelope_from_the_same_address() {
    let ((mut node, vault), agent, stranger) = (served(), Agent::new(1), Agent::new(2));
    node.submit(agent.request("r1"));
    node.answer("r1", "for 10.0.0.1");
    node.submit(agent.request("r1"));
    assert_eq!(agent.received(), [accepted("r1"), answer("for 10.0.0.1"), answer("for 10.0.0.1")]);
    vault.received();
    for other in [agent.request("r1#other envelope"), stranger.request("r1")] {
        node.submit(other);
    }
    assert_eq!(vault.received(), ["r1#other envelope from 10.0.0.1", "r1 from 10.0.0.2"]);
    assert_eq!((agent.received(), stranger.received()), (vec![accepted("r1")], vec![accepted("r1")]));
}

#[test]
fn each_submitter_of_one_name_gets_its_own_answer() {
    let ((mut node, vault), agents) = (served(), [Agent::new(1), Agent::new(2)]);
    for agent in &agents {
        node.submit(agent.request("r1"));
    }
    for text in vault.received() {
        node.answer("r1", &format!("answer to {text}"));
    }
    for agent in &agents {
        assert_eq!(agent.received()[1], AgentFrame::Answer(format!("answer to r1 from {}", agent.submitter.address)));
    }
}

#[test]
fn a_repeat_of_a_pending_request_is_acknowledged_and_gets_the_answer() {
    let ((mut node, vault), before, after) = (served(), Agent::new(1), Agent::new(1));
    for agent in [&before, &after] {
        node.submit(agent.request("r1"));
    }
    assert_eq!((before.pending(), after.pending()), (0, 1));
    assert_eq!(vault.received().len(), 1);
    node.answer("r1", "once");
    assert_eq!((before.received(), after.received()), (vec![accepted("r1")], vec![accepted("r1"), answer("once")]));
}

#[test]
fn over_http_a_pending_request_is_a_duplicate_and_an_answered_one_is_answered() {
    let ((mut node, _vault), agent) = (served(), Agent::new(1));
    let post = |node: &mut Node| {
        let (sender, mut outcome) = oneshot::channel();
        node.submit(agent.request_by("r1", Waiter::Http(sender)));
        outcome.try_recv().unwrap()
    };
    assert!(matches!(post(&mut node), Outcome::Accepted { remaining: Some(_) }));
    assert!(matches!(post(&mut node), Outcome::Refused(Refusal::Duplicate(_))));
    node.answer("r1", "done");
    assert!(matches!(post(&mut node), Outcome::Answered(text) if text == "done"));
}

#[test]
fn a_poll_needs_the_address_or_the_token() {
    let ((mut node, _vault), agent) = (served(), Agent::new(1));
    let (sender, _outcome) = oneshot::channel();
    node.submit(agent.request_by("r1", Waiter::Http(sender)));
    let (name, elsewhere) = (RequestId::from("r1"), Agent::new(9).submitter);
    let poll = |node: &Node, requester: &Submitter, at| node.state.poll(&name, requester, at);
    assert_eq!(poll(&node, &agent.submitter, START), Polled::Pending);
    node.answer("r1", "done");
    let with_token = Submitter { token: Some(PollToken([7; 16])), ..elsewhere };
    let guessing = Submitter { token: Some(PollToken([8; 16])), ..elsewhere };
    for (requester, found) in [(agent.submitter, true), (with_token, true), (elsewhere, false), (guessing, false)] {
        assert_eq!(poll(&node, &requester, START) == Polled::Answered("done".into()), found, "{requester:?}");
    }
    assert_eq!(poll(&node, &agent.submitter, START.plus(TTL)), Polled::Unknown);
}

#[test]
fn a_vault_that_is_connected_nowhere_is_reported_at_once() {
    let (mut node, agent) = (Node::alone(), Agent::new(1));
    let effects = node.submit(agent.request("r1"));
    assert!(effects.contains(&Effect::LocateVault { anew: false }));
    node.located(LookupResult::Absent);
    assert_eq!(agent.received(), [error("RELAY_VAULT_NOT_CONNECTED", "r1")]);
}

#[test]
fn every_node_is_asked_for_an_answer_before_a_vault_is_reported_as_not_connected() {
    let (mut node, agent) = (Node::new(0), Agent::new(1));
    for request in ["r1", "r2"] {
        node.submit(agent.request(request));
    }
    let effects = node.located(LookupResult::Absent);
    let find = |name: &str| Effect::FindAnswer(name.into(), agent.id(name));
    assert_eq!(effects, [find("r1"), find("r2")]);
    node.call(|state, context| state.handle_answer(&"r1".into(), agent.id("r1"), "kept elsewhere".into(), context));
    for name in ["r1", "r2"] {
        node.answer_not_found(&agent, name);
    }
    assert_eq!(agent.received(), [answer("kept elsewhere"), error("RELAY_VAULT_NOT_CONNECTED", "r2")]);
}

#[test]
fn requests_have_room_until_a_bound_and_again_after_an_answer() {
    for by_bytes in [false, true] {
        let ((mut node, _vault), agent) = (served(), Agent::new(1));
        node.submit(agent.request("r1"));
        let setting = if by_bytes {
            node.bounds.pending_bytes = node.counters()[1] as usize;
            "RELAY_VAULT_RECORDS_BYTES"
        } else {
            node.bounds.max_pending = 1;
            "RELAY_VAULT_MAX_PENDING"
        };
        node.submit(agent.request("r2"));
        assert_eq!(agent.received(), [accepted("r1"), error("RELAY_UNAVAILABLE", "r2")]);
        assert_eq!(node.metrics.refusal_log.since_last_line(setting), 1);
        node.answer("r1", "done");
        node.submit(agent.request("r2"));
        assert_eq!(agent.received(), [answer("done"), accepted("r2")]);
    }
}

#[test]
fn one_address_cannot_use_up_the_memory_for_requests() {
    let ((mut node, _vault), greedy, other) = (served(), Agent::new(1), Agent::new(2));
    node.bounds.pending_bytes = 1 << 20;
    let large = |agent: &Agent, name: &str| NewRequest { frame: "x".repeat(64 << 10).into(), ..agent.request(name) };
    for number in 0..16 {
        node.submit(large(&greedy, &format!("r{number}")));
    }
    assert_eq!(greedy.received().last(), Some(&error("RELAY_UNAVAILABLE", "r15")));
    node.submit(large(&other, "r16"));
    assert_eq!(other.received(), [accepted("r16")]);
    for number in 0..8 {
        node.answer(&format!("r{number}"), "done");
    }
    node.submit(greedy.request("r17"));
    assert_eq!(greedy.received().last(), Some(&accepted("r17")), "there is room again");
    node.answer("r8", "done");
    node.now = START.plus(TTL);
    node.call(VaultState::expire);
    assert!(node.usage.open_by_address.lock().is_empty(), "all have ended");
}

#[test]
fn the_vaults_limit_counts_requests_and_no_repeats() {
    let (mut node, vault, agent) = (Node::with_rate(0, 1), Client::new(), Agent::new(1));
    node.alone = true;
    node.open(session(1, 1, &vault));
    for request in ["r1", "r1", "r2"] {
        node.submit(agent.request(request));
    }
    assert_eq!(agent.received(), [accepted("r1"), accepted("r1"), error("RELAY_RATE_LIMITED", "r2")]);
    assert_eq!(node.metrics.refusal_log.since_last_line("RELAY_VAULT_RATE_LIMIT"), 1);
    assert_eq!(vault.received(), ["r1 from 10.0.0.1"]);
}

#[test]
fn a_request_that_expires_ends_and_may_be_sent_again() {
    let ((mut node, vault), agent) = (served(), Agent::new(1));
    node.submit(agent.request("r1"));
    node.now = START.plus(TTL);
    node.call(VaultState::expire);
    assert_eq!(agent.received(), [accepted("r1"), error("RELAY_MESSAGE_EXPIRED", "r1")]);
    assert_eq!(node.answer("r1", "too late").0, AnswerVerdict::Unknown);
    vault.received();
    let mut again = agent.request("r1");
    again.expires = node.now.plus(TTL);
    node.submit(again);
    assert_eq!((vault.received().len(), agent.received()), (1, vec![accepted("r1")]));
}

#[test]
fn a_request_that_has_ended_uses_no_memory() {
    let ((mut node, _vault), agent) = (served(), Agent::new(1));
    for request in ["answered", "expired", "undelivered"] {
        node.submit(agent.request(request));
        if request == "expired" {
            node.close(1, false);
        }
    }
    node.answer("answered", "done");
    let [bytes, open_bytes, records, pending, undelivered] = node.counters();
    assert!(bytes > open_bytes && open_bytes > 0);
    assert_eq!([records, pending, undelivered], [3, 2, 1]);
    node.call(|state, context| state.forget(&"answered".into(), agent.id("answered"), context));
    node.now = START.plus(TTL);
    node.call(VaultState::expire);
    assert_eq!((node.counters(), agent.pending()), ([0; 5], 0));
}

#[test]
fn a_vault_that_many_ask_for_is_looked_up_once() {
    let (mut node, agent) = (Node::new(0), Agent::new(1));
    let mut effects = Vec::new();
    for number in 0..100 {
        effects.extend(node.submit(agent.request(&format!("r{number}"))));
    }
    effects.retain(|effect| !matches!(effect, Effect::IndexRequest(_)));
    assert_eq!(effects, [Effect::LocateVault { anew: false }]);
    // The same while the vault is expected to reconnect: one timer, one lookup a second.
    node.located(LookupResult::Lost(GRACE));
    for number in 100..200 {
        node.submit(agent.request(&format!("r{number}")));
        let effects = node.located(LookupResult::Lost(GRACE));
        assert!(!effects.iter().any(|effect| matches!(effect, Effect::SetTimer(_))), "{effects:?}");
    }
    node.now = START.plus(Duration::from_secs(1));
    assert_eq!(node.call(VaultState::handle_timer), [Effect::LocateVault { anew: false }]);
    assert_eq!(agent.received().len(), 200, "all are accepted while the vault may come back");
}

#[test]
fn only_accepted_requests_are_kept_for_long_while_lookups_fail() {
    let (mut node, agent) = (Node::new(0), Agent::new(1));
    node.submit(agent.request("r1"));
    node.located(LookupResult::Lost(Duration::from_secs(1)));
    node.submit(agent.request("r2"));
    let effects = node.located(LookupResult::Unreachable);
    assert_eq!(agent.received(), [accepted("r1")]);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::FindAnswer(..))), "{effects:?}");
    node.now = START.plus(Duration::from_secs(1));
    assert_eq!(node.call(VaultState::handle_timer), [Effect::LocateVault { anew: true }]);
    node.now = START.plus(Duration::from_secs(8));
    node.located(LookupResult::Unreachable);
    assert_eq!(agent.received(), [error("RELAY_UNAVAILABLE", "r2")]);
}

#[test]
fn a_vault_that_connects_here_while_it_is_looked_up_takes_requests_under_its_limit() {
    let (mut node, vault, agent) = (Node::with_rate(0, 1), Client::new(), Agent::new(1));
    for request in ["r1", "r2"] {
        node.submit(agent.request(request));
    }
    node.open(session(1, 1, &vault));
    assert_eq!((vault.received().len(), agent.received().len()), (0, 0), "other nodes are asked first");
    node.call(VaultState::handle_handover_done);
    assert_eq!(vault.received(), ["r1 from 10.0.0.1"]);
    assert_eq!(agent.received(), [accepted("r1"), error("RELAY_RATE_LIMITED", "r2")]);
}

#[test]
fn a_node_that_stops_refuses_awaited_requests_and_hands_over_those_that_are_polled_for() {
    let ((mut node, _vault), agent) = (served(), Agent::new(1));
    for request in ["awaited", "answered"] {
        node.submit(agent.request(request));
    }
    let (sender, _outcome) = oneshot::channel();
    node.submit(agent.request_by("posted", Waiter::Http(sender)));
    node.answer("answered", "done");
    agent.received();
    let mut successor = Node::new(1);
    let effects = node.call(|state, context| state.hand_over(&[remote(1)], context));
    carry(&mut [&mut node, &mut successor], 0, effects);
    let known = ["awaited", "answered", "posted"].map(|name| successor.state.is_known(&name.into(), agent.id(name)));
    assert_eq!(known, [false, true, true]);
    assert!(node.state.is_awaited());
    node.call(VaultState::abandon);
    assert_eq!(agent.received(), [error(Refusal::Unavailable.code(), "awaited")]);
    assert!(!node.state.is_awaited());
}
