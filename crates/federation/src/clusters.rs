//! The list of federated clusters, and how operators change it while the node runs.

use std::sync::Arc;

use tokio::sync::watch;

use super::cluster::FederatedCluster;
use super::{ClusterStatus, Federation, outbound};
use waystation_cluster::federation_api::ClusterName;
use waystation_config::PeerUrl;

/// Once there are this many clusters, none can be added.
const MAX_CLUSTERS: usize = 256;

/// Why a federated cluster was not added. The texts call it a peer, as settings and commands do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddClusterError {
    /// There is one with this URL already.
    #[error("there is a peer at that URL")]
    Exists,
    /// There are as many as there may be, 256.
    #[error("there are 256 peers; remove one first")]
    TooMany,
    /// The configured authentication does not allow a link to this address.
    #[error("without RELAY_FEDERATION_TLS_CERT or RELAY_FEDERATION_SECRET, a peer must be on loopback and without TLS")]
    NotLoopback,
}

impl Federation {
    /// Returns the state of each federated cluster, in the order of their URLs.
    #[must_use]
    pub fn clusters(&self) -> Vec<ClusterStatus> {
        let with_warnings = |status: ClusterStatus| {
            let warnings = status.report.as_ref().map(|report| self.inner.disagreements(report)).unwrap_or_default();
            ClusterStatus { warnings, ..status }
        };
        self.inner.entries().iter().map(|cluster| with_warnings(cluster.status())).collect()
    }

    /// Notified whenever such a state changes.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.inner.changes.subscribe()
    }

    /// Adds a federated cluster, and keeps a link to it until the node stops or the cluster is removed.
    ///
    /// # Errors
    /// [`AddClusterError`].
    pub fn add(&self, url: &PeerUrl) -> Result<(), AddClusterError> {
        if !self.inner.settings.config.proof.reach().allows(url) {
            return Err(AddClusterError::NotLoopback);
        }
        if self.inner.clusters.read().len() >= MAX_CLUSTERS {
            return Err(AddClusterError::TooMany);
        }
        self.call(url, true).then_some(()).ok_or(AddClusterError::Exists)
    }

    /// Removes a federated cluster: ends its link, and drops everything that is queued for it. False if none has this
    /// URL.
    pub async fn remove(&self, url: &PeerUrl) -> bool {
        let name = ClusterName(url.to_string().into());
        let Some(cluster) = self.inner.clusters.read().get(&name).cloned() else { return false };
        cluster.end().await;
        // Of concurrent calls, only one removes it.
        {
            let mut clusters = self.inner.clusters.write();
            if !clusters.get(&name).is_some_and(|current| Arc::ptr_eq(current, &cluster)) {
                return false;
            }
            clusters.remove(&name);
        }
        self.inner.release_standbys(&cluster);
        self.inner.cluster.federation.handlers().for_each(|service| service.cluster_removed(&name));
        self.inner.changes.send_replace(());
        true
    }

    /// Keeps a link to a federated cluster, from now on. False if there is one with this URL already.
    pub(super) fn call(&self, url: &PeerUrl, added: bool) -> bool {
        let inner = &self.inner;
        let mut clusters = inner.clusters.write();
        let name = ClusterName(url.to_string().into());
        if clusters.contains_key(&name) {
            return false;
        }
        if url.path.is_some() {
            inner.tunnels.expect_callers();
        }
        let changes = inner.changes.clone();
        let metrics = inner.metrics.clone();
        let cluster = Arc::new(FederatedCluster::new(name.clone(), url.clone(), added, changes, metrics));
        clusters.insert(name, cluster.clone());
        drop(clusters);
        inner.changes.send_replace(());
        inner.supervisor.spawn_quiet(outbound::run(inner.clone(), cluster));
        true
    }
}
