//! Draining: which sockets of agents and vaults stay open until when, and what happens to unanswered requests.
//!
//! - Agents are disconnected one by one, each right after an answer ([`waiter`](super::waiter)).
//! - Vaults are sent to another node as soon as they have no unanswered requests. If no other node is in service, they
//!   stay connected until nothing else is left here and this node is about to end, because a vault that is refused
//!   doubles its wait before each further attempt.
//! - A request to sign or write fails if its [ticket](super::tickets) ends with the process. So the node first has the
//!   others stop sending it requests, and only then gives away what it has ([`VaultService::leave`]).

use std::sync::atomic::Ordering;
use std::time::Duration;

use waystation_cluster::proto::{Find, frame::Body};
use waystation_cluster::remote::Remote;
use waystation_domain::ids::NodeRun;
use waystation_domain::limits::AGENT_TIMEOUT;
use waystation_platform::time;
use waystation_runtime::protocol::Rest;

use super::service::{Parts, VaultService};
use super::state::VaultState;
use super::waiter::RESTART;

impl VaultService {
    /// Starts draining: sockets without unanswered requests are closed within a second or two (1012), the others when
    /// their requests are answered.
    pub fn drain(&self) {
        self.parts.context.draining_since.store(time::monotonic().0.max(1), Ordering::Relaxed);
        self.parts.context.alarm.ring();
    }

    /// Returns to service: open sockets stay, and get the requests that waited for them.
    pub fn undrain(&self) {
        self.parts.context.draining_since.store(0, Ordering::Relaxed);
        self.parts.context.releases_vaults.store(false, Ordering::Relaxed);
        self.parts.vaults.for_each(VaultState::undrain);
        self.parts.context.alarm.reset();
    }

    /// A rest of a connection that ends after `at_most`, or when this node drains.
    #[must_use]
    pub fn rest(&self, at_most: Duration) -> Rest {
        self.parts.context.alarm.rest(at_most)
    }

    /// Whether this node is draining.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.parts.context.draining_for().is_some()
    }

    /// Whether vaults are sent to another node and new ones are refused.
    #[must_use]
    pub fn evicts_vaults(&self) -> bool {
        self.parts.context.evicts_vaults()
    }

    /// Number of vault sockets that stay open until [`VaultService::release_vaults`] because no other node would take
    /// them.
    #[must_use]
    pub fn kept_vaults(&self) -> usize {
        match self.is_draining() && !self.evicts_vaults() {
            true => self.parts.vault_sockets.load(Ordering::Relaxed),
            false => 0,
        }
    }

    /// The number of requests at this node that have no answer yet.
    #[must_use]
    pub fn open_requests(&self) -> u64 {
        self.parts.vaults.open_requests()
    }

    /// Disconnects all vaults at once, so that this node has ended before the first of them reconnects.
    pub fn release_vaults(&self) {
        if self.parts.context.releases_vaults.swap(true, Ordering::Relaxed) {
            return;
        }
        let (code, reason) = RESTART;
        self.parts.vaults.for_each(|state, _| state.sockets().for_each(|(_, outbox)| outbox.close(code, reason)));
        self.parts.session_mode.with(|table, _| {
            table.vaults.registered().for_each(|(.., outbox)| outbox.close(code, reason));
        });
    }

    /// Whether an agent still waits on its socket here, or, if no other node is in service, whether a vault here has
    /// requests that agents may still wait for.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        let mut awaited = false;
        let is_last = !self.parts.context.has_serving_node();
        self.parts.vaults.for_each(|state, context| {
            awaited |=
                state.is_awaited() || (is_last && state.has_unanswered_within(None, AGENT_TIMEOUT, context.monotonic));
        });
        awaited
    }

    /// Has other nodes continue the sessions of vaults that poll, which may not do so again for a minute.
    pub async fn hand_over_polls(&self, timeout: Duration) {
        // The requests of the sessions that are left wait for the reconnect grace.
        let _ = tokio::time::timeout(timeout, self.parts.polling.hand_over()).await;
    }

    /// The last step of a drain: gives all requests and answers to the nodes that need them. Waits twice for the other
    /// nodes, each time for `timeout` at most.
    pub async fn leave(&self, timeout: Duration) {
        let Parts { context, vaults, .. } = &*self.parts;
        context.is_leaving.store(true, Ordering::Relaxed);
        let recalled = async {
            if self.open_requests() > 0 {
                context.federation.recall_requests(timeout).await;
            }
        };
        tokio::join!(self.announce_exit(timeout), recalled);
        self.hand_over();
        self.abandon();
        // After the time-out, an answer is found only if its request comes to this cluster again.
        let _ = tokio::join!(self.announce_exit(timeout), tokio::time::timeout(timeout, vaults.strays_offered()));
    }

    /// Refuses all open requests, so that agents that still wait know that this node stops.
    pub fn abandon(&self) {
        self.parts.vaults.for_each(|state, context| state.abandon(context));
    }

    /// Tells the other nodes that this one is about to exit. Links keep their order, so a node that has replied has
    /// read all earlier frames, and none of its requests is still on the way here.
    async fn announce_exit(&self, timeout: Duration) {
        self.parts.context.cluster.ask_all(&Body::Find(Find::default()), timeout).await;
    }

    /// Hands the records for which agents may still poll to another node, if there is one.
    fn hand_over(&self) {
        let view = self.parts.context.cluster.nodes();
        let others = || view.others().map(|member| (Remote::Node(member.run.clone()), member.info.draining));
        let serving: Vec<_> = others().filter(|(_, is_draining)| !is_draining).map(|(node, _)| node).collect();
        let successors = if serving.is_empty() { others().map(|(node, _)| node).collect() } else { serving };
        self.parts.vaults.for_each(|state, context| state.hand_over(&successors, context));
    }
}

impl Parts {
    /// Another node is about to exit. From now on it counts as lost, so that the requests for its vaults wait here.
    pub(super) fn handle_exit(&self, node: &NodeRun) {
        if self.context.note_exit(node) {
            let lost = Remote::Node(node.clone());
            self.vaults.for_each(|state, context| state.handle_node_lost(&lost, context));
        }
    }
}
