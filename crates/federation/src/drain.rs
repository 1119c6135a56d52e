//! Notifies other clusters when this node leaves service.
//!
//! If other nodes of the cluster are in service, callers of a draining node are told to reconnect: the address that
//! they call may lead to one of the others. A caller that reaches the same node again is served until that has left. If
//! the whole cluster drains, its capacity reports say so.

use std::time::Duration;

use tokio::time::Instant;

use super::proto::{Capacity, Leaving, frame::Body};
use super::queue::Queue;
use super::{Federation, Inner};
use waystation_cluster::links::LinkRefused;

/// How often the capacity of this cluster is checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a caller that was told to reconnect may take to close its link.
pub(super) const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often to check whether all callers have disconnected.
const CALLERS_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The stages of leaving service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// In service.
    Serving,
    /// Draining.
    Draining,
    /// About to stop.
    Left,
}

impl Federation {
    /// Sets whether this node is draining.
    pub fn set_draining(&self, draining: bool) {
        self.inner.stage.send_replace(if draining { Stage::Draining } else { Stage::Serving });
    }

    /// Tells all callers to reconnect, and accepts no more. Returns when they have disconnected, after `timeout` at
    /// the latest.
    pub async fn drain(&self, timeout: Duration) {
        self.inner.stage.send_replace(Stage::Left);
        let all_disconnected = async {
            while !self.inner.inbound.is_empty() {
                tokio::time::sleep(CALLERS_CHECK_INTERVAL).await;
            }
        };
        if tokio::time::timeout(timeout, all_disconnected).await.is_err() {
            tracing::info!("nodes of other clusters were still connected when the drain timed out");
        }
    }
}

impl Inner {
    /// Whether this node accepts no more callers.
    pub(super) fn has_left(&self) -> bool {
        *self.stage.borrow() == Stage::Left
    }

    fn others_serve(&self) -> bool {
        self.cluster.view.borrow().others().any(|member| !member.info.draining)
    }

    fn capacity(&self) -> Capacity {
        let now = (self.settings.capacity)();
        // The view of the cluster, on which `now.draining` is based, may not show this node's drain yet.
        let is_last = *self.stage.borrow() != Stage::Serving && !self.others_serve();
        Capacity { draining: now.draining || is_last, ..now }
    }

    /// Reports this cluster's capacity when it changes, and at intervals; returns when the link has ended.
    pub(super) async fn report_capacity(&self, queue: &Queue) {
        let mut view = self.cluster.view.clone();
        let mut stage = self.stage.subscribe();
        let mut reported: Option<(Instant, Capacity)> = None;
        loop {
            let now = self.capacity();
            let is_current = |(at, what): &(Instant, Capacity)| {
                *what == now && at.elapsed() < self.settings.config.capacity_interval
            };
            if !reported.as_ref().is_some_and(is_current) {
                match queue.push(0, Body::Capacity(now)) {
                    Ok(()) => reported = Some((Instant::now(), now)),
                    // The next check reports it.
                    Err(LinkRefused::Full) => {}
                    Err(LinkRefused::Gone) => return,
                }
            }
            // A drain is reported at once.
            let drains = async {
                tokio::select! {
                    changed = view.changed() => changed.is_ok(),
                    changed = stage.changed() => changed.is_ok(),
                }
            };
            let interval = CHECK_INTERVAL.min(self.settings.config.capacity_interval);
            if tokio::time::timeout(interval, drains).await == Ok(false) {
                tokio::time::sleep(interval).await;
            }
        }
    }

    /// Waits until a caller has to reconnect, tells it, and gives it time to close the link.
    pub(super) async fn disconnect_on_drain(&self, queue: &Queue) {
        let mut stage = self.stage.subscribe();
        let mut before = *stage.borrow_and_update();
        while before != Stage::Left && stage.changed().await.is_ok() {
            let now = *stage.borrow_and_update();
            if (before, now) == (Stage::Serving, Stage::Draining) && self.others_serve() {
                break;
            }
            before = now;
        }
        queue.hurry();
        // If the queue refuses these, the caller only sees the link end.
        for last in [Body::Capacity(self.capacity()), Body::Leaving(Leaving {})] {
            let _ = queue.push(0, last);
        }
        tokio::time::sleep(DISCONNECT_TIMEOUT).await;
    }
}

#[cfg(test)]
pub mod tests {
    use std::sync::Arc;

    use futures::StreamExt;
    use tokio::net::TcpSocket;

    use super::*;
    use crate::proto::{Batch, Mail};
    use crate::{ClusterAuth, FederationSettings};
    use waystation_cluster::Cluster;
    use waystation_config::{Config, FederationConfig};
    use waystation_observe::metrics::Metrics;
    use waystation_runtime::supervisor::Supervisor;
    use waystation_store::MemoryRecords;

    /// The federation of a cluster of one node, without authentication.
    pub fn federation(config: FederationConfig, metrics: &Arc<Metrics>) -> Federation {
        federation_with(ClusterAuth::Nothing, config, metrics)
    }

    /// The federation of a cluster of one node.
    pub fn federation_with(auth: ClusterAuth, config: FederationConfig, metrics: &Arc<Metrics>) -> Federation {
        let (supervisor, records) = (Supervisor::new(), Arc::new(MemoryRecords::new(1 << 20)));
        let cluster = Cluster::alone(records.clone(), metrics, &supervisor);
        let settings = FederationSettings {
            config,
            relay_id: "us-1".parse().unwrap(),
            cluster: "us".parse().unwrap(),
            region: "here".parse().unwrap(),
            auth,
            instance: String::new(),
            outbound: waystation_outbound::Outbound::direct(rustls::RootCertStore::empty()),
            agreements: Arc::new(Vec::new),
            tokens: crate::Tokens::Unsaid,
            capacity: Arc::new(Capacity::default),
        };
        Federation::start(settings, &cluster, records, TcpSocket::new_v4().unwrap(), metrics, &supervisor)
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_that_does_not_fit_into_the_queue_is_repeated_soon() {
        let metrics = Metrics::new();
        let hourly = Config::from_pairs([("RELAY_FEDERATION_CAPACITY_INTERVAL", "3600")]).unwrap().federation;
        let (federation, (queue, batches)) = (federation(hourly, &metrics), Queue::unlimited(metrics.clone()));
        let large = Mail { node: "n".repeat(1 << 20), frame: None };
        while queue.push(0, Body::Mail(large.clone())).is_ok() {}
        while queue.push(0, Body::Leaving(Leaving {})).is_ok() {}
        let mut reporting = std::pin::pin!(federation.inner.report_capacity(&queue));
        assert!(futures::poll!(&mut reporting).is_pending());
        let is_report = |batch: Batch| batch.frames.iter().any(|frame| matches!(frame.body, Some(Body::Capacity(_))));
        let mut reports = batches.map(is_report).filter(|is_report| std::future::ready(*is_report));
        let begun = Instant::now();
        tokio::select! {
            () = reporting => panic!("the link has not ended"),
            report = tokio::time::timeout(2 * CHECK_INTERVAL, reports.next()) => assert_eq!(report, Ok(Some(true))),
        }
        assert_eq!(begun.elapsed(), CHECK_INTERVAL);
    }
}
