//! Tests of a vault's home: deliveries to its sessions, and the reconnect grace after the last one has closed.

use std::time::Duration;

use super::support::*;
use crate::state::{AnswerVerdict, Effect, LookupResult, Session, VaultState};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::limits::HEARTBEAT_TIMEOUT;
use waystation_domain::principal::Liveness;

/// A single node with one socket of the vault per client. Socket and epoch numbers count from 1.
fn served<const N: usize>() -> (Node, [Client; N], Agent) {
    let (mut node, vaults) = (Node::alone(), std::array::from_fn(|_| Client::new()));
    for (number, vault) in (1..).zip(&vaults) {
        node.open(session(number, number, vault));
    }
    (node, vaults, Agent::new(1))
}

fn submit(node: &mut Node, agent: &Agent, names: &[&str]) {
    for name in names {
        node.submit(agent.request(name));
    }
}

fn not_connected(request: &str) -> AgentFrame {
    AgentFrame::Error("RELAY_VAULT_NOT_CONNECTED".to_owned(), request.to_owned())
}

#[test]
fn while_the_vault_reconnects_requests_are_accepted_and_wait() {
    let (mut node, [vault], agent) = served();
    submit(&mut node, &agent, &["delivered", "answered"]);
    node.answer("answered", "done");
    let effects = node.close(1, false);
    assert_eq!(effects, [Effect::HoldPresence(Epoch(1), Liveness::Waiting), Effect::SetTimer(GRACE)]);
    assert!(node.state.is_waiting());
    submit(&mut node, &agent, &["new"]);
    assert_eq!(agent.received().last(), Some(&AgentFrame::Accepted("new".to_owned())));
    vault.received();
    let back = Client::new();
    node.open(session(2, 2, &back));
    assert_eq!(back.received(), ["delivered from 10.0.0.1", "new from 10.0.0.1"]);
    assert_eq!(node.metrics.vault.redelivered.get(), 1);
}

#[test]
fn when_the_grace_ends_without_the_vault_agents_are_told() {
    let (mut node, [_vault], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    node.close(1, false);
    agent.received();
    node.now = START.plus(GRACE);
    let effects = node.call(VaultState::handle_timer);
    assert!(effects.contains(&Effect::ReleasePresence(Epoch(1))), "{effects:?}");
    assert_eq!(agent.received(), [not_connected("r1")]);
    assert!(!node.state.is_waiting());
    assert_eq!(node.counters(), [0; 5]);
}

#[test]
fn a_timer_that_is_ahead_of_the_clock_is_set_again() {
    let (mut node, [_vault], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    node.close(1, false);
    node.now = START.plus(GRACE - Duration::from_millis(1));
    assert_eq!(node.call(VaultState::handle_timer), [Effect::SetTimer(Duration::from_millis(1))]);
    node.now = START.plus(GRACE);
    node.call(VaultState::handle_timer);
    assert_eq!(agent.received().last(), Some(&not_connected("r1")));
}

#[test]
fn unregistering_skips_the_grace() {
    let (mut node, [_vault], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    node.close(1, true);
    assert_eq!(agent.received(), [AgentFrame::Accepted("r1".to_owned()), not_connected("r1")]);
    assert!(!node.state.is_waiting());
}

#[test]
fn a_vault_that_has_gone_is_looked_up_on_other_nodes_before_its_requests_are_given_up() {
    for permanent in [false, true] {
        let (mut node, vault, agent) = (Node::new(0), Client::new(), Agent::new(1));
        node.open(session(1, 1, &vault));
        node.call(VaultState::handle_handover_done);
        submit(&mut node, &agent, &["r1"]);
        node.close(1, permanent);
        if !permanent {
            node.located(LookupResult::Absent);
            node.now = START.plus(GRACE);
            assert!(node.call(VaultState::handle_timer).contains(&Effect::LocateVault { anew: true }));
        }
        let effects = node.located(LookupResult::At(remote(1), Liveness::Live, Epoch(2)));
        assert!(matches!(&effects[..], [Effect::SendFrame(to, _)] if *to == remote(1)), "{effects:?}");
        assert_eq!(agent.received(), [AgentFrame::Accepted("r1".to_owned())]);
    }
}

#[test]
fn when_the_newest_socket_closes_the_newest_one_left_gets_what_is_unanswered() {
    let (mut node, [oldest, older, newest], agent) = served();
    submit(&mut node, &agent, &["r1", "r2"]);
    assert_eq!(newest.received().len(), 2);
    node.answer("r1", "done");
    let effects = node.close(3, false);
    assert_eq!(effects, [Effect::ReleasePresence(Epoch(3)), Effect::HoldPresence(Epoch(2), Liveness::Live)]);
    assert_eq!((oldest.received().len(), older.received()), (0, vec!["r2 from 10.0.0.1".to_owned()]));
    assert!(node.state.has_unanswered(2) && !node.state.has_unanswered(1));
}

#[test]
fn an_older_socket_that_closes_changes_nothing() {
    let (mut node, [older, newest], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    node.close(1, false);
    submit(&mut node, &agent, &["r2"]);
    assert_eq!((older.received().len(), newest.received().len()), (0, 2));
    assert!(node.state.has_socket() && !node.state.is_waiting());
}

#[test]
fn an_answer_counts_from_whichever_socket_and_while_the_vault_is_away() {
    let (mut node, [_vault], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    node.close(1, false);
    let (verdict, _) = node.answer("r1", "done");
    assert_eq!(verdict, AnswerVerdict::Stored);
    assert_eq!(agent.received().last(), Some(&AgentFrame::Answer("done".to_owned())));
    let (verdict, _) = node.answer("unknown", "done");
    assert_eq!(verdict, AnswerVerdict::Unknown);
}

#[test]
fn a_request_whose_answer_is_too_long_ends_and_does_not_come_again() {
    let (mut node, [vault], agent) = served();
    submit(&mut node, &agent, &["r1", "r2"]);
    assert_eq!(vault.received().len(), 2);
    node.call(|state, context| state.handle_oversized_answer(&"r1".into(), context));
    let failed = AgentFrame::Error("RELAY_UNAVAILABLE".to_owned(), "r1".to_owned());
    assert_eq!(agent.received().last(), Some(&failed));
    node.close(1, false);
    let back = Client::new();
    node.open(session(2, 2, &back));
    assert_eq!(back.received(), ["r2 from 10.0.0.1"]);
}

#[test]
fn of_several_requests_of_one_name_the_one_delivered_first_is_answered() {
    let (mut node, [_vault, _newer], agent) = served();
    submit(&mut node, &agent, &["r1#a", "r1#b"]);
    let newest = Client::new();
    node.close(2, false);
    node.open(session(3, 3, &newest));
    for text in ["a", "b"] {
        node.answer("r1", text);
    }
    let kept = |name: &str| node.state.kept_answer(&"r1".into(), agent.id(name)).map(ToString::to_string);
    assert_eq!((kept("r1#a"), kept("r1#b")), (Some("a".to_owned()), Some("b".to_owned())));
}

#[test]
fn a_vault_that_polls_fetches_each_request_once_or_again_if_it_asks() {
    let (mut node, agent) = (Node::alone(), Agent::new(1));
    let effects = node.open(Session { outbox: None, ..session(1, 1, &Client::new()) });
    assert_eq!(effects, [Effect::HoldPresence(Epoch(1), Liveness::Polling)]);
    submit(&mut node, &agent, &["r1", "r2", "r3"]);
    let mut fetch = |again, limit| {
        let (fetched, _) = node.apply(|state, context| state.handle_fetch(again, false, limit, context));
        fetched.into_iter().map(|(request, _)| request.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(fetch(false, 2), ["r1", "r2"]);
    assert_eq!(fetch(false, 2), ["r3"]);
    assert_eq!(fetch(false, 2), [""; 0]);
    assert_eq!(fetch(true, 9), ["r1", "r2", "r3"]);
    assert_eq!((fetch(true, 2), fetch(false, 2)), (vec!["r1".to_owned(), "r2".to_owned()], vec!["r3".to_owned()]));
}

#[test]
fn a_vault_that_polls_fetches_large_requests_in_parts() {
    let (mut node, agent) = (Node::alone(), Agent::new(1));
    node.open(Session { outbox: None, ..session(1, 1, &Client::new()) });
    for name in ["r1", "r2", "r3"] {
        let mut large = agent.request(name);
        large.frame = "x".repeat(600 << 10).into();
        node.submit(large);
    }
    let mut fetch = || node.apply(|state, context| state.handle_fetch(false, false, 9, context)).0.len();
    assert_eq!([fetch(), fetch(), fetch()], [2, 1, 0]);
}

#[test]
fn a_name_that_gets_another_owner_ends_all_sessions_of_strangers_at_once() {
    let (mut node, [stranger, other_stranger], agent) = served();
    let owner = Client::new();
    node.open(Session { key: bytes::Bytes::from_static(b"key of the owner"), ..session(9, 0, &owner) });
    submit(&mut node, &agent, &["r1"]);
    assert_eq!(other_stranger.received().len(), 1);
    node.call(|state, context| state.handle_key_bound(b"key of the owner", &"go away".into(), context));
    assert_eq!((stranger.received(), other_stranger.received()), (vec!["go away".into()], vec!["go away".into()]));
    assert_eq!(owner.received(), ["r1 from 10.0.0.1"]);
    assert!(node.state.is_registered(9) && !node.state.is_registered(1) && !node.state.is_registered(2));
}

#[test]
fn a_session_that_closes_during_its_handover_delays_nothing() {
    let (mut node, vault, late, agent) = (Node::new(0), Client::new(), Client::new(), Agent::new(1));
    node.open(session(1, 1, &vault));
    node.call(VaultState::handle_handover_done);
    node.open(session(2, 2, &late));
    node.close(2, false);
    submit(&mut node, &agent, &["r1"]);
    node.now = START.plus(Duration::from_secs(2));
    node.call(VaultState::handle_timer);
    assert_eq!(vault.received(), ["r1 from 10.0.0.1"]);
}

#[test]
fn deliveries_begin_when_the_handovers_of_all_new_sessions_are_done() {
    let (mut node, vaults, agent) = (Node::new(0), [Client::new(), Client::new()], Agent::new(1));
    for (number, vault) in (1..).zip(&vaults) {
        node.open(session(number, number, vault));
    }
    submit(&mut node, &agent, &["r1"]);
    node.call(VaultState::handle_handover_done);
    assert_eq!(vaults[1].received().len(), 0);
    node.call(VaultState::handle_handover_done);
    assert_eq!(vaults[1].received(), ["r1 from 10.0.0.1"]);
}

#[test]
fn after_a_pause_a_node_asks_where_the_newest_session_is_before_it_delivers() {
    let (elsewhere, here) = (LookupResult::At(remote(1), Liveness::Live, Epoch(2)), LookupResult::Absent);
    for (found, stays) in [(elsewhere, false), (here, true)] {
        let (mut node, vault, agent) = (Node::new(0), Client::new(), Agent::new(1));
        node.open(session(1, 1, &vault));
        node.call(VaultState::handle_handover_done);
        node.pauses += 1;
        let effects = node.submit(agent.request("r1"));
        assert!(effects.contains(&Effect::LocateVault { anew: true }), "{effects:?}");
        submit(&mut node, &agent, &["r2"]);
        assert_eq!(vault.received().len(), 0);
        let effects = node.located(found);
        let sent =
            effects.iter().filter(|effect| matches!(effect, Effect::SendFrame(to, _) if *to == remote(1))).count();
        assert_eq!((vault.received().len(), sent), if stays { (2, 0) } else { (0, 2) });
        if stays {
            submit(&mut node, &agent, &["r3"]);
            assert_eq!(vault.received().len(), 1, "it asks once");
        }
    }
}

#[test]
fn a_socket_that_takes_nothing_leaves_the_request_for_the_next() {
    let (mut node, [older, newest], agent) = served();
    newest.outbox.abandon();
    submit(&mut node, &agent, &["r1"]);
    assert_eq!((older.received().len(), agent.received()), (0, vec![AgentFrame::Accepted("r1".to_owned())]));
    node.close(2, false);
    assert_eq!(older.received(), ["r1 from 10.0.0.1"]);
}

#[test]
fn silence_is_measured_where_the_vault_is() {
    let (mut node, [_vault], _) = served();
    let limit = |last_heard: Millis| last_heard.plus(HEARTBEAT_TIMEOUT);
    let later = |moment: Millis| moment.plus(Duration::from_millis(1));
    assert!(!node.state.is_silent(limit(START)) && node.state.is_silent(later(limit(START))));
    let active_at = START.plus(Duration::from_secs(30));
    node.state.handle_heartbeat(1, active_at);
    assert!(!node.state.is_silent(limit(active_at)) && node.state.is_silent(later(limit(active_at))));
    node.alone = false;
    node.registered_at(1, LIVE, 7);
    assert!(!node.state.is_silent(later(limit(active_at))), "heartbeats go to the newer socket");
}

#[test]
fn heartbeats_of_sockets_that_are_not_registered_are_no_sign_of_life() {
    const STRANGER: u64 = 9;
    let (mut node, [_older, _newest], _) = served();
    let (active_at, end) =
        (START.plus(Duration::from_secs(60)), START.plus(HEARTBEAT_TIMEOUT + Duration::from_secs(1)));
    node.state.handle_heartbeat(STRANGER, active_at);
    assert!(node.state.is_silent(end));
    node.close(1, false);
    node.state.handle_heartbeat(1, active_at);
    assert!(node.state.is_silent(end), "it has gone");
    node.state.handle_heartbeat(2, active_at);
    assert!(!node.state.is_silent(end));
}

#[test]
fn an_idle_vault_is_forgotten() {
    let (mut node, [_vault], agent) = served();
    let idle_after = |node: &Node, at: Duration| node.state.is_idle(START.plus(at));
    let (minute, hour) = (Duration::from_secs(60), Duration::from_secs(3_600));
    assert!(!idle_after(&node, hour), "it is connected");
    submit(&mut node, &agent, &["r1"]);
    node.close(1, false);
    assert!(!idle_after(&node, hour), "requests wait for it");
    node.open(session(2, 2, &Client::new()));
    node.answer("r1", "done");
    node.close(2, true);
    assert!(!idle_after(&node, hour), "an answer is kept");
    node.call(|state, context| state.forget(&"r1".into(), agent.id("r1"), context));
    assert!(!idle_after(&node, minute - Duration::from_millis(1)) && idle_after(&node, minute));
}

#[test]
fn a_vault_gets_a_backlog_as_it_reads() {
    let names: Vec<String> = (10..31).map(|number| format!("r{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    // The number of requests that arrive before the vault has reconnected.
    for earlier in [20, 0] {
        let (mut node, [_vault], agent) = served();
        node.close(1, false);
        submit(&mut node, &agent, &names[..earlier]);
        let back = Client::with_limit(100);
        let mut effects = node.open(session(2, 2, &back));
        for name in &names[earlier..] {
            effects.extend(node.submit(agent.request(name)));
        }
        let mut read = Vec::new();
        for _ in 0..100 {
            read.extend(back.received());
            let Some(after) =
                effects.iter().find_map(|e| if let Effect::SetTimer(after) = e { Some(*after) } else { None })
            else {
                break;
            };
            node.now = node.now.plus(after);
            effects = node.call(VaultState::handle_timer);
        }
        assert_eq!(read, names.iter().map(|name| format!("{name} from 10.0.0.1")).collect::<Vec<_>>());
    }
}

#[test]
fn a_draining_session_gets_no_new_requests_and_may_answer_those_it_has() {
    let (mut node, [leaving], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    assert!(node.state.drain_session(1), "it owes an answer");
    submit(&mut node, &agent, &["r2"]);
    assert_eq!(leaving.received(), ["r1 from 10.0.0.1"]);
    node.answer("r1", "done");
    assert!(!node.state.drain_session(1));
    node.close(1, false);
    let back = Client::new();
    node.open(session(2, 2, &back));
    assert_eq!(back.received(), ["r2 from 10.0.0.1"]);
}

#[test]
fn a_session_gets_the_requests_that_waited_when_its_node_returns_to_service() {
    let (mut node, [staying], agent) = served();
    submit(&mut node, &agent, &["r1"]);
    assert!(node.state.drain_session(1));
    submit(&mut node, &agent, &["r2"]);
    assert_eq!(staying.received(), ["r1 from 10.0.0.1"]);
    node.call(VaultState::undrain);
    submit(&mut node, &agent, &["r3"]);
    assert_eq!(staying.received(), ["r2 from 10.0.0.1", "r3 from 10.0.0.1"]);
}
