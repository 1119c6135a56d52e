//! Tells federated clusters when a vault's session begins or ends, and passes their reports on to the nodes that know
//! the vault.

use std::sync::Arc;

use crate::service::Parts;
use crate::state::VaultState;
use crate::vaults::Vaults;
use waystation_cluster::convert;
use waystation_cluster::federation_api::{Caller, ClusterName};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{VaultRank, VaultTombstones, frame::Body};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::VaultId;
use waystation_domain::principal::{Liveness, Principal};
use waystation_platform::time;
use waystation_wire::dcp::stored_claim::CLAIM_TIMEOUT;

use super::Federation;

/// The most reports that this node passes on at once. If a report is dropped, the vault's new session is found only
/// when its older socket times out.
pub const MAX_REPORTS: usize = 16_384;

/// The most lists of tombstones that this node passes on at once.
pub const MAX_TOMBSTONE_LISTS: usize = 256;

impl Federation {
    /// Reports the rank of the vault's highest session at this node to all linked clusters.
    pub fn report_rank(&self, state: &VaultState) {
        self.cluster.federation.linked_clusters().iter().for_each(|cluster| self.report_rank_to(cluster, state));
    }

    /// Repeats the report on a new link if the session is recent, because the other cluster may still have an older
    /// socket of the vault, or a pairing claim for it.
    pub(super) fn repeat_rank(&self, cluster: &ClusterName, state: &VaultState) {
        if state.rank().is_some_and(|(_, epoch)| time::now().since(epoch.time()) < CLAIM_TIMEOUT) {
            self.report_rank_to(cluster, state);
        }
    }

    fn report_rank_to(&self, cluster: &ClusterName, state: &VaultState) {
        let Some(client) = self.cluster.federation.client.get() else { return };
        let (liveness, epoch) = state.rank().unwrap_or((Liveness::Waiting, Epoch::default()));
        let report = VaultRank {
            vault_id: state.vault().to_string(),
            key: state.sessions().last().map(|session| session.key.clone()).unwrap_or_default(),
            standing: convert::liveness(liveness).into(),
            epoch: epoch.0,
            cluster: String::new(),
        };
        // The link counts the frames that it refuses, so the error needs no handling.
        let _ = client.send(cluster, None, Body::VaultRank(report));
    }
}

impl Parts {
    /// Passes a federated cluster's report on to the nodes that know the vault, and forwards the vault's pending
    /// pairing claims to that cluster.
    pub(super) fn receive_rank(&self, caller: Caller, report: VaultRank) {
        let federation = &self.context.cluster.federation;
        let Some(identity) = federation.client.get().and_then(|client| client.caller_identity(caller)) else { return };
        let Ok(permit) = self.context.federation.reports.clone().try_acquire_owned() else {
            return self.context.metrics.drop_one("afar", "ranks");
        };
        // The key is copied, because a slice of it would keep the link's whole batch in memory.
        let report = VaultRank { cluster: identity, key: report.key.to_vec().into(), ..report };
        let (vaults, pairing) = (self.vaults.clone(), self.pairing.clone());
        self.context.spawn(async move {
            let has_session = convert::liveness_from(report.standing()) > Some(Liveness::Waiting);
            if vaults.spread_rank(&report, has_session).await
                && has_session
                && let Err(error) = pairing.forward_pending(&report.vault_id.as_str().into(), time::now()).await
            {
                tracing::debug!(%error, "could not send pairing claims to the cluster to which their vault has moved");
            }
            drop(permit);
        });
    }

    /// Passes the tombstones of a vault that has moved to this cluster on to the nodes at which it is connected.
    pub(super) fn receive_tombstones(&self, list: VaultTombstones) {
        let Ok(permit) = self.context.federation.tombstones.clone().try_acquire_owned() else {
            return self.context.metrics.drop_one("afar", "tombstones");
        };
        self.vaults.with_known(&list.vault_id, |state, context| state.handle_tombstones(&list, context));
        let cluster = self.context.cluster.clone();
        self.context.spawn(async move {
            for node in cluster.index.nodes_with(Topic::Presence, Principal::vault(&list.vault_id).hash()).await {
                // The link counts the frames that it refuses, so the error needs no handling.
                let _ = cluster.links.send(&node, Body::VaultTombstones(list.clone()));
            }
            drop(permit);
        });
    }
}

impl Vaults {
    /// Applies the report at this node, and sends it to the other nodes that know the vault. Returns false, and does
    /// neither, if this cluster has bound the vault's name to another key than the report's.
    async fn spread_rank(self: &Arc<Self>, report: &VaultRank, has_session: bool) -> bool {
        let cluster = &self.context.cluster;
        let principal = Principal::vault(&report.vault_id);
        // If the store fails, the report is accepted. Each node still compares the reported key with the key of its own
        // sessions.
        if has_session && matches!(cluster.claims.key_here(&principal).await, Ok(Some(key)) if key != report.key) {
            return false;
        }
        self.handle_rank(report);
        for node in cluster.index.nodes_with(Topic::Vault, principal.hash()).await {
            // The link counts the frames that it refuses, so the error needs no handling.
            let _ = cluster.links.send(&node, Body::VaultRank(report.clone()));
        }
        true
    }

    /// Handles the report of a federated cluster at this node.
    pub fn handle_rank(self: &Arc<Self>, report: &VaultRank) {
        let Some(from) = self.context.cluster.federation.cluster_with(&report.cluster) else { return };
        let liveness = convert::liveness_from(report.standing()).unwrap_or(Liveness::Waiting);
        if liveness > Liveness::Waiting {
            self.context.federation.absent_vaults.lock().remove_at(&VaultId::from(report.vault_id.as_str()), &from);
            // Advancing the epoch makes a later session here rank higher, even if the clock of this node is behind.
            self.context.cluster.claims.next_epoch(Epoch(report.epoch));
        }
        self.with_known(&report.vault_id, |state, context| {
            if liveness == Liveness::Waiting || state.sessions().all(|session| session.key == report.key) {
                state.handle_rank_in(&from, (liveness, Epoch(report.epoch)), context);
            }
        });
    }
}
