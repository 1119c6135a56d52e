//! Deletes the copy that a sender's retry has left in this store after another store has seen the message acknowledged.
//!
//! A put asks no other store, so such a retry is stored. A delivery would recognise it, but only for as long as the
//! other store keeps the tombstone. So a push and a regular sweep look new blobs up as well.

use std::collections::HashMap;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::Acks;
use crate::local_store::{FIRST_SWEEP, SWEEP};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_platform::time;
use waystation_store::{AgeCursor, MAX_MESSAGES, PageLimit, Record, RecordKind, StoreError};

/// The blobs that a sweep reads at a time, and the number of mailboxes that it looks up at once.
const PAGE: PageLimit = PageLimit { blobs: MAX_MESSAGES, bytes: 1 << 20 };
const PARALLEL: usize = 16;

/// Shortest time between two sweeps.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

impl Acks {
    /// Deletes this store's copies of those messages that are acknowledged or purged in any store. Returns whether
    /// there were any.
    pub async fn delete_retries(&self, mailbox: MailboxKey, messages: Vec<MessageKey>) -> Result<bool, StoreError> {
        let mut has_deleted = false;
        if !self.nodes.other_stores().is_empty() {
            for message in self.look_up(mailbox, messages, &[]).await?.acknowledged {
                if self.store.acknowledge(mailbox, message).await?.is_some() {
                    self.context.metrics.mailbox.copies_deleted.inc();
                    has_deleted = true;
                }
            }
        }
        Ok(has_deleted)
    }

    /// Looks each new blob up before a tombstone of its message can have expired. It never returns.
    pub async fn sweep_retries(&self) {
        let config = &self.context.config;
        let interval = config.cleanup_interval.min(config.dedup_memory / 2).max(MIN_INTERVAL);
        sleep(interval.min(FIRST_SWEEP)).await;
        loop {
            if !self.nodes.other_stores().is_empty()
                && let Err(error) = self.check_new_blobs().await
            {
                self.context.loop_failed(SWEEP, "retries", &error);
            }
            sleep(interval).await;
        }
    }

    async fn check_new_blobs(&self) -> Result<(), StoreError> {
        // The end of the last sweep is kept in the store, so that a restart does not repeat a day of look-ups.
        let key = Bytes::from(format!("{}retries", RecordKind::Lease.prefix()));
        let sees_all = || self.context.cluster.roll.now().absent.is_empty();
        let (begun, memory, saw_all) = (time::now(), self.context.config.dedup_memory, sees_all());
        let checked = self.store.records.get(&key, begun).await?.and_then(|mut record| record.value.try_get_u64().ok());
        let oldest = Millis(begun.0.saturating_sub(memory.as_millis() as u64));
        let mut next = AgeCursor::after(checked.map(Millis).filter(|checked| *checked <= begun).unwrap_or(oldest));
        while next.is_some() {
            let step = Instant::now();
            let page = self.store.blobs.oldest(next, u8::MAX, PAGE, self.context.moment()).await?;
            next = page.next.filter(|_| page.blobs.last().is_none_or(|last| last.position.id.time() <= begun));
            let mut new = HashMap::<_, Vec<_>>::new();
            for blob in page.blobs.into_iter().filter(|blob| !blob.mailbox.is_attachment()) {
                new.entry(blob.mailbox).or_default().push(blob.position.id.message());
            }
            let check = |(mailbox, messages)| async move { self.delete_retries(mailbox, messages).await.map(drop) };
            stream::iter(new).map(Ok).try_for_each_concurrent(PARALLEL, check).await?;
            // Half of the time is left to other work.
            sleep(step.elapsed()).await;
        }
        if saw_all && sees_all() {
            self.store
                .records
                .put(key, Record::until(begun.0.to_be_bytes().to_vec(), begun.plus(memory)), begun)
                .await?;
        }
        Ok(())
    }
}
