//! Ends the forwarding entries of moved blobs.
//!
//! An entry that gets an acknowledgment or a purge passes that on to wherever the blob is now, and becomes a tombstone.
//! A store of this cluster is never asked what has become of a blob. Its entry only has to catch retries and
//! acknowledgments that race with the move, so it ends when the blob is too old for either.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::Acks;
use super::owed::PARALLEL;
use crate::local_store::Target;
use crate::nodes::{Ack, AckResult};
use crate::session::Receipts;
use waystation_cluster::index::Topic;
use waystation_cluster::roll::Whom;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_store::{ForwardingEntry, MAX_MESSAGES, StoreError};

/// The least age of a blob at which its entry for a store of this cluster ends. A push is over by then.
const MIN_AGE: Duration = Duration::from_hours(24);

impl Acks {
    /// Forwards the acknowledgment of a moved blob in the background. It is already durable in the blob's entry.
    pub(super) fn forward(self: &Arc<Self>, ack: Ack<'_>, destination: Bytes) {
        let Ack { mailbox, message, receipts, author } = ack;
        let (this, author) = (self.clone(), author.cloned());
        self.context.until_stopped(async move {
            let passed = this.pass_on(&destination, Ack { mailbox, message, receipts, author: author.as_ref() }).await;
            passed.unwrap_or_else(|error| this.context.store_failed("forward", &error));
        });
    }

    /// Reads all forwarding entries, counts those for federated clusters, and passes on the acknowledgments that purges
    /// or crashes have left in them. With `ends_old`, it also deletes the old entries for stores of this cluster.
    pub async fn review_entries(&self, ends_old: bool) -> Result<(), StoreError> {
        let max_age = self.context.config.dedup_memory.max(MIN_AGE);
        let mut unused_regions = self.store.regions_with_blobs();
        let mut regions = BTreeSet::new();
        let mut abroad = 0;
        let mut after = None;
        loop {
            let (begun, at) = (Instant::now(), self.context.moment());
            let page = self.store.blobs.forwarding_entries(None, after, MAX_MESSAGES, at).await?;
            let Some((mailbox, entry)) = page.last() else { break };
            after = Some((*mailbox, entry.id.message()));
            let (mut pending, mut old) = (Vec::new(), Vec::new());
            for (mailbox, entry) in page {
                match entry.ack_pending {
                    // The purge reaches the destination by itself, and its client is told how much it deleted there.
                    true if self.purges.is_recent(&mailbox) => self.store.moves.set_changed(),
                    true => pending.push((mailbox, entry)),
                    false if let Some(region) = Target::cluster_in(&entry.destination) => {
                        unused_regions.remove(&region);
                        regions.insert(region);
                        abroad += 1;
                    }
                    false if ends_old && at.now.since(entry.id.time()) > max_age => {
                        old.push((mailbox, entry.id.message()));
                    }
                    false => {}
                }
            }
            if !old.is_empty() {
                self.store.blobs.end_forwarding(old, at, Duration::ZERO).await?;
            }
            self.context.cluster.rows.pace.rest(begun).await;
            for some in pending.chunks(PARALLEL) {
                try_join_all(some.iter().map(|(mailbox, entry)| self.pass_on_entry(*mailbox, entry))).await?;
            }
        }
        self.context.metrics.offload.hints.set(abroad);
        // A region that has got its first blobs meanwhile stays.
        self.store.change_regions(|known| *known = &(&*known | &regions) - &unused_regions).await
    }

    async fn pass_on_entry(&self, mailbox: MailboxKey, entry: &ForwardingEntry) -> Result<(), StoreError> {
        let message = entry.id.message();
        let author = self.author_of(mailbox, message).await?;
        let ack = Ack { mailbox, message, receipts: Receipts::None, author: author.as_ref() };
        self.pass_on(&entry.destination, ack).await
    }

    /// Sends an entry's acknowledgment to its destination, or else owes it, and then ends the entry.
    async fn pass_on(&self, destination: &[u8], ack: Ack<'_>) -> Result<(), StoreError> {
        let unconfirmed = match Target::decode(destination) {
            // The author had no right to the mailbox, so the blob is kept for the key that owns the name.
            _ if self.is_void(ack.author).await? => Vec::new(),
            Some(cluster @ Target::Cluster(_)) => Vec::from_iter(self.send(&cluster, ack).await.err().map(|_| cluster)),
            // The blob may have moved on within this cluster, so all stores are told.
            first => {
                let roll = self.nodes.acknowledge_in(Whom::Stores, ack).await;
                let is_done = AckResult::of(&roll).is_known() && first.as_ref().is_some_and(|it| roll.has_answered(it));
                let owed = if is_done { Vec::new() } else { self.context.cluster.roll.owed(&roll).await? };
                owed.into_iter().filter(|it| first.as_ref() == Some(it) || roll.missing().contains(it)).collect()
            }
        };
        if !unconfirmed.is_empty() {
            self.write_tombstone(ack, &unconfirmed).await?;
        }
        self.end_forwarding(vec![(ack.mailbox, ack.message)]).await
    }

    /// Replaces the entries of acknowledged messages by tombstones.
    pub async fn end_forwarding(&self, acked: Vec<(MailboxKey, MessageKey)>) -> Result<(), StoreError> {
        let memory = self.context.config.dedup_memory;
        self.store.blobs.end_forwarding(acked.clone(), self.context.moment(), memory).await?;
        // A reading of the store may miss an entry that is replaced meanwhile.
        acked.into_iter().for_each(|(mailbox, _)| self.store.list(Topic::Tombstones, mailbox));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::tests::{bind, context};
    use crate::parts::Parts;
    use crate::purges::Subject;
    use waystation_cluster::proto::MailAuthor;
    use waystation_domain::mailbox::{BlobId, Quota, SenderKey, Stamp};
    use waystation_domain::principal::Principal;
    use waystation_store::{ForwardedBlob, Mailboxes, MemoryMailboxes, MemoryRecords, NewBlob, Put, Records};

    #[tokio::test]
    async fn moved_blobs_of_a_purged_mailbox_are_left_to_the_purge_which_counts_them() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, store, purges, acks, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let (purged, other) = (MailboxKey::blobs("purged"), MailboxKey::blobs("other"));
        let message = MessageKey::of("s", "r", "m");
        for mailbox in [purged, other] {
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob =
                NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
            let put = blobs.put(blob, Quota::UNLIMITED, context.moment()).await;
            let Ok(Put::Stored(id)) = put else { panic!("{put:?}") };
            let moved = vec![ForwardedBlob { mailbox, id, remote_id: id }];
            blobs.forward(moved, Bytes::new(), context.moment()).await.unwrap();
        }
        purges.purge(Subject::Mailbox(purged), None).await.unwrap();
        store.acknowledge(other, message).await.unwrap();
        acks.review_entries(false).await.unwrap();
        let open = async |mailbox| store.moved_blobs(mailbox, 1).await.unwrap().len();
        assert_eq!((open(purged).await, open(other).await), (1, 0));
    }

    #[tokio::test]
    async fn only_the_entry_of_an_old_blob_in_this_cluster_ends_without_an_acknowledgment() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, store, acks, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let (at, mailbox) = (context.moment(), MailboxKey::blobs("r"));
        let entry = |name, days: u64, to: &Target| {
            let stamp = Stamp::new((at.now.0 - days * 86_400_000) << 12).unwrap();
            let id = BlobId::new(stamp, MessageKey::of("s", "r", name));
            ForwardingEntry { expires: at.now.plus(MIN_AGE), id, ack_pending: false, destination: to.encode() }
        };
        let (near, far) = (Target::Store("near".parse().unwrap()), Target::Cluster(crate::ClusterName("far".into())));
        let entries = [entry("old", 2, &near), entry("new", 0, &near), entry("abroad", 2, &far)];
        blobs.import_forwarding_entries(entries.iter().map(|it| (mailbox, it.clone())).collect(), at).await.unwrap();
        acks.review_entries(true).await.unwrap();
        let left = store.moved_blobs(mailbox, 9).await.unwrap();
        assert_eq!(entries.map(|entry| left.contains(&entry)), [false, true, true]);
        assert_eq!(blobs.tombstones(None, 9, at).await.unwrap(), [], "the blob must not count as acknowledged");
    }

    #[tokio::test]
    async fn moved_blobs_that_a_stranger_has_deleted_are_not_hidden_from_the_owner() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, purges, acks, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let message = MessageKey::of("s", "r", "m");
        for name in ["acknowledged", "purged"] {
            let mailbox = MailboxKey::blobs(name);
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob =
                NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
            let Ok(Put::Stored(id)) = blobs.put(blob, Quota::UNLIMITED, context.moment()).await else { panic!() };
            let moved = vec![ForwardedBlob { mailbox, id, remote_id: id }];
            blobs.forward(moved, "elsewhere".into(), context.moment()).await.unwrap();
            let author = Some(MailAuthor { name: name.to_owned(), ..MailAuthor::default() });
            let ack = Ack { mailbox, message, receipts: Receipts::None, author: author.as_ref() };
            match name {
                "purged" => assert_eq!(purges.purge(Subject::Mailbox(mailbox), author).await, Ok(0)),
                _ => assert!(acks.acknowledge(ack).await.is_ok()),
            }
            let is_hidden = async || !acks.look_up_here(mailbox, vec![message]).await.unwrap().acknowledged.is_empty();
            assert!(is_hidden().await, "{name}");
            bind(&context, &Principal::mailbox_client(name), 1, 1).await;
            assert!(!is_hidden().await, "{name}");
        }
    }
}
