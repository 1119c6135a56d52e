//! Deletes this store's part of abandoned uploads, and of attachments that were deleted while it was out of reach.
//!
//! An old upload is abandoned if it has no manifest. This is the only deletion that rests on not finding something, so
//! it waits until all stores of all regions answer. For offloaded chunks it is left to the store that they came from,
//! because their new cluster may not list the one with the manifest.
//!
//! Each deletion changes the storage use of some store. While no use changes, no link is new and every upload has its
//! manifest, the sweep therefore asks other stores only about the uploads that have just become old.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::{Attachments, UPLOAD_TIME};
use crate::local_store::{FIRST_SWEEP, Uncollected};
use crate::refusal::BlobRefusal;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::attachment::MANIFEST_RANK;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_platform::time;
use waystation_store::{MAX_MESSAGES, PageLimit, StoreError};

const TASK: &str = "attachment sweep";

/// The age at which blobs without a manifest are deleted. The margin covers clocks that differ.
pub(super) const ABANDONED: Duration = UPLOAD_TIME.saturating_add(Duration::from_hours(2));

/// The longest pause between two sweeps, with which an abandoned upload still goes within a day.
const MAX_INTERVAL: Duration = Duration::from_hours(1);

/// The number of attachments that are checked at once.
const PARALLEL: usize = 16;

/// The attachments about which a sweep asks other stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// All but those that have their manifest here, and no release that may have been the last.
    Unsettled,
    /// Those of them that have become old enough to be abandoned since this time.
    OldSince(Millis),
}

impl Attachments {
    /// Starts the sweeps, which run until the node stops. `uses` returns the storage use of other stores and regions.
    pub fn start(self: &Arc<Self>, uses: impl Fn() -> Vec<u64> + Send + 'static) {
        let this = self.clone();
        self.context.run(TASK, async move {
            let interval = this.context.config.cleanup_interval.min(MAX_INTERVAL);
            tokio::time::sleep(interval.min(FIRST_SWEEP)).await;
            // The storage use before the last sweep, and the time of that sweep, if it has left nothing open.
            let mut settled = None;
            loop {
                let (begun, here) = (time::now(), this.store.blobs.usage().await.ok());
                let used = (here, uses());
                let scope = match settled.take() {
                    _ if this.has_new_link.swap(false, Ordering::Relaxed) => Scope::All,
                    Some((before, at)) if before == used => Scope::OldSince(at),
                    _ => Scope::Unsettled,
                };
                match this.sweep(scope).await {
                    Ok(is_settled) => {
                        settled = is_settled.then_some((used, begun));
                        this.store.extend_mark(begun).await;
                    }
                    Err(error) => {
                        // An old count would pass for the present one.
                        this.context.metrics.mailbox.uncollected_bytes.clear();
                        this.context.loop_failed(TASK, "attachments", &error);
                    }
                }
                tokio::time::sleep(interval).await;
            }
        });
    }

    /// Has the next sweep check all attachments, because their deletions may have been lost with the last link.
    pub fn link_up(&self) {
        self.has_new_link.store(true, Ordering::Relaxed);
    }

    /// Checks each attachment that has blobs in this store, and then each whose blobs were moved away from it. Returns
    /// false if some must be checked again although nothing changes.
    pub(super) async fn sweep(&self, scope: Scope) -> Result<bool, StoreError> {
        let (mut from, mut after, mut is_settled) = (None, None, true);
        let mut uncollected = Uncollected::default();
        loop {
            let (attachments, next) = self.store.attachments(from, Some(&mut uncollected)).await?;
            is_settled &= self.check_all(&attachments, scope).await?;
            let Some(next) = next else { break };
            from = Some(next);
        }
        uncollected.report(&self.context.metrics.mailbox);
        let scope = if scope == Scope::All { Scope::Unsettled } else { scope };
        loop {
            let moved = self.store.blobs.forwarding_entries(None, after, MAX_MESSAGES, self.context.moment()).await?;
            let Some((mailbox, last)) = moved.last() else { return Ok(is_settled) };
            after = Some((*mailbox, last.id.message()));
            let mut attachments: Vec<_> = moved.iter().map(|(of, _)| *of).filter(MailboxKey::is_attachment).collect();
            attachments.dedup();
            is_settled &= self.check_all(&attachments, scope).await?;
        }
    }

    async fn check_all(&self, attachments: &[MailboxKey], scope: Scope) -> Result<bool, StoreError> {
        self.store.list_attachments(attachments).await?;
        let mut is_settled = true;
        for some in attachments.chunks(PARALLEL) {
            let begun = Instant::now();
            is_settled &= !try_join_all(some.iter().map(|it| self.check(*it, scope))).await?.contains(&false);
            // Half of the time is left to other work.
            tokio::time::sleep(begun.elapsed()).await;
        }
        Ok(is_settled)
    }

    async fn check(&self, attachment: MailboxKey, scope: Scope) -> Result<bool, StoreError> {
        let here = self.read(&self.here(), attachment, MANIFEST_RANK, 2).await.unwrap_or_default();
        if scope != Scope::All && matches!(&here[..], [only] if only.position.rank == MANIFEST_RANK) {
            return Ok(true);
        }
        let old_at = self.first_stored(attachment).await?.map(|at| at.plus(ABANDONED)).filter(|at| *at <= time::now());
        if matches!(scope, Scope::OldSince(since) if old_at.is_none_or(|at| at < since)) {
            return Ok(true);
        }
        let (is_abandoned, is_settled) = match self.find_finished(attachment).await {
            // A holder that does not confirm the deletion also finds its leftovers in its own sweep.
            Ok(finished) if finished.waiting.is_empty() => return Ok(self.delete(attachment, &finished).await.is_ok()),
            // After a jump of the clock, a manifest may only seem to have expired.
            Err(BlobRefusal::NotFound) if old_at.is_some() => {
                (self.context.clock_jump().is_zero() && !self.store.is_clock_doubtful().await, false)
            }
            Ok(_) => (false, true),
            // Nobody expects a node that has left without blobs, but it may return with the manifest's tombstone.
            Err(_) => (false, false),
        };
        if is_abandoned || self.was_deleted(attachment).await? {
            self.store.purge_all(attachment).await?;
        }
        Ok(is_settled)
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
