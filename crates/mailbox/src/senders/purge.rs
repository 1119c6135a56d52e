//! Deletes the blobs of some senders from this node's store, so that an operator can clean up after a spammer.
//!
//! Each blob leaves a tombstone, so that the sender cannot store it again by retrying. No receipts are sent.

use std::collections::HashSet;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::Senders;
use waystation_domain::mailbox::{MailboxKey, MessageKey, SenderKey, Usage};
use waystation_store::{StoreError, UsageCursor};

/// A step returns after about this long, so that its caller can report progress.
const STEP_TIME: Duration = Duration::from_millis(500);

/// The number of mailboxes that are purged concurrently, so that their deletions share disk syncs.
const PARALLEL: usize = 32;

impl Senders {
    /// Deletes the senders' blobs from the next page of mailboxes, starting at the cursor `from`. Returns the amount
    /// deleted, and the cursor for the next step or `None` at the end. With `dry_run`, it only counts the blobs.
    pub async fn purge_step(
        &self,
        senders: &HashSet<SenderKey>,
        from: UsageCursor,
        dry_run: bool,
    ) -> Result<(Usage, Option<UsageCursor>), StoreError> {
        let mut page = self.store.blobs.sender_page(Some(from.clone())).await?;
        page.counts.retain(|(_, of, _)| senders.contains(of));
        if dry_run {
            return Ok((page.counts.iter().map(|(.., usage)| *usage).sum(), page.next));
        }
        let (deadline, mut deleted) = (Instant::now() + STEP_TIME, Usage::default());
        for some in page.counts.chunks(PARALLEL) {
            let purges = some.iter().map(|(mailbox, sender, _)| self.purge_in(*mailbox, *sender, Some(deadline)));
            deleted = deleted + try_join_all(purges).await?.into_iter().sum();
            if deleted.blobs > 0 && Instant::now() >= deadline {
                return Ok((deleted, Some(from)));
            }
        }
        Ok((deleted, page.next))
    }

    /// Deletes the sender's blobs from one mailbox. Stops early if the deadline has passed and some progress was made.
    pub async fn purge_in(
        &self,
        mailbox: MailboxKey,
        sender: SenderKey,
        deadline: Option<Instant>,
    ) -> Result<Usage, StoreError> {
        let (mut deleted, mut after) = (Usage::default(), None);
        loop {
            let page = self.store.blobs.sent_by(mailbox, sender, after).await?;
            deleted = deleted + self.delete(mailbox, &page.blobs).await?;
            after = page.next;
            if after.is_none() || (deleted.blobs > 0 && deadline.is_some_and(|deadline| Instant::now() >= deadline)) {
                return Ok(deleted);
            }
        }
    }

    /// Deletes these messages, each of which comes with its charge. Returns how much was still there.
    pub async fn delete(&self, mailbox: MailboxKey, blobs: &[(MessageKey, u64)]) -> Result<Usage, StoreError> {
        let (context, mut deleted) = (&self.context, Usage::default());
        if blobs.is_empty() {
            return Ok(deleted);
        }
        let messages = blobs.iter().map(|(message, _)| *message).collect();
        let acked = self.store.blobs.ack(mailbox, messages, context.moment(), context.config.dedup_memory).await?;
        for ((_, charge), _) in blobs.iter().zip(acked).filter(|(_, acked)| acked.is_some()) {
            deleted = deleted.plus(*charge);
            context.metrics.mailbox.purged.inc();
            context.count_blobs(0, 1);
        }
        Ok(deleted)
    }
}
