//! Reads the tombstones and forwarding entries of a node that is evacuated, imports those of another store, and counts
//! or deletes the entries for a region.

use std::time::Duration;

use bytes::Bytes;

use super::Offload;
use crate::ClusterName;
use crate::local_store::Target;
use crate::nodes::convert;
use waystation_cluster::index::Topic;
use waystation_cluster::proto::MailEntry;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_store::{ForwardingEntry, MAX_MESSAGES, StoreError};

impl Offload {
    /// See [`MailboxService::tombstones`](crate::MailboxService::tombstones).
    pub async fn tombstones(&self, after: Option<&MailEntry>) -> Result<Vec<MailEntry>, StoreError> {
        let page = self.store.blobs.tombstones(after.and_then(decode), MAX_MESSAGES, self.context.moment()).await?;
        Ok(page.into_iter().map(|(mailbox, message, expires)| encode(mailbox, message, expires)).collect())
    }

    /// See [`MailboxService::forwarding_entries`](crate::MailboxService::forwarding_entries).
    pub async fn forwarding_entries(&self, after: Option<&MailEntry>) -> Result<Vec<MailEntry>, StoreError> {
        let after = after.and_then(decode).map(|(mailbox, message, _)| (mailbox, message));
        let page = self.store.blobs.forwarding_entries(None, after, MAX_MESSAGES, self.context.moment()).await?;
        // A store of this cluster is not named, because it may be the one that gets the entry.
        let encode = |(mailbox, ForwardingEntry { expires, id, ack_pending, destination })| {
            let destination = if Target::cluster_in(&destination).is_some() { destination } else { Bytes::new() };
            let there = Bytes::copy_from_slice(&id.to_bytes());
            MailEntry { there, ack_pending, destination, ..encode(mailbox, id.message(), expires) }
        };
        Ok(page.into_iter().map(encode).collect())
    }

    /// See [`MailboxService::blobs_moved_to`](crate::MailboxService::blobs_moved_to).
    pub async fn blobs_moved_to(&self, cluster: &ClusterName) -> Result<u64, StoreError> {
        let mut count = 0;
        let mut after = None;
        while let Some(moved) = self.next_moved_to(cluster, &mut after).await? {
            count += moved.len() as u64;
        }
        // The last review of the entries may be older than the last acknowledgment.
        self.store.change_regions(|regions| regions.retain(|region| count > 0 || region != cluster)).await?;
        Ok(count)
    }

    /// See [`MailboxService::give_up_blobs_in`](crate::MailboxService::give_up_blobs_in).
    pub async fn give_up_blobs_in(&self, cluster: &ClusterName) -> Result<u64, StoreError> {
        let mut count = 0;
        let mut after = None;
        while let Some(moved) = self.next_moved_to(cluster, &mut after).await? {
            if !moved.is_empty() {
                // Without a tombstone, so that the blobs are delivered if the region ever returns.
                count += self.store.blobs.end_forwarding(moved, self.context.moment(), Duration::ZERO).await? as u64;
            }
        }
        self.store.moves.set_changed();
        self.store.change_regions(|regions| regions.retain(|region| region != cluster)).await?;
        Ok(count)
    }

    /// Reads a page of forwarding entries, and returns its messages that wait in a cluster; `None` after the last page.
    async fn next_moved_to(
        &self,
        cluster: &ClusterName,
        after: &mut Option<(MailboxKey, MessageKey)>,
    ) -> Result<Option<Vec<(MailboxKey, MessageKey)>>, StoreError> {
        let page = self.store.blobs.forwarding_entries(None, *after, MAX_MESSAGES, self.context.moment()).await?;
        let Some((mailbox, last)) = page.last() else { return Ok(None) };
        *after = Some((*mailbox, last.id.message()));
        let destination = Target::Cluster(cluster.clone()).encode();
        let waiting = page.iter().filter(|(_, entry)| entry.destination == destination && !entry.ack_pending);
        Ok(Some(waiting.map(|(mailbox, entry)| (*mailbox, entry.id.message())).collect()))
    }

    /// See [`MailboxService::import_entries`](crate::MailboxService::import_entries).
    pub async fn import_entries(&self, entries: &[MailEntry]) -> Result<(), StoreError> {
        for some in entries.chunks(MAX_MESSAGES) {
            let mut tombstones = Vec::new();
            let mut forwarded = Vec::new();
            for entry in some {
                let Some((mailbox, message, expires)) = decode(entry) else { continue };
                match convert::blob_id_from(&entry.there) {
                    None => tombstones.push((mailbox, message, expires)),
                    Some(id) => {
                        let ack_pending = entry.ack_pending;
                        let destination = entry.destination.clone();
                        forwarded.push((mailbox, ForwardingEntry { expires, id, ack_pending, destination }));
                    }
                }
            }
            self.import_tombstones(tombstones).await?;
            self.import_forwarding_entries(forwarded).await?;
        }
        Ok(())
    }

    pub(super) async fn import_tombstones(
        &self,
        tombstones: Vec<(MailboxKey, MessageKey, Millis)>,
    ) -> Result<(), StoreError> {
        if tombstones.is_empty() {
            return Ok(());
        }
        let mailboxes = tombstones.iter().map(|(mailbox, ..)| *mailbox).collect();
        self.store.blobs.import_tombstones(tombstones, self.context.moment()).await?;
        self.note_imported(mailboxes).await;
        Ok(())
    }

    pub(super) async fn import_forwarding_entries(
        &self,
        entries: Vec<(MailboxKey, ForwardingEntry)>,
    ) -> Result<(), StoreError> {
        if entries.is_empty() {
            return Ok(());
        }
        let mailboxes = entries.iter().map(|(mailbox, _)| *mailbox).collect();
        let waiting = entries.iter().filter(|(_, entry)| !entry.ack_pending);
        let regions: Vec<_> = waiting.filter_map(|(_, entry)| Target::cluster_in(&entry.destination)).collect();
        self.store.blobs.import_forwarding_entries(entries, self.context.moment()).await?;
        self.note_imported(mailboxes).await;
        self.store.change_regions(|known| known.extend(regions)).await
    }

    async fn note_imported(&self, mailboxes: Vec<MailboxKey>) {
        mailboxes.into_iter().for_each(|mailbox| self.store.list(Topic::Tombstones, mailbox));
        // An acknowledgment may have deleted a blob, or reached a forwarding entry.
        self.store.moves.set_changed();
        self.store.count().await;
    }
}

fn encode(mailbox: MailboxKey, message: MessageKey, expires: Millis) -> MailEntry {
    let mailbox = convert::mailbox(&mailbox);
    let message = convert::message(message);
    MailEntry { mailbox, message, expires_ms: expires.0, ..MailEntry::default() }
}

fn decode(entry: &MailEntry) -> Option<(MailboxKey, MessageKey, Millis)> {
    Some((convert::mailbox_from(&entry.mailbox)?, convert::message_from(entry.message)?, Millis(entry.expires_ms)))
}
