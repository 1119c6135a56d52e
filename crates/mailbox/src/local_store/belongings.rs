//! Lists attachments among the [belongings] of their uploaders, and adds the entries that stores from before 0.5.0 lack.
//!
//! That takes a reading of the whole store, for which erasures have to wait. A store on disk therefore keeps a *mark*
//! with the last run that knew all entries to be there, and the run that follows it directly can skip the reading.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::LocalStore;
use waystation_cluster::belongings::{self, Entry, MARGIN};
use waystation_domain::clock::Millis;
use waystation_domain::ids::Generation;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::mailbox::attachment::OwnerHash;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::{MAX_PAGE_RECORDS, Record, RecordKind, StoreError};

/// Name of the task that adds the missing entries.
pub const BELONGINGS: &str = "belongings";

/// An attachment is listed under this prefix and the key of its mailbox.
const PREFIX: &[u8] = b"attachment/";

/// Retry delays, from first to longest, while the store fails.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Tracks whether all belongings are listed.
#[derive(Default)]
pub struct Belongings {
    /// Whether all entries are known to be there. The lock is held while the store is read.
    is_listed: Mutex<bool>,
    /// Whether somebody has waited for the entries. Readings do not rest from then on.
    is_awaited: AtomicBool,
}

impl LocalStore {
    /// Lists those of these mailboxes that are attachments. An entry lasts for a day, and each sweep of attachments
    /// renews it, so it ends soon after its attachment.
    pub async fn list_attachments(&self, mailboxes: &[MailboxKey]) -> Result<(), StoreError> {
        let needed = Some(time::now().plus(MARGIN));
        let entry =
            |mailbox: &MailboxKey| Some(Entry::new(mailbox.uploader()?, &[PREFIX, &mailbox.0].concat(), needed));
        belongings::renew(&*self.records, mailboxes.iter().filter_map(entry).collect()).await
    }

    /// Returns the attachments that a key may have in this store.
    pub async fn attachments_of(&self, key: &[u8]) -> Result<Vec<MailboxKey>, StoreError> {
        let listed = belongings::list(&*self.records, OwnerHash::of(key), PREFIX).await?;
        Ok(listed.iter().filter_map(|item| item[PREFIX.len()..].try_into().ok().map(MailboxKey)).collect())
    }

    /// Takes the mark over from the run that has last had this store, if that run has left one.
    pub async fn resume_belongings(&self, previous_run: Generation) -> Result<(), StoreError> {
        let mark = self.records.get(&mark_key(), time::now()).await?;
        if let Some(expires) = mark.filter(|mark| *mark.value == previous_run.0.to_be_bytes()).and_then(|it| it.expires)
        {
            *self.belongings.is_listed.lock().await = true;
            self.write_mark(expires).await;
        }
        Ok(())
    }

    /// Extends the mark after a sweep that has `begun` at this time, and has renewed the entries of all attachments.
    pub async fn extend_mark(&self, begun: Millis) {
        if *self.belongings.is_listed.lock().await {
            self.write_mark(begun.plus(MARGIN)).await;
        }
    }

    async fn write_mark(&self, expires: Millis) {
        let cluster = &self.context.cluster;
        if !cluster.is_store_shared() {
            let mark = Record::until(cluster.me.generation.0.to_be_bytes().to_vec(), expires);
            // Without the mark, the next run reads the store.
            drop(self.records.put(mark_key(), mark, time::now()).await);
        }
    }

    /// Returns once all belongings in the store are listed.
    pub async fn complete_belongings(&self) -> Result<(), StoreError> {
        self.belongings.is_awaited.store(true, Ordering::Relaxed);
        self.list_belongings().await
    }

    async fn list_belongings(&self) -> Result<(), StoreError> {
        let Belongings { is_listed, is_awaited } = &self.belongings;
        let mut is_listed = is_listed.lock().await;
        if *is_listed {
            return Ok(());
        }
        let begun = time::now();
        let rest = |step: Instant, goes_on: bool| async move {
            if goes_on && !is_awaited.load(Ordering::Relaxed) {
                self.context.cluster.rows.pace.rest(step).await;
            }
            Instant::now()
        };
        let mut step = Instant::now();
        for prefix in belongings::prefixes() {
            let mut after = None;
            while let Some(page) = self.records.next_page(&prefix, &mut after, MAX_PAGE_RECORDS).await? {
                let entries = page.iter().filter_map(|(key, record)| Entry::of(key, record)).collect();
                belongings::renew(&*self.records, entries).await?;
                step = rest(step, page.len() == MAX_PAGE_RECORDS).await;
            }
        }
        let mut from = None;
        loop {
            let (attachments, next) = self.attachments(from, None).await?;
            self.list_attachments(&attachments).await?;
            let Some(next) = next else { break };
            (from, step) = (Some(next), rest(step, true).await);
        }
        *is_listed = true;
        self.write_mark(begun.plus(MARGIN)).await;
        Ok(())
    }

    /// Lists all belongings now, so that no erasure has to wait for that. It never returns.
    pub async fn keep_belongings_listed(&self) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.list_belongings().await {
            self.context.loop_failed(BELONGINGS, "belongings", &error);
            backoff.wait().await;
        }
        std::future::pending().await
    }
}

fn mark_key() -> Bytes {
    format!("{}belongings", RecordKind::Lease.prefix()).into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::context::tests::context;
    use waystation_cluster::purges::Subject;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Records};

    #[tokio::test]
    async fn the_store_is_read_again_only_if_another_run_has_had_it_or_the_mark_has_expired() {
        for (is_last_run, has_expired) in [(true, false), (false, false), (true, true)] {
            let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
            let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
            let [first, second] =
                [(); 2].map(|()| LocalStore::new(Arc::new(context(records.clone())), blobs.clone(), records.clone()));
            first.complete_belongings().await.unwrap();
            if has_expired {
                first.extend_mark(Millis(0)).await;
            }
            // This is how releases before 0.5.0 recorded an erasure: without its entry.
            let erasure = Subject::Devices(&hex::encode([1; 32])).key();
            records.put(erasure, Record::lasting("x"), time::now()).await.unwrap();

            let run = first.context.cluster.me.generation;
            second.resume_belongings(if is_last_run { run } else { Generation(run.0 + 1) }).await.unwrap();
            second.complete_belongings().await.unwrap();
            let entries = belongings::list(&*records, OwnerHash::of(&[1; 32]), b"").await.unwrap();
            assert_eq!(entries.is_empty(), is_last_run && !has_expired, "{is_last_run} {has_expired}");
        }
    }
}
