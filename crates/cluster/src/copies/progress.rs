//! Records two facts about each federated cluster: its [watermark](super), and whether it has sent all its rows.
//!
//! Both are kept in replicated records and not per node, because a node that was down must not act on stale values.
//! Until a cluster has sent all its rows, it has to be asked about each name that this cluster does not know.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::Copies;
use crate::federation_api::ClusterName;
use crate::links::AskError;
use crate::proto::SharedRecord;
use crate::replicated_records::SharedKind::{self, SentAll, Watermark};
use waystation_domain::clock::Epoch;
use waystation_domain::principal::Principal;
use waystation_platform::time;
use waystation_store::StoreError;

/// The watermark that protects no binding.
const UNCONFIRMED: Epoch = Epoch(1);

/// The lifetime of both kinds of record: ten years, which stands for "never expires".
const LIFETIME: Duration = Duration::from_secs(3650 * 86_400);

impl Copies {
    /// Asks which key owns a name, at the clusters whose bindings have not been copied here: those that do not list
    /// this one, have yet to send them, or are still being fetched from. Returns the first cluster that reports
    /// a key, with that key. Calls `is_silent` for each cluster whose silence is taken to mean that it has none.
    ///
    /// # Errors
    /// [`AskError::Busy`] if no cluster reports a key and one is overloaded, or is silent while this node fetches its
    /// bindings, because the name may be owned there.
    pub async fn uncopied_owner(
        &self,
        principal: &Principal,
        is_silent: impl Fn(&ClusterName),
    ) -> Result<Option<(ClusterName, Bytes)>, AskError> {
        let mut uncopied = BTreeSet::new();
        for cluster in self.federation.reachable_clusters() {
            if !self.has_copied(&cluster).await {
                uncopied.insert(cluster);
            }
        }
        // The answer may be queued behind the bindings themselves.
        let is_late = AtomicBool::new(false);
        let note_silence = |cluster: &ClusterName| {
            if self.lacks_bindings_of(cluster) { is_late.store(true, Ordering::Relaxed) } else { is_silent(cluster) }
        };
        match self.federation.owner(uncopied, principal, note_silence).await? {
            None if is_late.load(Ordering::Relaxed) => Err(AskError::Busy),
            owner => Ok(owner),
        }
    }

    /// Whether this store has all bindings of a cluster, as far as it can get them.
    pub async fn has_copied(&self, cluster: &ClusterName) -> bool {
        !self.lacks_bindings_of(cluster) && self.has_sent_all(cluster).await
    }

    /// Whether a cluster has once sent all its rows to this cluster, and keeps sending new ones while it has a link.
    async fn has_sent_all(&self, cluster: &ClusterName) -> bool {
        let remote = self.remote(cluster);
        if self.is_one_sided(cluster) {
            return false;
        }
        if !remote.has_sent_all.load(Ordering::Relaxed)
            && self.records.is_here(SentAll, &self.id(cluster)).await == Ok(true)
        {
            remote.has_sent_all.store(true, Ordering::Relaxed);
        }
        remote.has_sent_all.load(Ordering::Relaxed)
    }

    /// Whether a cluster does not list this one, and so sends it no rows.
    pub(super) fn is_one_sided(&self, cluster: &ClusterName) -> bool {
        self.remote(cluster).is_one_sided.load(Ordering::Relaxed)
    }

    /// Records at all nodes that a cluster has sent all its rows.
    pub(super) async fn set_sent_all(&self, cluster: &ClusterName) -> Result<(), StoreError> {
        self.remote(cluster).is_one_sided.store(false, Ordering::Relaxed);
        for id in self.ids(cluster) {
            self.records.store(record(SentAll, id, Epoch(1))).await?;
        }
        Ok(())
    }

    /// Fetches a cluster's progress records from the other nodes, in case this node has missed them. If no node has a
    /// watermark for the cluster, the watermark is set to now, so that the cluster cannot take any name that is already
    /// bound. An empty region has no names of its own to protect, and must not defend whichever copy it gets first, so
    /// there the older binding wins until the cluster's first confirmation.
    pub(super) async fn load_progress(&self, cluster: &ClusterName) -> Result<(), StoreError> {
        if !self.has_sent_all(cluster).await {
            self.records.fetch_from_all(SentAll, &self.id(cluster)).await?;
        }
        if matches!(self.records.look_up(Watermark, &self.id(cluster)).await?, (None, true)) {
            let is_unconfirmed = (self.began_empty.get() == Some(&true) && self.claims.awaits_only_regions())
                || self.watermark(cluster).await? == Some(UNCONFIRMED);
            let to = if is_unconfirmed { UNCONFIRMED } else { self.claims.next_epoch(Epoch::default()) };
            self.raise_watermark(cluster, to).await?;
        }
        Ok(())
    }

    /// The epoch up to which a cluster has confirmed this cluster's bindings, or `None` if no node has recorded one.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn watermark(&self, cluster: &ClusterName) -> Result<Option<Epoch>, StoreError> {
        let mut highest = None;
        for id in self.ids(cluster) {
            let (found, _) = self.records.fetch_from_all(Watermark, &id).await?;
            highest = highest.max(found.map(|record| Epoch(record.version)));
        }
        Ok(highest)
    }

    pub(super) async fn raise_watermark(&self, cluster: &ClusterName, to: Epoch) -> Result<(), StoreError> {
        for id in self.ids(cluster) {
            self.records.store(record(Watermark, id, to)).await?;
        }
        Ok(())
    }

    /// The record ids for a cluster: its URL and its identity. The URL is included so that a cluster cannot reset its
    /// watermark by stating another identity.
    fn ids(&self, cluster: &ClusterName) -> [String; 2] {
        [cluster.to_string(), self.id(cluster)]
    }

    /// The identity that a cluster has stated, or its URL if it has not answered since this node started.
    pub(super) fn id(&self, cluster: &ClusterName) -> String {
        self.federation.client.get().and_then(|client| client.identity(cluster)).unwrap_or_else(|| cluster.to_string())
    }
}

fn record(kind: SharedKind, id: String, version: Epoch) -> SharedRecord {
    let expires_ms = time::now().plus(LIFETIME).0;
    SharedRecord { kind: kind.into(), id, version: version.0, expires_ms, ..SharedRecord::default() }
}
