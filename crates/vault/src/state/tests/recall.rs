//! Tests of the tickets and answers of requests whose node or link is about to go.

use super::pair::*;
use super::support::*;
use crate::frames;
use crate::record::{NewRequest, Record};
use crate::state::{Effect, Polled, VaultState};
use crate::tickets::Tickets;
use crate::waiter::Waiter;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;

const CALLER: Remote = Remote::Caller(Caller(1));

/// A node to which a calling cluster has sent the request `r1` to sign.
fn receive(node: &mut Node, agent: &Agent) -> Vec<Effect> {
    let record = Record::new(agent.request_to_sign("r1"), START);
    receive_from(&CALLER, node, &record, &record.tickets)
}

fn receive_from(caller: &Remote, node: &mut Node, record: &Record, tickets: &Tickets) -> Vec<Effect> {
    let Body::Deliver(mut deliver) = frames::deliver(&VAULT.into(), record, tickets) else { unreachable!() };
    deliver.crossings = 1;
    let received = frames::record_from(*deliver, caller).unwrap();
    node.call(|state, context| state.handle_federated_request(caller, received, context))
}

fn recall(node: &mut Node, agent: &Agent) -> Vec<Effect> {
    node.call(|state, context| state.handle_recall(&CALLER, &"r1".into(), agent.id("r1"), context))
}

/// Whether a frame takes an unused ticket to `to`.
fn returns_ticket(effects: &[Effect], to: &Remote) -> bool {
    effects.iter().any(|effect| {
        let tickets = match effect {
            Effect::SendFrame(node, Body::Accepted(frame)) if node == to => frame.tickets.as_ref(),
            Effect::SendFrame(node, Body::Refused(frame)) if node == to => frame.tickets.as_ref(),
            _ => None,
        };
        Tickets::decode(tickets).holds_any()
    })
}

#[test]
fn a_request_that_still_looks_for_its_vault_goes_back_with_its_ticket() {
    let mut node = Node::new(0);
    let agent = Agent::new(1);
    receive(&mut node, &agent);
    assert!(returns_ticket(&recall(&mut node, &agent), &CALLER));
    assert_eq!(node.counters(), [0; 5]);
}

#[test]
fn of_two_callers_that_wait_for_a_request_the_last_gets_its_ticket() {
    let mut node = Node::new(0);
    let agent = Agent::new(1);
    let second = Remote::Caller(Caller(2));
    let record = Record::new(agent.request_to_sign("r1"), START);
    receive_from(&CALLER, &mut node, &record, &record.tickets);
    receive_from(&second, &mut node, &record, &record.tickets.copy());
    assert_eq!(node.state.requests_of(&second).len(), 1);
    assert!(recall(&mut node, &agent).is_empty());
    let effects = node.call(|state, context| state.handle_recall(&second, &record.request, record.id, context));
    assert!(returns_ticket(&effects, &second));
}

#[test]
fn the_answer_to_a_recalled_request_is_offered_to_the_other_clusters() {
    let Pair { mut home, vault, agent, .. } = Pair::new();
    receive(&mut home, &agent);
    assert_eq!(vault.received().len(), 1);
    assert!(!returns_ticket(&recall(&mut home, &agent), &CALLER), "the delivery has used it");
    let (_, effects) = home.answer("r1", "signed");
    assert!(effects.contains(&Effect::OfferAnswer("r1".into(), agent.id("r1"))), "{effects:?}");
}

#[test]
fn a_node_that_leaves_takes_no_ticket_and_sends_none_that_could_come_back() {
    let mut pair = Pair::with(&["r0"]);
    pair.vault.received();
    pair.home.leaving = true;
    let sent = pair.origin.submit(pair.agent.request_to_sign("r1"));
    let Some(Effect::SendFrame(_, deliver)) = sent.into_iter().last() else { panic!("nothing was sent") };
    assert!(returns_ticket(&pair.home.call(handle_frame(&remote(0), deliver)), &remote(0)));
    assert!(pair.vault.received().is_empty());
    pair.origin.leaving = true;
    let effects = pair.origin.submit(pair.agent.request_to_sign("r2"));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::SendFrame(..))), "{effects:?}");
}

#[test]
fn a_ticket_follows_a_request_that_has_gone_back_without_it() {
    let mut node = Node::new(0);
    let agent = Agent::new(1);
    receive(&mut node, &agent);
    let Some(Effect::SendFrame(_, deliver)) = node.located(at(1, 1)).pop() else { panic!("nothing was sent") };
    let id = agent.id("r1");
    let given_back = node.call(|state, context| state.return_to_origin(&"r1".into(), id, context));
    assert!(!returns_ticket(&given_back, &CALLER));
    let mut former_home = Node::new(1);
    let refused = former_home.call(handle_frame(&remote(0), deliver));
    let rest: Vec<_> = carry(&mut [&mut node, &mut former_home], 1, refused).into_iter().map(|(_, one)| one).collect();
    assert!(returns_ticket(&rest, &CALLER), "{rest:?}");
}

#[test]
fn a_request_that_was_handed_over_is_pending_until_the_node_exits() {
    let Pair { mut home, vault, agent, .. } = Pair::new();
    home.submit(NewRequest { tickets: Tickets::issue(false), ..agent.request_by("r1", Waiter::Nobody) });
    assert_eq!(vault.received().len(), 1);
    home.leaving = true;
    home.call(|state, context| state.hand_over(&[remote(0)], context));
    home.call(VaultState::abandon);
    assert_eq!(home.state.poll(&"r1".into(), &agent.submitter, START), Polled::Pending);
}
