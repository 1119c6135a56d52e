//! Takes a node out of service without losing requests, blobs or circuits.
//!
//! 1. The node announces that it drains: to its cluster, which makes it the owner of no more keys; on `/ready` and
//!    `/health`; and to the nodes of federated clusters that have called it, which then reconnect.
//! 2. It closes idle WebSockets with 1012 and accepts no new ones. The others are closed once their requests are
//!    answered. Frames from other nodes are still handled, so a vault that has moved can answer from there. libp2p
//!    peers with a reservation are sent to other nodes; circuits and TURN allocations go on until they end. If no other
//!    node of the cluster is in service, vaults stay connected, and may connect, until all of that is over.
//! 3. Vaults that poll, and responses that agents may still poll for, are handed over to other nodes. Requests go back
//!    to the nodes and clusters from which they came.
//! 4. At the drain time-out, agents that still wait get an error, and everything is closed.
//!
//! With `evacuate`, the node also [hands over](super::evacuation) all that it keeps, from step 1 until its sockets are
//! closed and nothing is left, or nobody accepts the rest.
//!
//! Until step 3, an operator can undo a drain that an operator has begun.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Node;
use super::evacuation::Evacuation;
use super::move_in::MoveIn;
use waystation_cluster::Cluster;
use waystation_cluster::membership::Membership;
use waystation_cluster::node_info::Load;
use waystation_edge::Edge;
use waystation_federation::Federation;
use waystation_mailbox::MailboxService;
use waystation_observe::metrics::Metrics;
use waystation_p2p::Host;
use waystation_runtime::drain_state::{DrainError, DrainOptions, DrainState, NextStep, Remaining};
use waystation_turn::TurnServer;
use waystation_vault::VaultService;

/// Interval of checks for open sockets, requests and circuits.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval of log lines about what still runs.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Time-out for the last HTTP requests: a second for clients that have just connected, and one to find a vault.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Time-out for the last frames to other nodes and clusters.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_secs(2);

/// Time-out for the store to say whether it has blobs.
const LAST_USAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Named as the initiator of a drain that a signal, or the program around the node, has begun.
const SIGNAL: &str = "the process";

impl Node {
    /// Leaves service. Returns when nothing is left to wait for, at the drain time-out at the latest. If an operator
    /// has already begun a drain, that one goes on, and can no longer be undone.
    pub async fn drain(&self) {
        while let Err(error) = self.drain.begin(SIGNAL, self.drain_timeout, false, DrainOptions::default()) {
            if error == DrainError::Closing {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Clients that wait for the node to join its cluster are served now, and told that it drains.
        self.joining.end();
        self.drain.ended().await;
    }

    /// Waits until the node has left service, whoever began the drain.
    pub async fn has_left(&self) {
        self.drain.ended().await;
    }
}

/// The services that a drain stops, and the state that it reports to.
pub(super) struct DrainTask {
    pub drain: DrainState,
    pub delay: Duration,
    pub edge: Edge,
    pub membership: Membership,
    pub vault: VaultService,
    pub mailbox: MailboxService,
    pub p2p: Option<Host>,
    pub turn: Option<TurnServer>,
    pub federation: Option<Federation>,
    pub cluster: Cluster,
    pub evacuation: Arc<Evacuation>,
    pub move_in: Option<Arc<MoveIn>>,
    pub metrics: Arc<Metrics>,
    pub closing: CancellationToken,
}

impl DrainTask {
    /// Waits for drains and carries them out. Returns when the node has left service.
    pub(super) async fn run(self) {
        loop {
            self.drain.begun().await;
            self.drain.delay(self.delay).await;
            self.set_draining(true).await;
            self.vault.drain();
            self.mailbox.drain();
            self.p2p.iter().for_each(Host::drain);
            self.turn.iter().for_each(|turn| turn.drain(true));
            if self.wait().await {
                break;
            }
            self.evacuation.undo().await;
            self.vault.undrain();
            self.mailbox.undrain();
            self.p2p.iter().for_each(Host::undrain);
            self.turn.iter().for_each(|turn| turn.drain(false));
            self.set_draining(false).await;
            self.drain.end_undo();
            tracing::info!("drain undone: the node is back in service");
        }
        let last = self.drain.now();
        if last.evacuates && !last.is_evacuated {
            tracing::warn!(
                blobs = last.blobs,
                records = ?last.records,
                "the evacuation is incomplete: keep the data of this node, start it, and evacuate it again"
            );
        }
        self.closing.cancel();
        // The last requests may still have to reach other nodes.
        http_ended(&self.edge, LAST_REQUESTS_TIMEOUT).await;
        self.vault.release_vaults();
        tokio::join!(self.vault.hand_over_polls(LAST_FRAMES_TIMEOUT), self.mailbox.flush_pushes());
        // Other clusters recall their requests first, which this node may have to fetch from other nodes.
        if let Some(federation) = &self.federation {
            federation.drain(LAST_FRAMES_TIMEOUT).await;
        }
        self.vault.leave(LAST_FRAMES_TIMEOUT).await;
        self.report_last_load().await;
        self.cluster.links.drain();
        self.membership.shutdown().await;
        self.drain.end();
    }

    /// Tells the other nodes whether this one leaves blobs behind, because they do not miss one that has none. A store
    /// that does not answer may have some.
    async fn report_last_load(&self) {
        if !self.cluster.nodes().is_store_shared() {
            let usage = tokio::time::timeout(LAST_USAGE_TIMEOUT, self.mailbox.usage()).await;
            let storage_used = usage.ok().and_then(Result::ok).map_or(1, |(usage, _)| usage.bytes);
            self.membership.report_load(Load { load: 0, storage_used, storage_max: storage_used }).await;
        }
    }

    async fn set_draining(&self, draining: bool) {
        self.metrics.node.set_drain_start(draining.then(|| self.drain.now().since));
        self.membership.set_draining(draining).await;
        if let Some(federation) = &self.federation {
            federation.set_draining(draining);
        }
    }

    /// Waits until nothing is left to wait for or the drain time-out has passed. Returns false if the drain is undone.
    async fn wait(&self) -> bool {
        let mut reported = Instant::now();
        let mut evacuation = std::pin::pin!(self.evacuate());
        let mut is_evacuated = false;
        loop {
            let (open, pending) = (self.edge.websockets().get() as u64, self.vault.open_requests());
            let progress = self.drain.now();
            if progress.evacuation_requested && is_evacuated {
                // Others may have room now for the blobs that they refused before.
                evacuation.set(self.evacuate());
                is_evacuated = false;
            }
            let evacuates = progress.evacuates && !is_evacuated;
            let circuits = self.p2p.as_ref().map_or(0, Host::circuits);
            let allocations = self.turn.as_ref().map_or(0, TurnServer::in_use);
            let is_overdue = self.drain.is_overdue();
            let is_in_use = self.sockets_to_end() > 0 || circuits > 0 || allocations > 0 || self.vault.is_awaited();
            let remaining = match is_in_use || open > 0 {
                _ if evacuates => Remaining::Blobs,
                true => Remaining::Connections,
                false => Remaining::Nothing,
            };
            if open > 0 && is_overdue {
                // Tells agents that still wait that the node stops, so that their sockets close.
                self.vault.abandon();
            }
            if is_overdue || !(is_in_use || evacuates) {
                self.vault.release_vaults();
            }
            let next = self.drain.report(open, pending, remaining);
            match next {
                NextStep::Wait | NextStep::Stay => {}
                NextStep::Return => return false,
                NextStep::Close => return true,
            }
            if next == NextStep::Wait && reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                tracing::info!(websockets = open, requests = pending, circuits, allocations, "still leaving service");
            }
            tokio::select! {
                () = &mut evacuation, if evacuates => is_evacuated = true,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Returns the number of WebSockets that must close first: all but those of vaults that stay until the end.
    fn sockets_to_end(&self) -> usize {
        self.edge.websockets().get().saturating_sub(self.vault.kept_vaults())
    }

    async fn evacuate(&self) {
        if let Some(move_in) = &self.move_in {
            move_in.ended(|left| self.drain.set_blobs(left)).await;
        }
        self.evacuation.run(|| self.sockets_to_end() == 0).await;
    }
}

/// Waits until the port has closed and its HTTP connections have ended, or the time-out has passed.
async fn http_ended(edge: &Edge, timeout: Duration) {
    let _ = tokio::time::timeout(timeout, edge.http_ended()).await;
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::net::TcpListener;

    use super::*;
    use crate::node::settings::metrics_port;
    use waystation_edge::accept;
    use waystation_runtime::supervisor::Supervisor;

    #[tokio::test(start_paused = true)]
    async fn http_that_does_not_end_delays_a_stop_until_the_time_out() {
        let edge = Edge::new(metrics_port(&Supervisor::new()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = accept::run(edge.clone(), listener, None, Router::new(), CancellationToken::new());
        let begun = Instant::now();
        let waiting = tokio::time::timeout(2 * LAST_REQUESTS_TIMEOUT, http_ended(&edge, LAST_REQUESTS_TIMEOUT));
        tokio::select! {
            // The port comes first, so that it is open before its end is awaited.
            biased;
            _ = port => panic!("the port has closed"),
            ended = waiting => ended.expect("the time-out has no effect"),
        }
        assert_eq!(begun.elapsed(), LAST_REQUESTS_TIMEOUT);
    }
}
