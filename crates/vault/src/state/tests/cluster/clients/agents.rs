//! The agents' sockets, with checks of the frames that each agent receives.

use std::collections::BTreeSet;

use crate::state::tests::cluster::Cluster;
use crate::state::tests::support::{Agent, AgentFrame, TTL};
use crate::tickets::Tickets;
use waystation_domain::clock::Millis;

use super::http::HttpRequest;
use super::number_in;
use super::vaults::VaultSocket;

/// The sockets of all agents, and their requests.
#[derive(Default)]
pub struct AgentSockets {
    pub(super) sockets: Vec<AgentSocket>,
    pub(super) requests: Vec<Request>,
    /// The first request after the cluster has come to rest, since the last fault and the last change of the vault's
    /// sockets.
    pub stable_since: Option<usize>,
    pub(super) http: Vec<HttpRequest>,
}

pub(super) struct AgentSocket {
    pub(super) agent: Agent,
    pub(super) node: usize,
    pub(super) open: bool,
    /// Requests that have not ended.
    pub(super) waiting: BTreeSet<usize>,
}

pub(super) struct Request {
    pub(super) agent: u8,
    pub(super) socket: usize,
    pub(super) expires: Millis,
    pub(super) repeated: bool,
    /// How often the agent has sent it, less how often the vault has got it.
    pub(super) submissions: isize,
    /// The clusters in which the agent has sent the request.
    pub(super) clusters: BTreeSet<usize>,
}

impl AgentSockets {
    pub fn node_died(&mut self, node: usize) {
        for socket in self.sockets.iter_mut().filter(|socket| socket.node == node) {
            socket.open = false;
            socket.waiting.clear();
        }
        self.http.retain(|http| http.node != node || http.accepted);
    }

    /// Notes that the cluster has come to rest.
    pub fn mark_stable(&mut self) {
        self.stable_since.get_or_insert(self.requests.len());
    }

    /// Requests of open sockets that have not ended.
    pub fn waiting(&self) -> Vec<usize> {
        self.sockets.iter().flat_map(|socket| socket.waiting.iter().copied()).collect()
    }
}

impl Cluster {
    /// Connects an agent to a node. With `close`, its other sockets close; otherwise only their nodes still use them.
    pub fn connect_agent(&mut self, agent: u8, node: usize, close: bool) {
        if close {
            for socket in self.agents.sockets.iter_mut().filter(|s| s.agent.submitter == Agent::new(agent).submitter) {
                socket.open = false;
                socket.waiting.clear();
                socket.agent.client.outbox.abandon();
            }
        }
        let live = self.live();
        let node = live[node % live.len()];
        let socket = AgentSocket { agent: Agent::new(agent), node, open: true, waiting: BTreeSet::new() };
        self.agents.sockets.push(socket);
    }

    pub(super) fn socket_of(&mut self, agent: u8) -> usize {
        let submitter = Agent::new(agent).submitter;
        let newest = |c: &Self| c.agents.sockets.iter().rposition(|s| s.open && s.agent.submitter == submitter);
        newest(self).unwrap_or_else(|| {
            self.connect_agent(agent, agent as usize, true);
            self.agents.sockets.len() - 1
        })
    }

    /// Sends a request on the agent's newest socket.
    pub fn submit(&mut self, agent: u8) {
        let (socket, expires) = (self.socket_of(agent), self.now.plus(TTL));
        self.agents.requests.push(Request {
            agent,
            socket,
            expires,
            repeated: false,
            submissions: 0,
            clusters: BTreeSet::new(),
        });
        self.send_request(socket, self.agents.requests.len() - 1);
    }

    /// Repeats one of the agent's requests.
    pub fn repeat(&mut self, agent: u8, pick: usize) {
        let mine: Vec<usize> =
            (0..self.agents.requests.len()).filter(|r| self.agents.requests[*r].agent == agent).collect();
        let Some(request) = mine.get(pick % mine.len().max(1)) else { return };
        self.agents.requests[*request].repeated = true;
        if self.agents.requests[*request].expires > self.now {
            let socket = self.socket_of(agent);
            self.send_request(socket, *request);
        }
    }

    fn send_request(&mut self, socket: usize, request: usize) {
        let expires = self.agents.requests[request].expires;
        let node = self.agents.sockets[socket].node;
        self.agents.requests[request].clusters.insert(self.federation.cluster_of(node));
        // At the same node, a repeat replaces the previous waiter.
        for other in self.agents.sockets.iter_mut().filter(|other| other.node == node) {
            self.log.extend(other.waiting.remove(&request).then(|| format!("r{request} is waited for anew")));
        }
        let sender = &mut self.agents.sockets[socket];
        sender.waiting.insert(request);
        let mut new = sender.agent.request(&format!("r{request}"));
        (new.expires, new.tickets) = (expires, Tickets::issue(!self.signs));
        self.agents.requests[request].submissions += 1;
        self.log.push(format!("{} agent socket {socket} at node {node} sends r{request}", self.clock()));
        self.call(node, |state, context| state.handle_request(new, context));
    }

    /// Has the agents read and check the frames that they have been sent.
    pub fn agents_read(&mut self) {
        for socket in 0..self.agents.sockets.len() {
            if self.agents.sockets[socket].open {
                for frame in self.agents.sockets[socket].agent.received() {
                    self.check_frame(socket, &frame);
                }
            }
        }
        self.http_agents_read();
    }

    fn check_frame(&mut self, socket: usize, frame: &AgentFrame) {
        self.log.push(format!("{} agent socket {socket} hears {frame:?}", self.clock()));
        let log = || format!("socket {socket} hears {frame:?}:\n{}", self.log.join("\n"));
        let waiting = |request: &usize| self.agents.sockets[socket].waiting.contains(request);
        let request = match frame {
            AgentFrame::Accepted(name) => {
                assert!(waiting(&number_in(name)), "{}", log());
                return;
            }
            AgentFrame::Answer(text) => {
                let request = number_in(text.strip_prefix("answer to ").expect("an answer"));
                let address = Agent::new(self.agents.requests[request].agent).submitter.address;
                assert!(text.ends_with(&format!("from {address}")), "{}", log());
                request
            }
            AgentFrame::Error(code, name) => {
                let request = number_in(name);
                assert!(!self.is_refused_wrongly(request, code), "{}", log());
                request
            }
        };
        assert!(waiting(&request), "{}", log());
        self.agents.sockets[socket].waiting.remove(&request);
    }

    /// Whether an agent has sent that request in the cluster of `node`.
    pub fn is_asked_at(&self, request: &str, node: usize) -> bool {
        self.agents.requests[number_in(request)].clusters.contains(&self.federation.cluster_of(node))
    }

    /// Whether an error is wrong. For example, a vault that has been connected since before the request is not "not
    /// connected".
    fn is_refused_wrongly(&self, request: usize, code: &str) -> bool {
        let cluster = |node| self.federation.cluster_of(node);
        let asked_in = cluster(self.agents.sockets[self.agents.requests[request].socket].node);
        // While links to another cluster break, its vaults may be reported as not connected.
        let counts = |s: &VaultSocket| cluster(s.node) == asked_in || self.has_never_broken();
        let stayed = |s: &VaultSocket| s.open && s.since <= request && counts(s);
        match code {
            "RELAY_VAULT_NOT_CONNECTED" => {
                self.vaults.sockets.iter().any(stayed) && !self.agents.requests[request].repeated
            }
            "RELAY_MESSAGE_EXPIRED" => self.agents.requests[request].expires > self.now,
            "RELAY_OUTCOME_UNKNOWN" => {
                let is_only = matches!(&self.vaults.sockets[..], [only] if stayed(only));
                !self.signs || (self.has_never_broken() && is_only && !self.agents.requests[request].repeated)
            }
            "RELAY_UNAVAILABLE" => self.has_never_broken(),
            _ => true,
        }
    }
}
