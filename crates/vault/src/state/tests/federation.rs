//! Tests of requests to and from other clusters.

use std::time::Duration;

use super::pair::*;
use super::support::*;
use crate::frames::{self, ReceivedRecord};
use crate::record::{Origin, Submitter};
use crate::refusal::Refusal;
use crate::state::{Effect, LookupResult, VaultState};
use crate::tickets::Tickets;
use waystation_cluster::federation_api::{Caller, ClusterName};
use waystation_cluster::proto::frame::Body;
use waystation_cluster::proto::refused::Reason;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Epoch;
use waystation_domain::principal::Liveness;

fn cluster(name: &str) -> ClusterName {
    ClusterName(name.into())
}

fn remote_cluster(name: &str) -> Remote {
    Remote::Cluster(cluster(name))
}

fn caller(number: u64) -> Remote {
    Remote::Caller(Caller(number))
}

/// A node with a federated cluster and an agent's request that its own cluster cannot serve.
fn origin() -> (Node, Agent) {
    let (mut node, agent) = (Node { federated: true, ..Node::new(0) }, Agent::new(1));
    drop(node.submit(agent.request("r1")));
    assert_eq!(absent(&mut node, &agent), [Effect::AskFederation]);
    (node, agent)
}

/// Reports to `node` that no node of its cluster has the vault, or an answer.
fn absent(node: &mut Node, agent: &Agent) -> Vec<Effect> {
    let effects = node.located(LookupResult::Absent);
    assert_eq!(effects, [Effect::FindAnswer("r1".into(), agent.id("r1"))]);
    node.answer_not_found(agent, "r1")
}

fn found(node: &mut Node, at: Option<&str>) -> Vec<Effect> {
    let found = at.map(|name| (Liveness::Live, cluster(name)));
    node.call(|state, context| state.handle_federation_lookup(found, context))
}

fn delivered(agent: &Agent, name: &str) -> ReceivedRecord {
    ReceivedRecord {
        id: agent.id(name),
        request: name.into(),
        frame: format!("{name} from another cluster").into(),
        answer: None,
        expires: START.plus(TTL),
        submitter: Submitter { address: [0, 0, 0, 0].into(), token: None },
        tickets: Tickets::default(),
        origin: remote(9),
        order: 1,
        traceparent: String::new(),
        accepted: true,
        from_federation: true,
        is_replica: false,
        home: None,
    }
}

/// A node of another cluster sends a request to `node`.
fn deliver(node: &mut Node, from: u64, name: &str) -> Vec<Effect> {
    let delivered = ReceivedRecord { origin: caller(from), ..delivered(&Agent::new(1), name) };
    node.call(|state, context| state.handle_federated_request(&caller(from), delivered, context))
}

fn refused_by(node: &mut Node, agent: &Agent, by: &str, reason: Reason) -> Vec<Effect> {
    let Body::Refused(mut refused) = frames::not_here(&VAULT.into(), &"r1".into(), agent.id("r1"), &Tickets::default())
    else {
        panic!()
    };
    refused.reason = reason.into();
    node.call(|state, context| state.handle_refused(&remote_cluster(by), &refused, context))
}

/// The frames for `to`, each named by a word or two.
fn frames_to(effects: &[Effect], to: &Remote) -> Vec<&'static str> {
    let names = effects.iter().filter_map(|effect| match effect {
        Effect::SendFrame(node, body) if node == to => Some(match body {
            Body::Deliver(_) => "deliver",
            Body::Accepted(_) => "accepted",
            Body::Answer(_) => "answer",
            Body::Refused(refused) if refused.reason() == Reason::NotHere => "not here",
            Body::Refused(refused) if refused.reason() == Reason::NotConnected => "not connected",
            other => panic!("{other:?}"),
        }),
        _ => None,
    });
    names.collect()
}

#[test]
fn federated_clusters_are_asked_last_and_once_for_all_requests() {
    let (mut node, agent) = origin();
    drop(node.submit(agent.request("r2")));
    let effects = node.located(LookupResult::Absent);
    assert_eq!(effects.len(), 2, "{effects:?}");
    let effects = node.answer_not_found(&agent, "r2");
    assert_eq!(effects, [], "they are being asked already");
    assert!(found(&mut node, None).iter().all(|effect| matches!(effect, Effect::UnindexRequest(_))));
    assert_eq!(agent.received(), [not_connected("r1"), not_connected("r2")]);
}

#[test]
fn a_cluster_that_has_the_vault_is_sent_waiting_and_later_requests_for_a_while() {
    let (mut node, agent) = origin();
    assert_eq!(frames_to(&found(&mut node, Some("eu")), &remote_cluster("eu")), ["deliver"]);
    let effects = node.submit(agent.request("r2"));
    assert_eq!(frames_to(&effects, &remote_cluster("eu")), ["deliver"]);
    node.now = START.plus(Duration::from_secs(30));
    let effects = node.submit(agent.request("r3"));
    assert!(effects.contains(&Effect::LocateVault { anew: false }), "{effects:?}");
}

#[test]
fn a_request_that_one_cluster_refuses_may_be_sent_to_a_third_one() {
    for reason in [Reason::NotHere, Reason::NotConnected] {
        let (mut node, agent) = origin();
        found(&mut node, Some("eu"));
        let effects = refused_by(&mut node, &agent, "eu", reason);
        assert_eq!(effects, [Effect::LocateVault { anew: true }]);
        assert_eq!(absent(&mut node, &agent), [Effect::AskFederation]);
        assert_eq!(frames_to(&found(&mut node, Some("as")), &remote_cluster("as")), ["deliver"]);
        assert!(refused_by(&mut node, &agent, "eu", reason).is_empty(), "it has no say in it any more");
        assert!(node.state.was_sent_to(&"r1".into(), agent.id("r1"), &cluster("as")));
    }
}

#[test]
fn a_session_in_this_cluster_outranks_one_in_another_whenever_it_is_found() {
    for by_lookup in [true, false] {
        let (mut node, _) = origin();
        found(&mut node, Some("eu"));
        let effects = if by_lookup {
            node.located(LookupResult::At(remote(1), Liveness::Polling, Epoch(1)))
        } else {
            node.registered_at(1, Liveness::Polling, 1).1
        };
        assert_eq!(delivers(&effects, 1), ["r1"], "by lookup: {by_lookup}");
        assert_eq!(frames_to(&found(&mut node, Some("eu")), &remote_cluster("eu")), [""; 0]);
    }
}

#[test]
fn a_link_that_ends_is_a_cluster_that_may_come_back_within_the_grace() {
    let (mut node, agent) = origin();
    found(&mut node, Some("eu"));
    let effects = node.lose(&remote_cluster("eu"));
    assert_eq!(effects, [Effect::LocateVault { anew: false }]);
    let effects = node.located(LookupResult::Absent);
    assert!(effects.contains(&Effect::AskFederation), "{effects:?}");
    assert_eq!(agent.received(), [accepted("r1")]);
    found(&mut node, None);
    assert_eq!(agent.received(), [], "it waits");
    let effects = node.call(VaultState::handle_federation_notice);
    assert!(effects.contains(&Effect::AskFederation), "{effects:?}");
    assert_eq!(frames_to(&found(&mut node, Some("eu")), &remote_cluster("eu")), ["deliver"]);
}

#[test]
fn a_request_that_could_not_be_sent_waits_as_if_the_cluster_were_lost() {
    let (mut node, agent) = origin();
    let effects = found(&mut node, Some("eu"));
    let Some(Effect::SendFrame(to, body)) = effects.into_iter().next() else { panic!("nothing is sent") };
    let effects = node.call(|state, context| state.handle_send_failed(&to, &body, context));
    assert!(matches!(effects.as_slice(), [Effect::SetTimer(_)]), "{effects:?}");
    node.now = START.plus(Duration::from_secs(1));
    assert_eq!(node.call(VaultState::handle_timer), [Effect::LocateVault { anew: false }]);
    node.located(LookupResult::Absent);
    assert_eq!(agent.received(), [accepted("r1")]);
}

#[test]
fn two_clusters_that_only_wait_send_each_other_nothing() {
    let (mut node, vault) = (Node { federated: true, ..Node::alone() }, Client::new());
    open(&mut node, 1, &vault);
    node.submit(Agent::new(1).request("r1"));
    node.close(1, false);
    let effects = node.located(LookupResult::Absent);
    assert!(effects.contains(&Effect::AskFederation), "{effects:?}");
    let waits = Some((Liveness::Waiting, cluster("eu")));
    let effects = node.call(|state, context| state.handle_federation_lookup(waits, context));
    assert_eq!((frames_to(&effects, &remote_cluster("eu")), node.state.is_waiting()), (vec![], true));
    node.call(VaultState::handle_federation_notice);
    assert_eq!(frames_to(&found(&mut node, Some("eu")), &remote_cluster("eu")), ["deliver"]);
    assert!(!node.state.is_waiting());
}

#[test]
fn the_vault_of_a_callers_request_is_looked_up_in_this_cluster_only() {
    let mut node = Node { federated: true, ..Node::new(0) };
    let effects = deliver(&mut node, 1, "r1");
    assert!(effects.contains(&Effect::LocateVault { anew: false }), "{effects:?}");
    node.located(LookupResult::Absent);
    let id = Agent::new(1).id("r1");
    let effects = node.call(|state, context| state.handle_answer_not_found(&"r1".into(), id, context));
    assert_eq!(frames_to(&effects, &caller(1)), ["not connected"]);
    assert!(!effects.contains(&Effect::AskFederation));
    // The vault was found in another cluster, where a caller's request must not be sent.
    let (mut node, _) = origin();
    found(&mut node, Some("as"));
    assert!(deliver(&mut node, 1, "r2").contains(&Effect::LocateVault { anew: false }), "it may have come back");
    node.located(LookupResult::Absent);
    let id = Agent::new(1).id("r2");
    let effects = node.call(|state, context| state.handle_answer_not_found(&"r2".into(), id, context));
    assert_eq!(frames_to(&effects, &caller(1)), ["not connected"]);
    assert_eq!(node.counters()[3], 1);
}

#[test]
fn an_agent_whose_vault_may_be_at_a_silent_node_of_another_cluster_is_told_to_try_again() {
    let mut asked = Node::new(0);
    deliver(&mut asked, 1, "r1");
    asked.now = START.plus(Duration::from_secs(8));
    let effects = asked.located(LookupResult::Unreachable);
    let to_caller = effects.into_iter().find_map(|effect| match effect {
        Effect::SendFrame(to, Body::Refused(refused)) if to == caller(1) => Some(refused),
        _ => None,
    });
    let refused = to_caller.expect("a refusal");
    assert_eq!(refused.reason(), Reason::Full, "this reason blames the relay");
    let (mut node, agent) = origin();
    found(&mut node, Some("eu"));
    node.call(|state, context| state.handle_refused(&remote_cluster("eu"), &refused, context));
    let error = agent.client.received().concat();
    let expected = Refusal::Unavailable;
    assert!(error.contains(expected.code()) && error.contains(&expected.to_string()), "{error}");
}

#[test]
fn a_callers_request_follows_its_vault_and_the_caller_is_told_the_outcome() {
    let (mut node, vault) = (Node { federated: true, ..Node::new(0) }, Client::new());
    open(&mut node, 1, &vault);
    node.call(VaultState::handle_handover_done);
    assert_eq!(frames_to(&deliver(&mut node, 1, "r1"), &caller(1)), ["accepted"]);
    assert_eq!(vault.received(), ["r1 from another cluster"]);
    let (_, effects) = node.registered_at(1, LIVE, 2);
    assert_eq!((delivers(&effects, 1), frames_to(&effects, &caller(1))), (vec!["r1".to_owned()], vec![]));
    let id = Agent::new(1).id("r1");
    let Some(Effect::SendFrame(_, Body::Deliver(sent))) = effects.first() else { panic!("{effects:?}") };
    assert_eq!((sent.origin_node.as_str(), sent.crossings), ("", 1), "this node awaits the answer");
    let effects = node.call(|state, context| state.handle_answer(&"r1".into(), id, "done".into(), context));
    assert_eq!(frames_to(&effects, &caller(1)), ["answer"]);
}

#[test]
fn a_request_outlives_its_caller_and_the_next_one_is_told_the_outcome() {
    let mut node = Node { federated: true, ..Node::new(0) };
    deliver(&mut node, 1, "r1");
    node.lose(&caller(1));
    let effects = deliver(&mut node, 2, "r1");
    assert_eq!(effects, [], "it is known, and not accepted yet");
    let effects = node.located(at(1, 1));
    assert_eq!(delivers(&effects, 1), ["r1"]);
    let id = Agent::new(1).id("r1");
    let effects = node.call(|state, context| state.handle_accepted(&"r1".into(), id, None, context));
    assert_eq!((frames_to(&effects, &caller(1)), frames_to(&effects, &caller(2))), (vec![], vec!["accepted"]));
    assert_eq!(frames_to(&deliver(&mut node, 2, "r1"), &caller(2)), ["accepted"]);
    assert!(matches!(node.state.records.get(&"r1".into(), id).unwrap().origin, Origin::Remote(_)));
    assert!(!node.state.is_awaited(), "no agent of this node waits");
    node.call(VaultState::abandon);
    assert_eq!(node.counters()[3], 1, "a node that stops leaves it to its link to say so");
}

#[test]
fn a_request_from_another_cluster_is_sent_to_no_third_one_though_its_caller_is_gone() {
    let id = Agent::new(1).id("r1");
    // Case 1: the vault's home, while it waits for the vault to reconnect.
    let (mut home, vault) = (Node { federated: true, ..Node::new(0) }, Client::new());
    open(&mut home, 1, &vault);
    home.call(VaultState::handle_handover_done);
    deliver(&mut home, 1, "r1");
    home.close(1, false);
    home.lose(&caller(1));
    let effects = home.located(LookupResult::Absent);
    assert!(!effects.contains(&Effect::AskFederation), "{effects:?}");
    home.now = START.plus(GRACE);
    assert!(home.call(VaultState::handle_timer).contains(&Effect::LocateVault { anew: true }));
    home.located(LookupResult::Absent);
    let effects = home.call(|state, context| state.handle_answer_not_found(&"r1".into(), id, context));
    assert!(!effects.contains(&Effect::AskFederation), "{effects:?}");
    assert_eq!(home.counters()[3], 0, "it has ended");
    // Case 2: a node whose cluster has found the vault in a third one.
    let (mut node, _) = origin();
    deliver(&mut node, 1, "r2");
    node.lose(&caller(1));
    assert_eq!(frames_to(&found(&mut node, Some("as")), &remote_cluster("as")), ["deliver"], "that of its own agent");
    assert_eq!(node.counters()[3], 1);
    // Case 3: the vault's home, after the request's origin has died. The `Deliver` frame says that the request has
    // crossed.
    let mut origin = Node { federated: true, ..Node::new(0) };
    deliver(&mut origin, 1, "r1");
    let effects = origin.located(at(1, 1));
    let Some(Effect::SendFrame(_, Body::Deliver(sent))) = effects.into_iter().next() else { panic!("nothing is sent") };
    let (mut home, vault) = (Node { federated: true, ..Node::new(1) }, Client::new());
    open(&mut home, 1, &vault);
    home.call(VaultState::handle_handover_done);
    home.call(handle_frame(&remote(0), Body::Deliver(sent)));
    home.lose(&remote(0));
    home.close(1, false);
    let effects = home.located(LookupResult::Absent);
    assert!(!effects.contains(&Effect::AskFederation), "{effects:?}");
}

#[test]
fn a_request_that_an_agent_of_this_cluster_sends_as_well_may_leave_it_once() {
    let (mut node, agent) = (Node { federated: true, ..Node::new(0) }, Agent::new(1));
    deliver(&mut node, 1, "r1");
    node.submit(agent.request("r1"));
    assert_eq!(absent(&mut node, &agent), [Effect::AskFederation]);
    let effects = found(&mut node, Some("as"));
    let Some(Effect::SendFrame(_, Body::Deliver(sent))) = effects.first() else { panic!("{effects:?}") };
    assert_eq!(sent.crossings, 0);
    // A later caller is refused at once, because the vault is not in this cluster.
    assert_eq!(frames_to(&deliver(&mut node, 2, "r1"), &caller(2)), ["not here"]);
    let effects = node.call(|state, context| state.handle_answer(&"r1".into(), agent.id("r1"), "done".into(), context));
    assert_eq!(frames_to(&effects, &caller(1)), ["answer"], "who asked before hears of it");
}

#[test]
fn two_clusters_that_both_have_lost_a_vaults_node_send_each_other_nothing() {
    let (mut node, agent) = origin();
    found(&mut node, Some("eu"));
    node.lose(&remote_cluster("eu"));
    node.located(LookupResult::Absent);
    let waits = Some((Liveness::Waiting, cluster("as")));
    let effects = node.call(|state, context| state.handle_federation_lookup(waits.clone(), context));
    assert_eq!(frames_to(&effects, &remote_cluster("as")), [""; 0]);
    // After the reconnect grace, requests may go to a cluster that still waits for the vault.
    node.now = START.plus(GRACE);
    assert!(node.call(VaultState::handle_timer).contains(&Effect::LocateVault { anew: true }));
    assert_eq!(absent(&mut node, &agent), [Effect::AskFederation]);
    let effects = node.call(|state, context| state.handle_federation_lookup(waits, context));
    assert_eq!(frames_to(&effects, &remote_cluster("as")), ["deliver"]);
}

#[test]
fn a_cluster_times_out_if_a_request_expires_there_but_not_if_its_link_is_lost() {
    for is_lost in [false, true] {
        let (mut node, agent) = origin();
        found(&mut node, Some("eu"));
        node.call(|state, context| state.handle_accepted(&"r1".into(), agent.id("r1"), None, context));
        if is_lost {
            node.lose(&remote_cluster("eu"));
        }
        node.now = START.plus(TTL);
        assert_eq!(node.call(VaultState::expire).contains(&Effect::RecordTimeout(cluster("eu"))), !is_lost);
    }
}

fn reported(node: &mut Node, at: &str, liveness: Liveness, epoch: u64) -> Vec<Remote> {
    let effects = node.call(|state, context| state.handle_rank_in(&cluster(at), (liveness, Epoch(epoch)), context));
    let sent_to = |effect| if let Effect::SendFrame(to, Body::Deliver(_)) = effect { Some(to) } else { None };
    effects.into_iter().filter_map(sent_to).collect()
}

/// A node whose socket of the epoch 5 has an unanswered request.
fn home() -> (Node, Client, Agent) {
    let (mut node, vault, agent) = (Node { federated: true, ..Node::alone() }, Client::new(), Agent::new(1));
    drop(node.open(session(1, 5, &vault)));
    drop(node.submit(agent.request("r1")));
    assert_eq!(vault.received().len(), 1);
    (node, vault, agent)
}

#[test]
fn requests_follow_only_the_reports_of_higher_ranks() {
    let (mut node, _vault, _agent) = home();
    assert!(reported(&mut node, "us", Liveness::Live, 4).is_empty());
    assert!(reported(&mut node, "us", Liveness::Polling, 9).is_empty());
    assert_eq!(reported(&mut node, "us", Liveness::Live, 7), [remote_cluster("us")]);
    assert!(reported(&mut node, "ap", Liveness::Live, 6).is_empty());
    assert_eq!(reported(&mut node, "ap", Liveness::Live, 8), [remote_cluster("ap")]);
}

#[test]
fn a_suspended_socket_is_served_again_only_when_no_other_cluster_has_one() {
    let (mut node, vault, _agent) = home();
    reported(&mut node, "us", Liveness::Live, 7);
    drop(found(&mut node, Some("us")));
    assert!(node.state.is_suspended() && vault.received().is_empty());
    assert!(found(&mut node, None).contains(&Effect::HoldPresence(Epoch(5), Liveness::Live)));
    assert_eq!(vault.received().len(), 1);
}

#[test]
fn a_suspended_socket_that_closes_takes_no_request_back() {
    let (mut node, _vault, _agent) = home();
    reported(&mut node, "us", Liveness::Live, 7);
    assert_eq!(node.close(1, false), []);
    assert!(!node.state.is_registered(1) && !node.state.is_waiting());
}
