//! Lists, watches and changes the federated clusters that this node calls. Messages and commands call them peers.

use futures::Stream;
use tokio::sync::watch;
use tonic::Status;

use super::proto::{Conflict, Peer, PeerChange, PeerEvent, PeerProblem, PeerState};
use super::service::Service;
use super::watch::{Change, Entries, watch};
use waystation_cluster::federation_api::ClusterName;
use waystation_config::{Kind, PeerUrl};
use waystation_federation::{AddClusterError, ClusterStatus, Federation, Role};
use waystation_observe::problems::drained;

/// Most conflicts in a response.
const MAX_CONFLICTS: usize = 10_000;

/// Parses the URL of a cluster.
pub(super) fn parse_url(url: &str) -> Result<PeerUrl, Status> {
    PeerUrl::parse(url.trim()).ok_or_else(|| Status::invalid_argument(format!("give one of {}", Kind::Peers)))
}

impl Service {
    fn federation(&self) -> Result<&Federation, Status> {
        let off = || Status::failed_precondition("this node speaks to no other cluster (RELAY_FEDERATION_ENABLED)");
        self.parts.federation.as_ref().ok_or_else(off)
    }

    /// Returns the federated clusters, sorted by URL.
    pub(super) fn clusters(&self) -> Result<Vec<Peer>, Status> {
        Ok(clusters_by_url(self.federation()?).into_values().collect())
    }

    /// Returns the names that federated clusters bind to other keys.
    pub(super) fn conflicts(&self) -> Result<Vec<Conflict>, Status> {
        let conflicts = self.federation()?.conflicts().take(MAX_CONFLICTS).map(|(cluster, name)| {
            let (kind, name) = name.token().map_or(("vault", &*name.name), |token| ("routing token", token));
            Conflict { peer: cluster.to_string(), kind: kind.to_owned(), name: name.to_owned() }
        });
        Ok(conflicts.collect())
    }

    /// Streams the federated clusters, then each change.
    pub(super) fn cluster_events(
        &self,
    ) -> Result<impl Stream<Item = Result<PeerEvent, Status>> + Send + use<>, Status> {
        let federation = self.federation()?.clone();
        let changes = federation.changes();
        let read = move |changes: &mut watch::Receiver<()>| {
            changes.mark_unchanged();
            clusters_by_url(&federation)
        };
        Ok(watch(changes, read, event))
    }

    /// Adds a cluster to call.
    pub(super) fn add(&self, url: &PeerUrl) -> Result<(), Status> {
        self.federation()?.add(url).map_err(|refused| match refused {
            AddClusterError::Exists => Status::already_exists(refused.to_string()),
            AddClusterError::TooMany => Status::resource_exhausted(refused.to_string()),
            AddClusterError::NotLoopback => Status::failed_precondition(refused.to_string()),
        })
    }

    /// Stops calling a cluster. Returns how many blobs that were offloaded to it are out of reach now.
    pub(super) async fn remove(&self, url: &PeerUrl) -> Result<u64, Status> {
        if !self.federation()?.remove(url).await {
            return Err(Status::not_found("there is no peer at that URL"));
        }
        // An operator must be able to cut a cluster off while the store fails.
        let counted = self.parts.mailbox.blobs_moved_to(&ClusterName(url.to_string().into())).await;
        let blobs = counted.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot count the blobs that were offloaded to a removed cluster");
            0
        });
        if blobs > 0 {
            tracing::warn!(
                cluster = %url,
                blobs,
                "blobs that were offloaded to the removed cluster are not delivered here: add it again, or evacuate it"
            );
        }
        Ok(blobs)
    }
}

fn event(change: Change, cluster: Peer) -> PeerEvent {
    let change = match change {
        Change::Present => PeerChange::Present,
        Change::Added => PeerChange::Added,
        Change::Changed => PeerChange::Changed,
        Change::Removed => PeerChange::Removed,
    };
    PeerEvent { change: change.into(), peer: Some(cluster) }
}

fn clusters_by_url(federation: &Federation) -> Entries<Peer> {
    federation.clusters().into_iter().map(|cluster| (cluster.url.clone(), message(cluster))).collect()
}

fn message(cluster: ClusterStatus) -> Peer {
    let capacity = cluster.capacity.unwrap_or_default();
    let state = match (cluster.up, capacity.draining) {
        _ if cluster.role == Role::Own => PeerState::Self_,
        _ if cluster.role != Role::Called => PeerState::Standby,
        (false, _) => PeerState::Down,
        (true, true) => PeerState::Draining,
        (true, false) => PeerState::Up,
    };
    let problems = cluster.report.iter().flat_map(|report| &report.problems).map(|one| PeerProblem {
        kind: one.kind.clone(),
        detail: one.detail.clone(),
        drained: drained::matches(&one.kind, &one.detail),
    });
    Peer {
        url: cluster.url,
        state: state.into(),
        since_ms: cluster.since.0,
        relay_id: cluster.relay_id,
        cluster_id: cluster.cluster_id,
        region: cluster.region,
        version: cluster.version,
        public_url: cluster.public_url,
        round_trip_us: cluster.round_trip.map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1)),
        bytes: capacity.used,
        bytes_max: capacity.max,
        last_error: cluster.last_error.unwrap_or_default(),
        last_error_ms: cluster.last_error_at.0,
        added: cluster.added,
        standby_for: if let Role::Standby(first) = &cluster.role { first.to_string() } else { String::new() },
        reports: cluster.report.is_some(),
        drained: state == PeerState::Down && capacity.draining,
        problems: problems.collect(),
        problems_left_out: cluster.report.as_ref().map_or(0, |report| report.problems_left_out),
        warnings: cluster.warnings,
    }
}
