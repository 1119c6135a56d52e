//! Tests of a draining node whose vault answers some requests and not others.

use std::time::Duration;

use super::support::*;
use crate::state::VaultState;
use crate::waiter::Closing;
use waystation_domain::limits::AGENT_TIMEOUT;

const MOMENT: Duration = Duration::from_millis(1);

/// A single node with a socket of the vault, whose number is 1.
fn served() -> Node {
    let mut node = Node::alone();
    node.open(session(1, 1, &Client::new()));
    node
}

fn ask(node: &mut Node, agent: &Agent, name: &str) {
    let mut request = agent.request(name);
    request.expires = node.now.plus(TTL);
    node.submit(request);
}

fn answer(node: &mut Node, name: &str) {
    node.answer(name, "done");
}

#[test]
fn an_agent_keeps_its_socket_as_long_as_it_waits_for_an_answer_and_not_longer() {
    let (mut node, agent) = (served(), Agent::new(1));
    agent.socket.close_when(Closing::AfterLoneRequest);
    ask(&mut node, &agent, "unanswered");
    for (number, waited) in [AGENT_TIMEOUT - MOMENT, AGENT_TIMEOUT].into_iter().enumerate() {
        node.now = START.plus(waited);
        node.call(|state, context| state.release_agents(context.monotonic));
        let name = format!("r{number}");
        ask(&mut node, &agent, &name);
        answer(&mut node, &name);
        assert_eq!(agent.client.outbox.is_closed(), waited == AGENT_TIMEOUT, "after {waited:?}");
    }
    assert_eq!(agent.pending(), 1);
    node.call(VaultState::abandon);
    assert_eq!(agent.pending(), 0);
}

#[test]
fn a_vault_has_unanswered_requests_until_the_timeout() {
    let (mut node, agent) = (served(), Agent::new(1));
    let timeout = Duration::from_secs(10);
    let has_unanswered = |node: &Node, number| node.state.has_unanswered_within(number, timeout, node.now);
    ask(&mut node, &agent, "unanswered");
    assert!(has_unanswered(&node, None) && has_unanswered(&node, Some(1)) && !has_unanswered(&node, Some(2)));
    node.now = START.plus(timeout);
    assert!(!has_unanswered(&node, None), "its handler has failed");
    ask(&mut node, &agent, "answered");
    assert!(has_unanswered(&node, Some(1)));
    answer(&mut node, "answered");
    assert!(!has_unanswered(&node, Some(1)));
}
