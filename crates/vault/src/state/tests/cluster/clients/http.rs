//! Requests over HTTP: the outcomes that their agents are told, and the results of polls.

use std::collections::BTreeSet;

use tokio::sync::oneshot;

use crate::refusal::Refusal;
use crate::state::Polled;
use crate::state::tests::cluster::Cluster;
use crate::state::tests::support::{Agent, TTL, remote};
use crate::tickets::Tickets;
use crate::waiter::{Outcome, Waiter};
use waystation_domain::ids::RequestId;

use super::agents::Request;

pub(super) struct HttpRequest {
    pub(super) request: usize,
    pub(super) node: usize,
    pub(super) receiver: Option<oneshot::Receiver<Outcome>>,
    pub(super) accepted: bool,
}

impl Cluster {
    /// Sends a request over HTTP.
    pub fn post(&mut self, agent: u8, node: usize) {
        let live = self.live();
        let (node, expires) = (live[node % live.len()], self.now.plus(TTL));
        let (sender, outcome) = oneshot::channel();
        let request = self.agents.requests.len();
        let socket = self.socket_of(agent);
        self.agents.requests.push(Request {
            agent,
            socket,
            expires,
            repeated: true,
            submissions: 1,
            clusters: BTreeSet::from([self.federation.cluster_of(node)]),
        });
        let mut new = Agent::new(agent).request_by(&format!("r{request}"), Waiter::Http(sender));
        (new.expires, new.tickets) = (expires, Tickets::issue(!self.signs));
        self.agents.http.push(HttpRequest { request, node, receiver: Some(outcome), accepted: false });
        self.log.push(format!("{} agent {agent} posts r{request} at node {node}", self.clock()));
        self.call(node, |state, context| state.handle_request(new, context));
    }

    pub(super) fn http_agents_read(&mut self) {
        let mut accepted = Vec::new();
        for http in &mut self.agents.http {
            let Some(Ok(outcome)) = http.receiver.as_mut().map(oneshot::Receiver::try_recv) else { continue };
            http.receiver = None;
            if let Outcome::Accepted { .. } = outcome {
                http.accepted = true;
                accepted.push((http.request, http.node));
            } else if let Outcome::Refused(Refusal::Full | Refusal::VaultLimit(..)) = outcome {
                panic!("nothing is full: {outcome:?}");
            }
        }
        for (request, node) in accepted {
            let agent = Agent::new(self.agents.requests[request].agent);
            let name = format!("r{request}");
            let replica = self.hosts.get(&node).and_then(|h| h.view.iter().copied().find(|other| *other != node));
            self.log.push(format!("{} r{request} is accepted over HTTP, guarded by {replica:?}", self.clock()));
            if let Some(replica) = replica {
                let (request, id) = (RequestId::from(name.as_str()), agent.id(&name));
                self.call(node, |state, context| state.replicate(&request, id, &remote(replica), context));
            }
        }
    }

    /// Requests without an outcome, and accepted ones that some node reports as pending while no node has an answer.
    pub fn http_waiting(&self) -> Vec<usize> {
        let is_pending = |http: &&HttpRequest| {
            if !http.accepted {
                return http.receiver.as_ref().is_some_and(|receiver| !receiver.is_terminated());
            }
            let submitter = Agent::new(self.agents.requests[http.request].agent).submitter;
            let name = RequestId::from(format!("r{}", http.request).as_str());
            let polls = self.hosts.values().map(|host| host.node.state.poll(&name, &submitter, self.now));
            polls.fold(Polled::Unknown, Polled::or) == Polled::Pending
        };
        self.agents.http.iter().filter(is_pending).map(|http| http.request).collect()
    }
}
