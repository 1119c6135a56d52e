//! Recovers offers whose answer was lost: the target may or may not have stored the blobs.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::Offload;
use super::journal::{Item, JournalEntry, item};
use super::send::OFFER_TIMEOUT;
use crate::local_store::{LeaseGuard, Target};
use crate::nodes::Ack;
use crate::session::Receipts;
use waystation_store::{MessageState, StoreError};

impl Offload {
    /// Returns the reachable targets with offers of unknown outcome. Drops offers to targets that are gone for good.
    pub(super) async fn open_targets(&self) -> Result<BTreeSet<Target>, StoreError> {
        let mut open = 0;
        let mut targets = BTreeSet::new();
        for entry in self.journal.entries().await? {
            if self.in_flight.has(&entry) {
                continue;
            }
            let is_gone = match &entry.target {
                Target::Cluster(cluster) => self.context.federation().is_some_and(|it| !it.knows(cluster)),
                Target::Store(store) => !self.context.cluster.roll.seen.stores().await?.contains(store),
            };
            if is_gone {
                // The node that has the lease may know the cluster, and wait for its answer.
                let Some(_lease) = self.lease.try_acquire().await? else { continue };
                // No answer will come. Blobs that are still here may go to other targets.
                let blobs = entry.items.len();
                tracing::warn!(cluster = %entry.target, blobs, "dropped offer to a removed cluster or store");
                self.journal.write(&JournalEntry { items: Vec::new(), ..entry }).await?;
            } else {
                open += 1;
                targets.insert(entry.target);
            }
        }
        self.context.metrics.offload.journal_entries.set(open);
        targets.retain(|target| self.is_reachable(target));
        Ok(targets)
    }

    pub(super) fn is_reachable(&self, target: &Target) -> bool {
        target.store() != Some(&self.context.cluster.store) && self.context.cluster.roll.route(target).is_some()
    }

    /// Recovers all journal entries of a target until it stops answering. Blobs that are still here are offered to it
    /// again; messages that were acknowledged here are acknowledged there.
    pub(super) async fn recover(&self, target: &Target) -> Result<(), StoreError> {
        // An entry may be in flight at another node of this store.
        let lease = self.lease.acquire().await?;
        for entry in self.journal.entries().await?.into_iter().filter(|entry| entry.target == *target) {
            let Some(guard) = self.in_flight.begin(&entry, Instant::now()) else { continue };
            // Reads the entry again: the task that made it may have received the answer meanwhile.
            let Some(entry) = self.journal.get(&entry.key).await? else { continue };
            let answers = self.recover_entry(entry, &lease).await?;
            drop(guard);
            if !answers {
                break;
            }
        }
        Ok(())
    }

    /// Recovers one entry as far as the target answers; false if it stops answering.
    async fn recover_entry(&self, entry: JournalEntry, lease: &LeaseGuard) -> Result<bool, StoreError> {
        let (mut blobs, mut acknowledged) = (Vec::new(), Vec::new());
        for (mailbox, id) in entry.items.iter().copied() {
            if let Some(blob) = self.store.blob_of(mailbox, id.message()).await? {
                blobs.push(blob);
                continue;
            }
            // A message that expired here may still be stored at the target, which had another copy of it before.
            let states = self.store.blobs.message_states(mailbox, vec![id.message()], self.context.moment()).await?;
            acknowledged.extend((states == [MessageState::Tombstone]).then_some((mailbox, id)));
        }
        self.owe_acks(&entry.target, acknowledged).await?;
        let entry = JournalEntry { items: blobs.iter().map(item).collect(), ..entry };
        self.journal.write(&entry).await?;
        if blobs.is_empty() {
            return Ok(true);
        }
        let count = blobs.len();
        tracing::info!(cluster = %entry.target, blobs = count, "repeating an offer of blobs whose answer was lost");
        // A store of this cluster that lacks the blobs takes them only if it is still the emptier one.
        let here = if matches!(entry.target, Target::Store(_)) { Some(self.capacity().await?) } else { None };
        let sent = self.offer(entry, blobs, here, OFFER_TIMEOUT, lease).await?;
        tracing::debug!(?sent, "recovered an offer of blobs");
        Ok(!sent.broken_off)
    }

    /// Owes a target the acknowledgments of messages that were deleted here while they were offered to it.
    pub(super) async fn owe_acks(&self, target: &Target, items: Vec<Item>) -> Result<(), StoreError> {
        let owe = |(mailbox, id): Item| async move {
            let author = self.acks.author_of(mailbox, id.message()).await?;
            let ack = Ack { mailbox, message: id.message(), receipts: Receipts::None, author: author.as_ref() };
            self.acks.owe(ack, std::slice::from_ref(target)).await
        };
        try_join_all(items.into_iter().map(owe)).await.map(drop)
    }
}
