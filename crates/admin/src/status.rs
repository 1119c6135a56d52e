//! Reports the state of the node and of its cluster.

use std::collections::HashMap;
use std::time::Duration;

use async_trait::async_trait;

use super::drain::phase;
use super::proto::{ClusterStatusResponse, NodeStatusResponse, RecordCount};
use super::service::Service;
use waystation_turn::TurnServer;

/// Time-out for reading what the store holds. If the disk hangs, operators need the rest of the status.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the status waits for a count of the attachments, before it takes the previous one.
const COUNT_TIMEOUT: Duration = Duration::from_millis(300);

/// Counts the records of a store.
#[async_trait]
pub trait RecordCounts: Send + Sync {
    /// Returns the latest counts by kind, or none if they are unknown.
    async fn counts(&self) -> Vec<RecordCount>;
}

impl Service {
    /// Returns the state of this node.
    pub(super) async fn node(&self) -> NodeStatusResponse {
        let parts = &self.parts;
        let metrics = &parts.metrics;
        let gauge = |value: i64| u64::try_from(value).unwrap_or(0);
        let (stored, store_error) = match tokio::time::timeout(USAGE_TIMEOUT, parts.mailbox.usage()).await {
            Ok(Ok((stored, _))) => (stored, String::new()),
            Ok(Err(error)) => (Default::default(), error.to_string()),
            Err(_) => (Default::default(), "the store does not answer: check the disk or the database".to_owned()),
        };
        let (records, counts) = match store_error.is_empty() {
            true => tokio::join!(parts.records.counts(), parts.mailbox.totals(COUNT_TIMEOUT)),
            false => Default::default(),
        };
        NodeStatusResponse {
            node_id: parts.cluster.me.node.to_string(),
            generation: parts.cluster.me.generation.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: parts.config.cluster.cluster_id.to_string(),
            region: parts.config.cluster.region.to_string(),
            uptime_secs: metrics.uptime_secs() as u64,
            listen: parts.listen.to_string(),
            phase: phase(parts.drain.now().phase).into(),
            ready: Some(parts.readiness.is_ready()),
            websockets: parts.websockets.get() as u64,
            vaults: gauge(metrics.vault.vaults.get()),
            mailbox_sessions: gauge(metrics.mailbox.sessions.get()),
            pending_requests: parts.vault.open_requests(),
            blobs: stored.blobs,
            blob_bytes: stored.bytes,
            blob_bytes_max: parts.settings.current().mailbox.total_bytes,
            attachments: super::sessions::attachments(&counts),
            store_error,
            admission: parts.config.admission(),
            records,
            transit_bytes: gauge(metrics.transit.bytes.get()),
            transit_bytes_max: gauge(metrics.transit.limit_bytes.get()),
            transit_waiting: gauge(metrics.transit.waiting.get()),
            store: Some((parts.store_status)()),
            p2p_connections: gauge(metrics.p2p.connections.get()),
            reservations: gauge(metrics.p2p.reservations.get()),
            circuits: gauge(metrics.p2p.circuits.get()),
            allocations: gauge(metrics.turn.allocations.get()),
            allocations_in_use: parts.turn.as_ref().map_or(0, TurnServer::in_use) as u64,
        }
    }

    /// Returns the state of the cluster as this node sees it.
    pub(super) fn cluster(&self) -> ClusterStatusResponse {
        let view = self.parts.membership.view();
        let draining = view.members.values().filter(|member| member.info.draining).count();
        let count = |of: &dyn Fn(&waystation_cluster::view::Member) -> String| {
            let mut counts = HashMap::<String, u32>::new();
            view.members.values().for_each(|member| *counts.entry(of(member)).or_default() += 1);
            counts
        };
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        ClusterStatusResponse {
            cluster_id: self.parts.config.cluster.cluster_id.to_string(),
            node_id: view.me.node.to_string(),
            serving: number(view.members.len() - draining),
            draining: number(draining),
            links_up: u32::try_from(self.parts.metrics.cluster.links_up.get()).unwrap_or(0),
            secured: self.parts.config.cluster.secret.is_some(),
            regions: count(&|member| member.info.region.to_string()),
            versions: count(&|member| member.info.version.clone()),
        }
    }
}
