//! Tests of vaults that move from node to node, or have sessions at several.

use super::pair::*;
use super::support::*;
use crate::frames;
use crate::state::{Effect, HandoverReply, LookupResult, Rank, Session, VaultState};
use crate::tickets::Tickets;
use waystation_domain::clock::Epoch;
use waystation_domain::principal::Liveness;

#[test]
fn a_vault_that_moves_takes_its_requests_along_in_their_order() {
    let mut pair = Pair::with(&["r1", "r2"]);
    let effects = pair.answer("r1");
    pair.carry(1, effects);
    let (mut new_home, back) = (Node::new(2), Client::new());
    open(&mut new_home, 2, &back);
    for number in [1, 0] {
        let node = if number == 0 { &mut pair.origin } else { &mut pair.home };
        let (_, effects) = node.registered_at(2, LIVE, 2);
        carry(&mut [&mut pair.origin, &mut pair.home, &mut new_home], number, effects);
    }
    let effects = pair.submit("r3");
    assert_eq!(delivers(&effects, 2), ["r3"]);
    carry(&mut [&mut pair.origin, &mut pair.home, &mut new_home], 0, effects);
    new_home.call(VaultState::handle_handover_done);
    assert_eq!(back.received(), ["r2 from 10.0.0.1", "r3 from 10.0.0.1"]);
    assert!(new_home.state.kept_answer(&"r1".into(), pair.agent.id("r1")).is_some());
    assert!(!pair.home.state.is_known(&"r2".into(), pair.agent.id("r2")), "the old home has nothing to do with it");
}

#[test]
fn an_older_claim_changes_nothing_however_late_it_comes() {
    let mut pair = Pair::with(&["r1"]);
    assert_eq!(pair.home.registered_at(2, LIVE, 0), (HandoverReply::Outranked((Liveness::Live, Epoch(1))), vec![]));
    pair.origin.registered_at(2, LIVE, 5);
    let (answer, effects) = pair.origin.registered_at(3, LIVE, 4);
    assert_eq!((answer, effects), (HandoverReply::Sent(0), vec![]));
    assert_eq!(delivers(&pair.submit("r2"), 2), ["r2"]);
}

/// The rank of a poll that is newer than all sockets.
const POLL: Rank = (Liveness::Polling, Epoch(5));

/// A node at which the vault polls.
fn polling() -> Node {
    let mut node = Node::new(2);
    node.open(Session { outbox: None, ..session(POLL.1.0, POLL.1.0, &Client::new()) });
    node
}

#[test]
fn a_newer_poll_at_another_node_gets_no_requests_of_a_socket_and_hands_over_its_own() {
    let mut pair = Pair::with(&["r1"]);
    let live = (Liveness::Live, Epoch(1));
    for node in [&mut pair.home, &mut pair.origin] {
        let (_, effects) = node.registered_at(2, POLL.0, POLL.1.0);
        assert!(effects.is_empty(), "{effects:?}");
    }
    let (answer, _) = pair.home.registered_at(2, POLL.0, POLL.1.0);
    assert_eq!(answer, HandoverReply::Outranked(live));
    let effects = pair.submit("r2");
    assert_eq!(delivers(&effects, 1), ["r2"], "the origin goes on sending to the socket");

    let (mut poller, agent) = (polling(), Agent::new(2));
    poller.submit(agent.request("r3"));
    let effects = poller.call(|state, context| state.handle_higher_rank(&remote(1), live, context));
    carry(&mut [&mut poller, &mut pair.home], 0, effects);
    poller.call(VaultState::handle_handover_done);
    assert!(poller.apply(|state, context| state.handle_fetch(true, false, 9, context)).0.is_empty());
    assert_eq!(pair.vault.received(), ["r1 from 10.0.0.1", "r3 from 10.0.0.2"]);
}

#[test]
fn an_older_socket_takes_what_waits_for_a_newer_poll() {
    let (mut poller, agent) = (polling(), Agent::new(1));
    poller.call(VaultState::handle_handover_done);
    poller.submit(agent.request("r1"));
    let (_, effects) = poller.registered_at(1, LIVE, 1);
    assert_eq!(delivers(&effects, 1), ["r1"]);
}

#[test]
fn a_poll_does_not_lift_a_socket_above_a_newer_one_elsewhere() {
    let mut pair = Pair::with(&["r1"]);
    let effects = pair.home.open(Session { outbox: None, ..session(5, 5, &Client::new()) });
    assert!(effects.contains(&Effect::HoldPresence(Epoch(1), Liveness::Live)), "{effects:?}");
    let (_, effects) = pair.home.registered_at(2, LIVE, 2);
    assert_eq!(delivers(&effects, 2), ["r1"]);
}

/// A vault with a socket at [`Pair::home`] and a newer one at node 2.
fn moved_on() -> Pair {
    let mut pair = Pair::new();
    pair.home.registered_at(2, LIVE, 2);
    pair
}

#[test]
fn an_older_socket_gets_nothing_while_a_newer_one_is_open_elsewhere() {
    let mut pair = moved_on();
    let effects = pair.submit("r1");
    let rest = pair.carry(0, effects);
    assert!(rest.contains(&(1, Effect::LocateVault { anew: true })), "is the newer one still open? {rest:?}");
    let effects = pair.home.located(at(2, 2));
    assert_eq!(delivers(&effects, 2), [""; 0], "it is the origin that forwards");
    pair.carry(1, effects);
    let effects = pair.origin.located(at(2, 2));
    assert_eq!(delivers(&effects, 2), ["r1"]);
    assert_eq!((pair.vault.received().len(), pair.agent.received()), (0, vec![]));
}

#[test]
fn an_older_socket_gets_requests_in_their_order_once_the_newer_one_is_known_to_have_gone() {
    let mut pair = moved_on();
    let mut found = Vec::new();
    for name in ["r1", "r2", "r3"] {
        let effects = pair.submit(name);
        let rest = pair.carry(0, effects);
        found.extend(rest.into_iter().filter(|(_, effect)| *effect == Effect::LocateVault { anew: true }));
        assert_eq!((pair.vault.received().len(), pair.agent.received()), (0, vec![]));
    }
    assert_eq!(found, [(1, Effect::LocateVault { anew: true })], "all wait for one lookup");
    let effects = pair.home.located(LookupResult::Absent);
    pair.carry(1, effects);
    assert_eq!(pair.vault.received(), ["r1 from 10.0.0.1", "r2 from 10.0.0.1", "r3 from 10.0.0.1"]);
    assert_eq!(pair.agent.received(), [accepted("r1"), accepted("r2"), accepted("r3")]);
}

#[test]
fn requests_that_the_previous_home_returns_go_before_later_ones() {
    let (mut pair, mut previous) = (moved_on(), Node::new(2));
    let effects = pair.home.submit(pair.agent.request("r1"));
    let rest = carry(&mut [&mut pair.home, &mut previous], 0, effects);
    assert!(rest.contains(&(0, Effect::LocateVault { anew: true })), "{rest:?}");
    pair.home.submit(pair.agent.request("r2"));
    assert_eq!(pair.vault.received().len(), 0);
    pair.home.located(LookupResult::Absent);
    assert_eq!(pair.vault.received(), ["r1 from 10.0.0.1", "r2 from 10.0.0.1"]);
}

#[test]
fn a_request_from_the_previous_home_recalls_the_requests_that_were_sent_there() {
    let (mut pair, mut previous) = (moved_on(), Node::new(2));
    pair.home.submit(pair.agent.request("r1"));
    previous.submit(Agent::new(2).request("r2"));
    let effects = previous.located(at(1, 1));
    carry(&mut [&mut pair.home, &mut previous], 1, effects);
    pair.home.submit(pair.agent.request("r3"));
    assert_eq!(pair.vault.received(), ["r1 from 10.0.0.1", "r2 from 10.0.0.2", "r3 from 10.0.0.1"]);
}

#[test]
fn a_request_that_waits_for_a_lookup_is_returned_when_the_vault_registers_at_its_origin() {
    let mut pair = moved_on();
    let effects = pair.submit("r1");
    pair.carry(0, effects);
    let (_, effects) = pair.home.registered_at(0, LIVE, 3);
    let back = frames::not_here(&VAULT.into(), &"r1".into(), pair.agent.id("r1"), &Tickets::default());
    assert!(effects.contains(&Effect::SendFrame(remote(0), back)), "{effects:?}");
}

#[test]
fn a_request_that_waits_for_a_lookup_is_accepted_when_the_socket_closes() {
    let mut pair = moved_on();
    let effects = pair.submit("r1");
    pair.carry(0, effects);
    let effects = pair.home.close(1, false);
    pair.carry(1, effects);
    assert_eq!(pair.agent.received(), [accepted("r1")]);
}

#[test]
fn a_poll_gets_nothing_before_it_is_known_that_the_socket_has_gone() {
    let (mut poller, mut origin, agent) = (polling(), Node::new(0), Agent::new(1));
    poller.call(VaultState::handle_handover_done);
    poller.registered_at(1, LIVE, 1);
    origin.submit(agent.request("r1"));
    let effects = origin.located(at(2, POLL.1.0));
    carry(&mut [&mut origin, &mut poller], 0, effects);
    assert_eq!(poller.apply(|state, context| state.handle_fetch(true, false, 9, context)).0, []);
    poller.located(LookupResult::Absent);
    assert_eq!(poller.apply(|state, context| state.handle_fetch(true, false, 9, context)).0.len(), 1);
}

#[test]
fn when_the_newest_socket_closes_a_newer_one_elsewhere_goes_before_an_older_one_here() {
    let mut pair = Pair::new();
    open(&mut pair.home, 3, &Client::new());
    pair.home.call(VaultState::handle_handover_done);
    let effects = pair.submit("r1");
    pair.carry(0, effects);
    let effects = pair.home.close(3, false);
    assert!(effects.contains(&Effect::LocateVault { anew: true }));
    let effects = pair.home.located(at(2, 2));
    assert_eq!(delivers(&effects, 2), ["r1"]);
    let mut pair = Pair::new();
    let effects = pair.home.located(at(2, 0));
    assert_eq!(delivers(&effects, 2), [""; 0]);
}
