//! Deletes this store's part of abandoned uploads, and of attachments that were deleted while it was out of reach.
//!
//! An old upload is abandoned if it has no manifest. This is the only deletion that rests on not finding something, so
//! it waits until all stores of all regions answer. For offloaded chunks it is left to the store that they came from,
//! because their new cluster may not list the one with the manifest.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::{Attachments, UPLOAD_TIME};
use crate::local_store::FIRST_SWEEP;
use crate::refusal::BlobRefusal;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::attachment::MANIFEST_RANK;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_platform::time;
use waystation_runtime::join_phase::JoinPhase;
use waystation_store::{MAX_MESSAGES, PageLimit, StoreError};

const TASK: &str = "attachment sweep";

/// The age at which blobs without a manifest are deleted. The margin covers clocks that differ.
pub(super) const ABANDONED: Duration = UPLOAD_TIME.saturating_add(Duration::from_hours(2));

/// The longest pause between two sweeps, with which an abandoned upload still goes within a day.
const MAX_INTERVAL: Duration = Duration::from_hours(1);

/// One sweep in so many also asks other stores about the attachments whose manifest is here. That is needed only if
/// the last recipient has released one while some of its stores were out of reach.
const THOROUGH: usize = 6;

/// The number of attachments that are checked at once.
const PARALLEL: usize = 16;

impl Attachments {
    /// Starts the sweeps, which run until the node stops.
    pub fn start(self: &Arc<Self>, joining: JoinPhase) {
        self.joining.get_or_init(|| joining);
        let this = self.clone();
        self.context.run(TASK, async move {
            let interval = this.context.config.cleanup_interval.min(MAX_INTERVAL);
            tokio::time::sleep(interval.min(FIRST_SWEEP)).await;
            for round in (0..THOROUGH).cycle() {
                let begun = time::now();
                match this.sweep(round == 0).await {
                    Ok(()) => this.store.extend_mark(begun).await,
                    Err(error) => this.context.loop_failed(TASK, "attachments", &error),
                }
                tokio::time::sleep(interval).await;
            }
        });
    }

    /// Checks each attachment that has blobs in this store, and then each whose blobs were moved away from it.
    pub(super) async fn sweep(&self, is_thorough: bool) -> Result<(), StoreError> {
        let mut from = None;
        loop {
            let (attachments, next) = self.store.attachments(from).await?;
            self.store.list_attachments(&attachments).await?;
            self.check_all(&attachments, is_thorough).await?;
            let Some(next) = next else { break };
            from = Some(next);
        }
        let mut after = None;
        loop {
            let moved = self.store.blobs.forwarding_entries(None, after, MAX_MESSAGES, self.context.moment()).await?;
            let Some((mailbox, last)) = moved.last() else { return Ok(()) };
            after = Some((*mailbox, last.id.message()));
            let mut attachments: Vec<_> = moved.iter().map(|(of, _)| *of).filter(MailboxKey::is_attachment).collect();
            attachments.dedup();
            self.store.list_attachments(&attachments).await?;
            self.check_all(&attachments, false).await?;
        }
    }

    async fn check_all(&self, attachments: &[MailboxKey], is_thorough: bool) -> Result<(), StoreError> {
        for some in attachments.chunks(PARALLEL) {
            let begun = Instant::now();
            try_join_all(some.iter().map(|attachment| self.check(*attachment, is_thorough))).await?;
            // Half of the time is left to other work.
            tokio::time::sleep(begun.elapsed()).await;
        }
        Ok(())
    }

    async fn check(&self, attachment: MailboxKey, is_thorough: bool) -> Result<(), StoreError> {
        if !is_thorough && self.chunk_at(&self.here(), attachment, MANIFEST_RANK).await.is_some() {
            return Ok(());
        }
        let is_abandoned = match self.find_finished(attachment).await {
            Ok(finished) if finished.waiting.is_empty() => {
                // A holder that does not confirm the deletion finds its leftovers in its own sweep.
                let _ = self.delete(attachment, &finished).await;
                return Ok(());
            }
            Err(BlobRefusal::NotFound) => {
                self.first_stored(attachment).await?.is_some_and(|at| time::now().since(at) >= ABANDONED)
                    // After a jump, a manifest may only seem to have expired.
                    && self.context.clock_jump().is_zero()
                    && !self.store.is_clock_doubtful().await
            }
            Ok(_) | Err(_) => false,
        };
        if is_abandoned || self.was_deleted(attachment).await? {
            self.store.purge_all(attachment).await?;
        }
        Ok(())
    }

    /// Whether a store in any region has the tombstone of the attachment's manifest.
    async fn was_deleted(&self, attachment: MailboxKey) -> Result<bool, StoreError> {
        let manifest = [MessageKey::of_rank(attachment, MANIFEST_RANK)];
        Ok(self.look_up_in_regions(attachment, &manifest).await.iter().any(|known| !known.messages.is_empty())
            || !self.acks.look_up(attachment, manifest.into(), &[]).await?.acknowledged.is_empty())
    }

    /// Returns when the attachment's first blob in this store was uploaded, or else one that has moved away. Returns
    /// `None` if the blobs were offloaded to this store.
    async fn first_stored(&self, attachment: MailboxKey) -> Result<Option<Millis>, StoreError> {
        let Some(first) = self.store.page(attachment, None, PageLimit { blobs: 1, bytes: 1 }).await?.blobs.pop() else {
            return Ok(self.store.moved_blobs(attachment, 1).await?.first().map(|moved| moved.id.time()));
        };
        let first = self.store.blobs.get_for_transfer(attachment, first.position, self.context.moment()).await?;
        Ok(first.filter(|blob| blob.hops == 0).map(|blob| blob.position.id.time()))
    }
}
