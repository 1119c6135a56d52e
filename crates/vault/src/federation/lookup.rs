//! Looks up vaults in federated clusters, and answers the lookups of calling clusters.

use std::future::ready;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream, FuturesUnordered};
use tokio::time::Instant;

use crate::state::Rank;
use waystation_cluster::convert;
use waystation_cluster::federation_api::{Caller, ClusterAnswer, ClusterName};
use waystation_cluster::index::Topic;
use waystation_cluster::links::AskError;
use waystation_cluster::presence::Located;
use waystation_cluster::proto::{self, Locate, frame::Body, reply};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::VaultId;
use waystation_domain::principal::{Kind, Liveness, Principal};
use waystation_observe::metrics::{ClusterLabel, count};
use waystation_platform::time;

use super::Federation;

/// The sessions of a vault in federated clusters, as these report them.
pub type Reports<'a> = BoxStream<'a, (ClusterName, Rank)>;

impl Federation {
    /// The key that owns a name according to a federated cluster whose bindings this one lacks, and that cluster. Those
    /// that cannot be reached are ignored. If the name is bound in this cluster, none is asked.
    ///
    /// The report cannot be verified, because any cluster can create a key and sign the name with it. It is believed
    /// because a wrong refusal can be undone by removing that cluster, while a wrong binding is permanent.
    ///
    /// # Errors
    /// [`AskError::Busy`] if a cluster is too busy to reply.
    pub async fn owner(&self, principal: &Principal) -> Result<Option<(ClusterName, Bytes)>, AskError> {
        let cluster = &self.cluster;
        if !cluster.federation.is_federated() || cluster.claims.is_owned(principal).await == Ok(true) {
            return Ok(None);
        }
        cluster.copies.uncopied_owner(principal, |_| {}).await
    }

    /// Counts and logs that a vault is refused because a federated cluster reports another owner of its name. The
    /// operator can compare the clusters by that count.
    pub fn count_refused_name(&self, cluster: &ClusterName) {
        self.metrics.federation.names_refused.get_or_create(&ClusterLabel { peer: cluster.to_string() }).inc();
        if let Some(left_out) = self.log.lock().pass("name refused", Instant::now()) {
            tracing::warn!(
                %cluster, left_out,
                "vault refused: a federated cluster says another key owns its name; remove that cluster if it is wrong"
            );
        }
    }

    /// A federated cluster has accepted a request and not answered it in time.
    pub fn record_timeout(&self, cluster: &ClusterName) {
        self.metrics.federation.unanswered.get_or_create(&ClusterLabel { peer: cluster.to_string() }).inc();
    }

    /// The federated cluster that has the vault with the highest liveness, if one replies in time. The first socket ends
    /// the wait. A more distant cluster may have a newer one, so this also returns all reports, including later ones.
    pub async fn find_vault<'a>(&'a self, vault: &'a VaultId) -> (Option<(Liveness, ClusterName)>, Reports<'a>) {
        let lookups = &self.metrics.federation.lookups;
        let Some(client) = self.cluster.federation.client.get() else { return (None, stream::empty().boxed()) };
        let mut clusters = client.serving_clusters();
        clusters.retain(|cluster| !self.cluster.copies.is_in_conflict(cluster, &Principal::vault(vault.as_str())));
        let now = time::monotonic();
        clusters.retain(|cluster| !self.absent_vaults.lock().contains(vault, cluster, now));
        if clusters.is_empty() {
            count(lookups, "known");
            return (None, stream::empty().boxed());
        }
        let ask = |cluster: ClusterName| async move {
            let principal = Principal::vault(vault.as_str());
            let permits = self.queries.of(&cluster);
            let federation = &self.cluster.federation;
            federation.await_link(&cluster).await;
            let mut answer = federation.locate(&cluster, &principal, &permits).await;
            // The node that was asked may have begun to drain meanwhile.
            if answer == ClusterAnswer::Silent && federation.is_relinking(&cluster) {
                federation.await_link(&cluster).await;
                answer = federation.locate(&cluster, &principal, &permits).await;
            }
            (answer, cluster)
        };
        let mut asked: FuturesUnordered<_> = clusters.into_iter().map(ask).collect();
        let mut best = None;
        let mut busy = false;
        while let Some((answer, cluster)) = asked.next().await {
            match answer {
                ClusterAnswer::Serves(liveness, epoch) => best = best.max(Some(((liveness, epoch), cluster))),
                // Not cached, so it is asked for the vault again the next time.
                ClusterAnswer::Busy => busy = true,
                ClusterAnswer::Absent => self.cache_absence(vault, &cluster),
                ClusterAnswer::Silent => {
                    self.metrics.federation.silent.inc();
                    self.cache_absence(vault, &cluster);
                }
            }
            if matches!(best, Some(((Liveness::Live, _), _))) {
                break;
            }
        }
        let outcome = match (&best, busy) {
            (Some(_), _) => "found",
            (None, true) => "busy",
            (None, false) => "absent",
        };
        count(lookups, outcome);
        let later = asked.filter_map(|(answer, cluster)| {
            ready(match answer {
                ClusterAnswer::Serves(liveness, epoch) => Some((cluster, (liveness, epoch))),
                _ => None,
            })
        });
        let reports = stream::iter(best.clone().map(|(rank, cluster)| (cluster, rank))).chain(later);
        (best.map(|((liveness, _), cluster)| (liveness, cluster)), reports.boxed())
    }

    /// Caches that the cluster does not have the vault, so that it is not asked again for a while.
    pub fn cache_absence(&self, vault: &VaultId, cluster: &ClusterName) {
        if !self.absent_vaults.lock().insert(vault, cluster, time::monotonic()) {
            self.metrics.drop_one("afar", "absences");
        }
    }

    /// Answers a calling cluster that looks up a vault.
    pub async fn answer_locate(&self, caller: Caller, ask: u64, locate: Locate) {
        self.metrics.federation.lookups_answered.inc();
        match convert::principal_from(locate.principal.as_ref()).filter(|p| p.kind == Kind::Vault) {
            Some(principal) => self.locate_for(caller, ask, &principal).await,
            None => self.reply(caller, ask, reply::Body::Failed("no vault".to_owned())),
        }
    }

    async fn locate_for(&self, caller: Caller, ask: u64, principal: &Principal) {
        let presence = &self.cluster.presence;
        // A look-up that finds no vault confirms the listing, so a later registration is announced here.
        let listing = self.cluster.index.list(Topic::Watchers, principal.hash());
        for is_last in [false, true] {
            let registrations = self.callers.lock().registrations();
            let rank = match presence.session(principal) {
                Some((epoch, liveness)) => Some((liveness, epoch)),
                None => match presence.locate(principal).await {
                    Located::At { liveness, epoch, .. } => Some((liveness, epoch)),
                    // The vault's requests wait in this cluster.
                    Located::Lost(_) => Some((Liveness::Waiting, Epoch::default())),
                    Located::Absent => None,
                    Located::Unreachable => {
                        return self.reply(caller, ask, reply::Body::Failed("a node is silent".to_owned()));
                    }
                },
            };
            // The lock is held until the reply is queued, so that the notice of a vault that registers later follows
            // the reply.
            let mut callers = self.callers.lock();
            if rank.is_none() {
                if callers.registrations() != registrations && !is_last {
                    continue;
                }
                callers.watch(caller, &VaultId::from(&*principal.name), time::monotonic());
                callers.keep_listed(listing, time::monotonic());
            }
            let (liveness, epoch) = rank.unzip();
            let standing = liveness.map_or(proto::Standing::Unspecified, convert::liveness).into();
            let located = proto::Located { standing, epoch: epoch.unwrap_or_default().0, ..proto::Located::default() };
            return self.reply(caller, ask, reply::Body::Located(located));
        }
    }

    /// The vault has a session in this cluster. Drops the cached reports that other clusters do not have it, and tells
    /// the callers that looked it up or sent requests to it while it was not connected.
    pub fn vault_connected(&self, vault: &VaultId) {
        self.absent_vaults.lock().remove(vault);
        let watchers = self.callers.lock().take_watchers(vault);
        for caller in watchers {
            let principal = Some(convert::principal(&Principal::vault(vault.as_str())));
            let announce = proto::Announce { principal, ..proto::Announce::default() };
            // The link counts the frames that it refuses, so the error needs no handling.
            let _ = self.send_to_caller(caller, Body::Announce(announce));
        }
    }
}

#[cfg(test)]
mod tests;
