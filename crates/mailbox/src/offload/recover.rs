//! Recovers offers whose answer was lost: the target may or may not have stored the blobs.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::Offload;
use super::journal::{Item, JournalEntry};
use crate::local_store::{LeaseGuard, Target};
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
                Target::Store(store) => !self.store.other_stores().await?.contains(store),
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
        match target {
            Target::Cluster(cluster) => self.context.cluster.federation.linked_clusters().contains(cluster),
            Target::Store(store) => *store != self.context.cluster.store && self.nodes.node_of(store).is_some(),
        }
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
        let store = &self.store.blobs;
        let mut blobs = Vec::new();
        let mut acknowledged = Vec::<Item>::new();
        let mut vanished = Vec::new();
        for (mailbox, id) in entry.items.iter().copied() {
            let at = self.context.moment();
            let state = store.message_states(mailbox, vec![id.message()], at).await?.into_iter().next();
            match state {
                Some(MessageState::Live(position)) => match store.get_for_transfer(mailbox, position, at).await? {
                    Some(blob) => blobs.push(blob),
                    // It may have been acknowledged between the two reads. The next recovery finds its tombstone.
                    None => vanished.push((mailbox, id)),
                },
                Some(MessageState::Tombstone) => acknowledged.push((mailbox, id)),
                // A message that expired here may still be stored at the target, which had another copy of it before.
                Some(MessageState::Forwarded | MessageState::Absent) | None => {}
            }
        }
        let mut open: Vec<Item> = blobs.iter().map(|blob| (blob.mailbox, blob.position.id)).collect();
        let (unconfirmed, is_silent) = self.forward_acks(&entry.target, acknowledged).await;
        open.extend(unconfirmed.into_iter().chain(vanished));
        let mut answers = !is_silent;
        let entry = JournalEntry { items: open, ..entry };
        self.journal.write(&entry).await?;
        if answers && !blobs.is_empty() {
            let count = blobs.len();
            tracing::info!(cluster = %entry.target, blobs = count, "repeating an offer of blobs whose answer was lost");
            // A store of this cluster that lacks the blobs takes them only if it is still the emptier one.
            let here = if matches!(entry.target, Target::Store(_)) { Some(self.capacity().await?) } else { None };
            let sent = self.offer(entry, blobs, here, lease).await?;
            tracing::debug!(?sent, "recovered an offer of blobs");
            answers = !sent.broken_off;
        }
        Ok(answers)
    }

    /// Forwards acknowledgments to a target. Returns the messages that it did not confirm, and whether it stopped
    /// answering.
    pub(super) async fn forward_acks(&self, target: &Target, mut items: Vec<Item>) -> (Vec<Item>, bool) {
        let messages = items.iter().map(|(mailbox, id)| (*mailbox, id.message()));
        let (confirmed, is_silent) = self.acks.forward_each(&target.encode(), messages).await;
        items.retain(|(mailbox, id)| !confirmed.contains(&(*mailbox, id.message())));
        (items, is_silent)
    }
}
