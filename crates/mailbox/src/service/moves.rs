//! The calls that move blobs and records to another store: offloading, merging a former store, and evacuation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::MailboxService;
use crate::offload::{Goal, Originals, Progress};
use crate::parts::Parts;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::proto::MailEntry;
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::MailboxKey;
use waystation_store::{Mailboxes, Record, StoreError};

impl MailboxService {
    /// Part of the storage quota above which this node moves blobs to federated clusters; `None` without federation.
    #[must_use]
    pub fn offload_threshold(&self) -> Option<f64> {
        self.inner.offload.threshold()
    }

    /// Moves the oldest blobs to federated clusters until the goal is reached, no blob is left that may move, or no
    /// target accepts more. One run is active at a time; others wait for it. Only a run with [`Goal::Fast`] waits for
    /// slow targets.
    ///
    /// # Errors
    /// When the store fails. Blobs moved before that stay moved.
    pub async fn offload(&self, goal: Goal, mut report: impl FnMut(&Progress) + Send) -> Result<Progress, StoreError> {
        self.inner.offload.run(goal, &mut report).await
    }

    /// Returns which blobs a run would move to which targets, as far as that can be estimated without asking them.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn offload_plan(&self, part: f64) -> Result<Progress, StoreError> {
        self.inner.offload.plan(part).await
    }

    /// Merges a record of the store that this node had before into its present one. Returns false, and does nothing, if
    /// this service has no rule for records of that kind.
    ///
    /// # Errors
    /// When the store fails.
    pub fn move_record_in<'a>(&'a self, key: &'a Bytes, record: &'a Record) -> BoxFuture<'a, Result<bool, StoreError>> {
        Box::pin(async move {
            let Parts { purges, context, .. } = &self.inner.parts;
            Ok(purges.move_in(key, record).await? || context.cluster.roll.seen.move_in(key, record).await?)
        })
    }

    /// Deletes the blobs that a restore has brought back although the mailbox has refused their senders.
    ///
    /// # Errors
    /// When the store fails.
    pub fn delete_refused_blobs(&self, mailbox: MailboxKey) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.inner.parts.refused.delete_all_here(mailbox))
    }

    /// Says whether this node's store is a restored backup that has yet to get the contents of the stores which it has
    /// replaced. Other nodes cannot read it meanwhile. Set it before the service starts.
    pub fn set_merging(&self, is_merging: bool) {
        self.inner.parts.store.is_merging.send_replace(is_merging);
    }

    /// See [`MailboxService::set_merging`].
    #[must_use]
    pub fn is_merging(&self) -> bool {
        *self.inner.parts.store.is_merging.borrow()
    }

    /// Waits until the store is merging no longer.
    pub async fn merged(&self) {
        self.inner.parts.store.merged().await;
    }

    /// Merges the tombstones, forwarding entries and blobs of a store that this node had before into its present one,
    /// whatever the quotas. The records must have moved before. `report` receives the number of blobs of each step.
    /// Expired and damaged blobs stay behind.
    ///
    /// # Errors
    /// When a store fails. Blobs moved before that stay moved.
    pub async fn move_blobs_in(
        &self,
        former: &dyn Mailboxes,
        originals: Originals,
        mut report: impl FnMut(u64) + Send,
    ) -> Result<(), StoreError> {
        self.inner.offload.move_in(former, originals, &mut report).await
    }

    /// Offers every blob once to the nodes and clusters that accept blobs, and returns how many are left. `report`
    /// receives the current number after each step. Moves nothing, and returns zero, if another node of the same store is
    /// in service.
    ///
    /// # Errors
    /// When the store fails. Blobs moved before that stay moved.
    pub async fn evacuate(&self, mut report: impl FnMut(u64) + Send) -> Result<u64, StoreError> {
        self.inner.offload.evacuate(&mut report).await
    }

    /// The number of other nodes that are known to stay when this one goes. While one of them is out of service, an
    /// evacuation waits for it instead of sending blobs to federated clusters.
    #[must_use]
    pub fn staying_nodes(&self) -> &AtomicU64 {
        &self.inner.offload.staying
    }

    /// The number of blobs that have moved here from other stores since this node started.
    #[must_use]
    pub fn arrived_blobs(&self) -> u64 {
        self.inner.parts.store.moves.arrived.load(Ordering::Relaxed)
    }

    /// Returns the other nodes that have accepted blobs of this one or of another cluster since the last call, each with
    /// the time of the last transfer on its own clock.
    #[must_use]
    pub fn take_arrivals_elsewhere(&self) -> BTreeMap<NodeRun, Millis> {
        std::mem::take(&mut *self.inner.parts.store.moves.arrivals_elsewhere.lock())
    }

    /// Waits for the blobs that others are moving or posting here, deletes expired ones, and returns how many are left.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn count_for_evacuation(&self) -> Result<u64, StoreError> {
        self.inner.connections.finish_posts().await;
        self.inner.offload.count_for_evacuation().await
    }

    /// Returns the next tombstones of this node's store; none after the last.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn tombstones(&self, after: Option<&MailEntry>) -> Result<Vec<MailEntry>, StoreError> {
        self.inner.offload.tombstones(after).await
    }

    /// Returns the next forwarding entries of this node's store; none after the last.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn forwarding_entries(&self, after: Option<&MailEntry>) -> Result<Vec<MailEntry>, StoreError> {
        self.inner.offload.forwarding_entries(after).await
    }

    /// Merges tombstones and forwarding entries of another store into that of this node. Durable on return.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn import_entries(&self, entries: &[MailEntry]) -> Result<(), StoreError> {
        self.inner.offload.import_entries(entries).await
    }

    /// Counts the blobs that this node's store has moved to a federated cluster, and does not know to be acknowledged.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn blobs_moved_to(&self, cluster: &ClusterName) -> Result<u64, StoreError> {
        self.inner.offload.blobs_moved_to(cluster).await
    }

    /// The federated clusters that may hold blobs of this node's store, whether this node lists them or not.
    #[must_use]
    pub fn regions_with_blobs(&self) -> BTreeSet<ClusterName> {
        self.inner.parts.store.regions_with_blobs()
    }

    /// Forgets the blobs that this node's store has moved to a federated cluster, and returns their number.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn give_up_blobs_in(&self, cluster: &ClusterName) -> Result<u64, StoreError> {
        self.inner.offload.give_up_blobs_in(cluster).await
    }
}
