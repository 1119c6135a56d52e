//! The vault's sockets and polls, with checks of the requests that it reads, and its answers.

use std::collections::BTreeMap;

use crate::state::tests::support::{Client, number_of, session};
use crate::state::{AnswerVerdict, Session};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::RequestId;

use super::number_in;
use crate::state::tests::cluster::Cluster;
use crate::state::tests::cluster::network::Question;

/// The sockets and polls of the vault, and its requests.
#[derive(Default)]
pub struct VaultSockets {
    pub(super) sockets: Vec<VaultSocket>,
    /// Requests that the vault has read and not answered, each with the cluster from which it came.
    pub(super) unanswered: Vec<(usize, String)>,
    /// The vault's answers, each with the node that stored it.
    pub(super) stored: Vec<(usize, String)>,
}

pub(super) struct VaultSocket {
    pub(super) node: usize,
    pub(super) number: u64,
    pub(super) epoch: Epoch,
    /// None if the vault polls.
    pub(super) client: Option<Client>,
    pub(super) open: bool,
    /// Number of requests submitted before it was opened.
    pub(super) since: usize,
    /// The newest request received from each agent socket.
    pub(super) newest: BTreeMap<usize, usize>,
}

impl VaultSockets {
    pub fn node_died(&mut self, node: usize) {
        self.sockets.iter_mut().filter(|socket| socket.node == node).for_each(|socket| socket.open = false);
    }

    fn open(&self) -> Vec<usize> {
        (0..self.sockets.len()).filter(|socket| self.sockets[*socket].open).collect()
    }

    /// Has the vault repeat an answer that it gave in that cluster, because it was not told that the answer is stored.
    pub fn repeat_answer(&mut self, cluster: usize, answer: &str) {
        self.unanswered.extend(answer.strip_prefix("answer to ").map(|text| (cluster, text.to_owned())));
    }

    /// Whether the vault has an open socket or poll.
    pub fn is_connected(&self) -> bool {
        self.sockets.iter().any(|socket| socket.open)
    }
}

impl Cluster {
    /// Opens a socket of the vault, or starts a poll. With `late`, its epoch is older than the newest one.
    pub fn open_vault(&mut self, node: usize, late: bool, polls: bool) {
        let polls_there = |s: &VaultSocket| s.open && s.node == node && s.client.is_none();
        if !self.hosts.contains_key(&node) || (polls && self.vaults.sockets.iter().any(polls_there)) {
            return;
        }
        self.next_epoch += 2;
        let epoch = if late { self.next_epoch - 3 } else { self.next_epoch };
        let (number, client) = (self.next_socket, Client::new());
        self.next_socket += 1;
        let how = if polls { "begins poll" } else { "opens socket" };
        let when = epoch & 0xfff;
        self.log.push(format!("{} vault {how} {number} at node {node}, epoch {when}", self.clock()));
        let client = (!polls).then_some(client);
        let outbox = client.as_ref().map(|client| client.outbox.clone());
        let opened = Session { outbox, ..session(number, epoch, &Client::new()) };
        let epoch = opened.epoch;
        let since = self.agents.requests.len();
        self.agents.stable_since = None;
        let newest = BTreeMap::new();
        self.vaults.sockets.push(VaultSocket { node, number, epoch, client, open: true, since, newest });
        let rank = self.call(node, |state, context| {
            state.handle_session_opened(opened, context);
            state.rank()
        });
        if let Some(rank) = rank.flatten() {
            self.ask(node, Question::Handover(epoch, rank), None);
        }
    }

    /// Closes or unregisters a socket of the vault.
    pub fn close_vault(&mut self, pick: usize, permanent: bool) {
        let open = self.vaults.open();
        let Some(socket) = open.get(pick % open.len().max(1)) else { return };
        let socket = &mut self.vaults.sockets[*socket];
        socket.open = false;
        self.agents.stable_since = None;
        let (node, number, epoch) = (socket.node, socket.number, socket.epoch);
        // A poll cannot unregister.
        let permanent = permanent && socket.client.is_some();
        self.drop_handover(node, epoch);
        let how = if permanent { "unregisters" } else { "closes" };
        self.log.push(format!("{} vault {how} socket {number} at node {node}", self.clock()));
        self.call(node, |state, context| state.handle_session_closed(number, permanent, context));
    }

    /// Reads from all sockets and polls of the vault.
    pub fn vault_reads(&mut self) {
        for socket in self.vaults.open() {
            let VaultSocket { node, client, .. } = &self.vaults.sockets[socket];
            let texts = match client {
                Some(client) => client.received(),
                None => {
                    let fetched =
                        self.call(*node, |state, context| state.handle_fetch(false, false, usize::MAX, context));
                    fetched.unwrap_or_default().into_iter().map(|(_, text)| text.to_string()).collect()
                }
            };
            for text in texts {
                self.check_order(socket, &text);
                // A retry is delivered if it meets no trace of the first submission. The relay itself repeats nothing.
                let submissions = &mut self.agents.requests[number_in(&text)].submissions;
                *submissions -= 1;
                assert!(*submissions >= 0 || !self.signs, "asked again to sign {text}:\n{}", self.log_text());
                let cluster = self.federation.cluster_of(self.vaults.sockets[socket].node);
                self.vaults.unanswered.push((cluster, text));
            }
        }
    }

    /// Asserts that the requests of one agent arrive in the order in which they were sent, while nothing breaks and the
    /// vault's sessions stay. If nothing has ever broken, no request may arrive by a poll while the vault has a socket.
    fn check_order(&mut self, socket: usize, text: &str) {
        let request = number_in(text);
        let number = self.vaults.sockets[socket].number;
        self.log.push(format!("{} socket {number} is sent {text}", self.clock()));
        let sent = &self.agents.requests[request];
        let is_stable = self.agents.stable_since.is_some_and(|first| first <= request);
        if is_stable && self.has_never_broken() && self.vaults.sockets[socket].client.is_none() {
            let cluster = |node| self.federation.cluster_of(node);
            let here = cluster(self.vaults.sockets[socket].node);
            let is_better = |s: &VaultSocket| s.open && s.client.is_some() && cluster(s.node) == here;
            assert!(!self.vaults.sockets.iter().any(is_better), "{}", self.log_text());
        }
        if !sent.repeated && is_stable {
            let newest = self.vaults.sockets[socket].newest.insert(sent.socket, request);
            assert!(newest.is_none_or(|newest| newest < request), "{newest:?} before {request}:\n{}", self.log_text());
        }
    }

    /// Answers one of the requests that the vault has read, on any socket in the cluster from which it came. If none is
    /// open there, the request comes again through another cluster.
    pub fn vault_answers(&mut self, pick: usize, via: usize) -> bool {
        if self.vaults.open().is_empty() || self.vaults.unanswered.is_empty() {
            return false;
        }
        let (cluster, text) = self.vaults.unanswered.remove(pick % self.vaults.unanswered.len());
        let mut open = self.vaults.open();
        open.retain(|socket| self.federation.cluster_of(self.vaults.sockets[*socket].node) == cluster);
        if open.is_empty() {
            self.log.push(format!("{} vault has no socket to answer {text} by", self.clock()));
            return true;
        }
        let node = self.vaults.sockets[open[via % open.len()]].node;
        let request = RequestId::from(format!("r{}", number_in(&text)).as_str());
        let answer = tokio_tungstenite::tungstenite::Utf8Bytes::from(format!("answer to {text}"));
        let verdict = self.call(node, |state, context| state.handle_vault_answer(&request, answer.clone(), context));
        self.log.push(format!("{} vault answers {request} at node {node}: {verdict:?}", self.clock()));
        let stored = answer.to_string();
        let question = Question::Forward(request, answer);
        match verdict {
            Some(AnswerVerdict::Elsewhere(home)) => self.ask(node, question, Some(number_of(&home))),
            Some(AnswerVerdict::Unknown) => self.ask(node, question, None),
            Some(AnswerVerdict::Stray) => {
                self.vaults.note_stored(node, &stored);
                self.ask(node, question, None);
            }
            Some(AnswerVerdict::Stored) => self.vaults.note_stored(node, &stored),
            None => {}
        }
        true
    }
}
