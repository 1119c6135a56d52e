//! Tests of node deaths and broken links: neither stored requests nor frames in transit are lost for good.

use std::time::Duration;

use tokio::sync::oneshot;

use super::pair::*;
use super::support::*;
use crate::state::{Effect, LookupResult, Polled, VaultState};
use crate::waiter::Waiter;
use waystation_cluster::proto::frame::Body;

#[test]
fn when_the_origin_dies_its_request_is_answered_to_whoever_repeats_it() {
    let mut pair = Pair::with(&["r1"]);
    pair.home.lose(&remote(0));
    let effects = pair.answer("r1");
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::SendFrame(..))), "{effects:?}");
    let (mut other, agent) = (Node::new(2), Agent::new(1));
    other.submit(agent.request("r1"));
    let effects = other.located(at(1, 1));
    carry(&mut [&mut other, &mut pair.home], 0, effects);
    assert_eq!(agent.received(), [answered("r1")]);
}

#[test]
fn when_the_home_dies_requests_wait_for_the_vault_as_long_as_the_grace() {
    for comes_back in [true, false] {
        let mut pair = Pair::with(&["r1"]);
        let effects = pair.origin.lose(&remote(1));
        assert_eq!(effects, [Effect::LocateVault { anew: false }]);
        pair.submit("r2");
        let effects = pair.origin.located(LookupResult::Absent);
        assert_eq!(effects, [Effect::SetTimer(Duration::from_secs(1))]);
        assert_eq!(pair.agent.received(), [accepted("r1"), accepted("r2")]);
        if comes_back {
            let (_, effects) = pair.origin.registered_at(2, LIVE, 2);
            assert_eq!(delivers(&effects, 2), ["r1", "r2"]);
            continue;
        }
        pair.origin.now = START.plus(GRACE);
        assert_eq!(pair.origin.call(VaultState::handle_timer), [Effect::LocateVault { anew: true }]);
        pair.origin.located(LookupResult::Absent);
        for name in ["r1", "r2"] {
            pair.origin.answer_not_found(&pair.agent, name);
        }
        assert_eq!(pair.agent.received(), [not_connected("r1"), not_connected("r2")]);
    }
}

#[test]
fn requests_wait_as_long_as_the_grace_also_if_the_wall_clock_is_set() {
    for minutes in [-60, 1] {
        let mut pair = Pair::with(&["r1"]);
        pair.origin.lose(&remote(1));
        pair.origin.wall_clock_lead = minutes * 60_000;
        assert_eq!(pair.origin.located(LookupResult::Absent), [Effect::SetTimer(Duration::from_secs(1))]);
        pair.origin.now = START.plus(GRACE);
        assert_eq!(pair.origin.call(VaultState::handle_timer), [Effect::LocateVault { anew: true }]);
    }
}

#[test]
fn a_second_death_starts_the_grace_anew() {
    let mut pair = Pair::with(&["r1"]);
    let effects = pair.answer("r1");
    pair.carry(1, effects);
    pair.origin.lose(&remote(1));
    pair.origin.now = START.plus(GRACE * 4);
    pair.origin.registered_at(2, LIVE, 2);
    pair.origin.lose(&remote(2));
    pair.origin.submit(pair.agent.request("r2"));
    pair.origin.located(LookupResult::Absent);
    assert_eq!(pair.agent.received().last(), Some(&accepted("r2")));
}

#[test]
fn frames_that_a_broken_link_lost_are_sent_again() {
    let mut pair = Pair::with(&["r1"]);
    drop(pair.answer("r1"));
    drop(pair.submit("r2"));
    let effects = pair.origin.link_up(&remote(1));
    assert_eq!(delivers(&effects, 1), ["r1", "r2"]);
    pair.carry(0, effects);
    assert_eq!(pair.agent.received(), [accepted("r1"), answered("r1"), accepted("r2")]);
    assert_eq!(pair.vault.received().len(), 2, "each is delivered once");
}

#[test]
fn an_agent_is_told_that_its_request_is_accepted_although_the_link_was_not_up_yet() {
    let mut pair = Pair::new();
    for effect in pair.submit("r1") {
        if let Effect::SendFrame(_, body) = effect {
            drop(pair.home.call(handle_frame(&remote(0), body)));
        }
    }
    assert_eq!((pair.vault.received().len(), pair.agent.received()), (1, vec![]));
    let effects = pair.home.link_up(&remote(0));
    pair.carry(1, effects);
    assert_eq!(pair.agent.received(), [accepted("r1")]);
}

#[test]
fn a_node_that_waits_for_a_vault_looks_for_it_when_a_link_is_new() {
    let mut pair = Pair::with(&["r1"]);
    pair.home.close(1, false);
    pair.home.located(LookupResult::Absent);
    let effects = pair.home.link_up(&remote(2));
    assert_eq!(effects, [Effect::LocateVault { anew: true }]);
    let effects = pair.home.located(at(2, 2));
    let rest = pair.carry(1, effects);
    assert!(rest.contains(&(0, Effect::LocateVault { anew: true })), "its origin sends it there: {rest:?}");
}

#[test]
fn an_answer_that_does_not_fit_the_link_is_sent_again_but_not_for_ever() {
    let mut pair = Pair::with(&["r1"]);
    let effects = pair.answer("r1");
    let sent = |effects: &[Effect]| {
        let answers = effects.iter().filter_map(|effect| match effect {
            Effect::SendFrame(_, body @ Body::Answer(_)) => Some(body.clone()),
            _ => None,
        });
        answers.collect::<Vec<_>>()
    };
    let mut offers = sent(&effects);
    for attempt in 1.. {
        assert!(attempt < 50, "offered for ever");
        let Some(answer) = offers.pop() else { break };
        pair.home.call(|state, context| state.handle_send_failed(&remote(0), &answer, context));
        pair.home.now = pair.home.now.plus(Duration::from_secs(1));
        offers = sent(&pair.home.call(VaultState::handle_timer));
        if attempt == 3 {
            let effects = offers.iter().map(|body| Effect::SendFrame(remote(0), body.clone())).collect();
            pair.carry(1, effects);
            assert_eq!(pair.agent.received().last(), Some(&answered("r1")));
        }
    }
}

#[test]
fn an_acceptance_or_refusal_that_does_not_fit_the_link_is_sent_again() {
    let frames = |effects: Vec<Effect>| {
        effects.into_iter().filter_map(|effect| if let Effect::SendFrame(_, body) = effect { Some(body) } else { None })
    };
    for has_room in [true, false] {
        let mut pair = Pair::new();
        pair.home.bounds.max_pending = usize::from(has_room);
        let (mut outcomes, mut retries) = (Vec::new(), Vec::new());
        for request in frames(pair.submit("r1")) {
            outcomes.extend(frames(pair.home.call(handle_frame(&remote(0), request))));
        }
        for outcome in outcomes {
            retries.extend(pair.home.call(|state, context| state.handle_send_failed(&remote(0), &outcome, context)));
        }
        let [Effect::RetryFrame(to, outcome)] = &retries[..] else { panic!("{retries:?}") };
        assert_eq!((to, pair.agent.received()), (&run(0), vec![]));
        pair.home.bounds.max_pending = 1;
        pair.carry(1, vec![Effect::SendFrame(remote(0), outcome.clone())]);
        if !has_room {
            let effects = pair.origin.located(at(1, 1));
            pair.carry(0, effects);
        }
        assert_eq!((pair.vault.received().len(), pair.agent.received()), (1, vec![accepted("r1")]));
    }
}

#[test]
fn a_request_that_cannot_be_sent_is_tried_again_and_refused_in_the_end_unless_accepted() {
    for is_accepted in [false, true] {
        let mut pair = if is_accepted { Pair::with(&["r1"]) } else { Pair::new() };
        let mut effects = match is_accepted {
            true => pair.origin.link_up(&remote(1)),
            false => pair.submit("r1"),
        };
        pair.agent.received();
        for _ in 0..20 {
            let Some(Effect::SendFrame(to, body)) =
                effects.iter().find(|effect| matches!(effect, Effect::SendFrame(..)))
            else {
                break;
            };
            pair.origin.call(|state, context| state.handle_send_failed(to, body, context));
            pair.origin.now = pair.origin.now.plus(Duration::from_secs(1));
            pair.origin.call(VaultState::handle_timer);
            effects = pair.origin.located(at(1, 1));
        }
        let refused = AgentFrame::Error("RELAY_UNAVAILABLE".to_owned(), "r1".to_owned());
        assert_eq!(pair.agent.received(), if is_accepted { vec![] } else { vec![refused] });
    }
}

#[test]
fn a_request_for_an_unreachable_node_is_refused_at_its_timeout_however_many_others_come() {
    let mut pair = Pair::new();
    let start = pair.origin.now;
    for number in 0.. {
        let effects = pair.submit(&format!("r{number}"));
        let sent = effects
            .iter()
            .filter_map(|effect| if let Effect::SendFrame(to, body) = effect { Some((to, body)) } else { None });
        for (to, body) in sent {
            pair.origin.call(|state, context| state.handle_send_failed(to, body, context));
        }
        let frames = pair.agent.received();
        if pair.origin.now == start.plus(Duration::from_secs(8)) {
            assert_eq!(frames, [AgentFrame::Error("RELAY_UNAVAILABLE".to_owned(), "r0".to_owned())]);
            break;
        }
        assert_eq!(frames, [], "a dead node may still be in the view");
        pair.origin.now = pair.origin.now.plus(Duration::from_millis(100));
    }
    let (_, effects) = pair.origin.registered_at(2, LIVE, 2);
    assert_eq!(delivers(&effects, 2).len(), 80, "all others go where the vault is now");
}

#[test]
fn a_replicated_request_survives_the_death_of_its_node() {
    let (mut home, mut replica, agent) = (Node::new(0), Node::new(1), Agent::new(1));
    open(&mut home, 1, &Client::new());
    home.call(VaultState::handle_handover_done);
    let (sender, _outcome) = oneshot::channel();
    home.submit(agent.request_by("r1", Waiter::Http(sender)));
    let effects = home.call(|state, context| state.replicate(&"r1".into(), agent.id("r1"), &remote(1), context));
    carry(&mut [&mut home, &mut replica], 0, effects);
    assert_eq!(replica.state.poll(&"r1".into(), &agent.submitter, START), Polled::Pending);
    let effects = replica.lose(&remote(0));
    assert_eq!(effects, [Effect::LocateVault { anew: false }]);
    let back = Client::new();
    open(&mut replica, 2, &back);
    replica.call(VaultState::handle_handover_done);
    assert_eq!(back.received(), ["r1 from 10.0.0.1"]);
}

#[test]
fn a_replica_is_told_of_an_answer_and_of_a_refusal() {
    for is_answered in [true, false] {
        let (mut home, mut replica, agent) = (Node::new(0), Node::new(1), Agent::new(1));
        open(&mut home, 1, &Client::new());
        home.call(VaultState::handle_handover_done);
        let (sender, _outcome) = oneshot::channel();
        home.submit(agent.request_by("r1", Waiter::Http(sender)));
        let mut effects =
            home.call(|state, context| state.replicate(&"r1".into(), agent.id("r1"), &remote(1), context));
        if is_answered {
            effects.extend(home.answer("r1", "done").1);
        } else {
            effects.extend(home.close(1, true));
            effects.extend(home.located(LookupResult::Absent));
            effects.extend(home.answer_not_found(&agent, "r1"));
        }
        carry(&mut [&mut home, &mut replica], 0, effects);
        let polled = replica.state.poll(&"r1".into(), &agent.submitter, START);
        assert_eq!(polled, if is_answered { Polled::Answered("done".into()) } else { Polled::Unknown });
    }
}
