//! Reads the tombstones and forwarding entries of a node that is evacuated, and imports those of another.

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
        let destination = Target::Cluster(cluster.clone()).encode();
        let mut count = 0;
        let mut page = Vec::new();
        loop {
            page = self.forwarding_entries(page.last()).await?;
            if page.is_empty() {
                return Ok(count);
            }
            count += page.iter().filter(|entry| entry.destination == destination && !entry.ack_pending).count() as u64;
        }
    }

    /// See [`MailboxService::import_entries`](crate::MailboxService::import_entries).
    pub async fn import_entries(&self, entries: &[MailEntry]) -> Result<(), StoreError> {
        for some in entries.chunks(MAX_MESSAGES) {
            let at = self.context.moment();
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
            if !tombstones.is_empty() {
                self.store.blobs.import_tombstones(tombstones, at).await?;
            }
            if !forwarded.is_empty() {
                self.store.blobs.import_forwarding_entries(forwarded, at).await?;
            }
            some.iter().filter_map(decode).for_each(|(mailbox, ..)| self.store.list(Topic::Tombstones, mailbox));
            // An acknowledgment may have deleted a blob, or reached a forwarding entry.
            self.store.moves.set_changed();
            self.store.count().await;
        }
        Ok(())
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
