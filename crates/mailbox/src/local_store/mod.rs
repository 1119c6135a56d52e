//! This node's mailbox store, with its metrics, device records and retention times. Other nodes may share it.

mod belongings;
mod clock_check;
mod devices;
mod largest;
mod lease;
mod listing;
mod metadata;
mod moves;
mod out_of_order;
mod regions;
mod sweep;
mod uncollected;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::context::Context;
pub use waystation_cluster::remote::Target;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};
use waystation_runtime::rounds::Rounds;
use waystation_store::{
    Acked, ForwardingEntry, MAX_MESSAGES, MAX_PAGE_BLOBS, Mailboxes, MessageState, Page, PageLimit, Records,
    StoreError, TransferBlob, UsageCursor,
};

pub use belongings::BELONGINGS;
use belongings::Belongings;
pub use largest::{LargestMailboxes, LargestScan, MAX_LARGEST};
pub use lease::{Lease, LeaseGuard};
pub use listing::LISTING;
use listing::Listing;
pub use metadata::{BlobHeader, DeviceHeader, Receipt};
pub use moves::{MAX_MOVES, Moves};
use out_of_order::OutOfOrderBlobs;
use regions::Regions;
pub use sweep::{FIRST_SWEEP, SWEEP};
pub use uncollected::Uncollected;

/// The blobs and device records that this node stores.
pub struct LocalStore {
    /// The store itself, for calls without a method here.
    pub blobs: Arc<dyn Mailboxes>,
    /// Its records.
    pub records: Arc<dyn Records>,
    /// Where in the cluster this node has moved blobs.
    pub moves: Moves,
    /// The sweeps of expired blobs.
    pub sweeps: Rounds,
    /// The attempts to move blobs away until the store is below its threshold.
    pub offloads: Rounds,
    /// Whether the store is a restored backup that has yet to get the contents of the stores which it has replaced.
    pub is_merging: watch::Sender<bool>,
    /// The sweep holds the write lock while it has fallen behind, which makes new blobs wait.
    sweep_priority: tokio::sync::RwLock<()>,
    /// The jump of the wall clock that the last sweep has found.
    known_jump: Mutex<std::time::Duration>,
    context: Arc<Context>,
    belongings: Belongings,
    out_of_order: OutOfOrderBlobs,
    sweep_lease: Arc<Lease>,
    listing: Listing,
    regions: Regions,
    /// Limits concurrent page reads. A page can be charged to the memory budget only once it has been read, so this
    /// bounds the memory that is not charged yet.
    page_reads: Semaphore,
}

impl LocalStore {
    pub fn new(context: Arc<Context>, blobs: Arc<dyn Mailboxes>, records: Arc<dyn Records>) -> Arc<Self> {
        let sweep_lease = Lease::new("sweep", &context, &records);
        let out_of_order = OutOfOrderBlobs::default();
        let listing = Listing::default();
        let blobs_in_budget = context.budget.limit() / context.limits.max_message_size.max(1 << 20);
        // Reads from PostgreSQL mostly wait for the network, so many may run at once. A read from disk copies its data
        // several times and occupies a thread.
        let reads = if context.cluster.is_store_shared() { blobs_in_budget / 2 } else { blobs_in_budget / 16 };
        let page_reads = Semaphore::new(reads.max(2));
        Arc::new(Self {
            blobs,
            moves: Moves::default(),
            sweeps: Rounds::default(),
            offloads: Rounds::default(),
            is_merging: watch::Sender::new(false),
            sweep_priority: tokio::sync::RwLock::default(),
            known_jump: Mutex::default(),
            context,
            records,
            belongings: Belongings::default(),
            out_of_order,
            sweep_lease,
            listing,
            regions: Regions::default(),
            page_reads,
        })
    }

    /// Waits until the store [is merging](Self::is_merging) no longer.
    pub async fn merged(&self) {
        // `self` holds the sender, so this cannot fail.
        let _ = self.is_merging.subscribe().wait_for(|is_merging| !is_merging).await;
    }

    /// Reads a page for a recipient.
    pub async fn page(
        &self,
        mailbox: MailboxKey,
        after: Option<BlobPosition>,
        limit: PageLimit,
    ) -> Result<Page, StoreError> {
        let _permit = self.page_reads.acquire().await;
        self.blobs.page(mailbox, after, limit, self.context.moment()).await
    }

    /// Marks blobs as delivered. Returns the receipt data of those that were not marked before.
    pub async fn mark_delivered(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.out_of_order.remove(&mailbox, &messages);
        self.blobs.mark_delivered(mailbox, messages, self.context.moment()).await
    }

    /// Deletes a message and leaves a tombstone. Returns what was deleted. Durable on return.
    pub async fn acknowledge(&self, mailbox: MailboxKey, message: MessageKey) -> Result<Option<Acked>, StoreError> {
        let at = self.context.moment();
        let memory = self.context.config.dedup_memory;
        let acked = self.blobs.ack(mailbox, vec![message], at, memory).await?.into_iter().flatten().next();
        if matches!(acked, Some(Acked::Blob { .. })) {
            self.context.metrics.mailbox.acknowledged.inc();
            self.context.count_blobs(0, 1);
        } else if acked.is_some() {
            self.moves.set_changed();
        }
        Ok(acked)
    }

    /// Deletes all blobs of a mailbox that were stored at or before `until`, and returns their number. Durable on
    /// return.
    pub async fn purge(&self, mailbox: MailboxKey, until: Millis) -> Result<u64, StoreError> {
        let at = self.context.moment();
        let memory = self.context.config.dedup_memory;
        let purged = self.blobs.purge(mailbox, until, at, memory).await?;
        self.moves.set_changed();
        self.context.metrics.mailbox.purged.inc_by(purged);
        self.context.count_blobs(0, purged);
        Ok(purged)
    }

    /// Like [`LocalStore::purge`], for all blobs whatever their time.
    pub async fn purge_all(&self, mailbox: MailboxKey) -> Result<u64, StoreError> {
        self.purge(mailbox, self.blobs.last_time().await?.max(self.context.moment().now)).await
    }

    /// Returns some of the attachments that have blobs here, and the cursor of the next ones. The counts that this
    /// passes are added to `uncollected`.
    pub async fn attachments(
        &self,
        from: Option<UsageCursor>,
        uncollected: Option<&mut Uncollected>,
    ) -> Result<(Vec<MailboxKey>, Option<UsageCursor>), StoreError> {
        let page = self.blobs.usage_page(from).await?;
        if let Some(sums) = uncollected {
            self.add_uncollected(&page, sums).await?;
        }
        let held = page.mailboxes.into_iter().filter(|(mailbox, held)| mailbox.is_attachment() && held.blobs > 0);
        Ok((held.map(|(mailbox, _)| mailbox).collect(), page.next))
    }

    /// Returns the blob of a message that waits here.
    pub async fn blob_of(&self, mailbox: MailboxKey, message: MessageKey) -> Result<Option<TransferBlob>, StoreError> {
        let at = self.context.moment();
        let [MessageState::Live(position)] = self.blobs.message_states(mailbox, vec![message], at).await?[..] else {
            return Ok(None);
        };
        self.blobs.get_for_transfer(mailbox, position, at).await
    }

    /// Returns those of these mailboxes that hold blobs.
    pub async fn with_blobs(&self, mailboxes: &[MailboxKey]) -> Result<Vec<MailboxKey>, StoreError> {
        let mut found = Vec::new();
        for some in mailboxes.chunks(MAX_PAGE_BLOBS) {
            found.extend(self.blobs.with_blobs(some.to_vec()).await?);
        }
        Ok(found)
    }

    /// Returns the first blobs of a mailbox that were moved to other stores.
    pub async fn moved_blobs(&self, mailbox: MailboxKey, most: usize) -> Result<Vec<ForwardingEntry>, StoreError> {
        let moved = self.blobs.forwarding_entries(Some(mailbox), None, most, self.context.moment()).await?;
        Ok(moved.into_iter().map(|(_, entry)| entry).collect())
    }

    /// Remembers an arrival that may sort before blobs already delivered.
    pub fn add_out_of_order(&self, mailbox: MailboxKey, position: BlobPosition) {
        if !mailbox.is_attachment() {
            self.out_of_order.add(mailbox, position, Instant::now());
        }
    }

    /// Whether a blob is such an arrival, and has not been delivered since.
    pub fn is_out_of_order(&self, mailbox: &MailboxKey, position: BlobPosition) -> bool {
        self.out_of_order.has(mailbox, position)
    }

    /// Returns recent out-of-order arrivals of a mailbox that are still stored.
    pub async fn out_of_order_blobs(&self, mailbox: MailboxKey) -> Vec<BlobPosition> {
        let out_of_order = self.out_of_order.of(&mailbox, Instant::now());
        let mut left = Vec::new();
        for part in out_of_order.chunks(MAX_MESSAGES) {
            let messages = part.iter().map(|position| position.id.message()).collect();
            match self.blobs.message_states(mailbox, messages, self.context.moment()).await {
                Ok(states) => left.extend(states.into_iter().filter_map(|state| match state {
                    MessageState::Live(position) => Some(position),
                    MessageState::Absent | MessageState::Forwarded | MessageState::Tombstone => None,
                })),
                Err(error) => {
                    self.context.store_failed("lookup", &error);
                    left.extend_from_slice(part);
                }
            }
        }
        left
    }

    /// Sets the metric of stored blobs to the store's own count, which corrects drift after failed operations.
    pub async fn count(&self) {
        if let Ok(usage) = self.blobs.usage().await {
            self.context.metrics.mailbox.blobs.set(i64::try_from(usage.blobs).unwrap_or(i64::MAX));
        }
    }
}
