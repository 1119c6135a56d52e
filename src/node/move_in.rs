//! Moves the blobs and records in the data directory into the database, before the node serves clients.
//!
//! Nothing is deleted on disk before the database has it, and each step may be repeated. So the move needs no journal:
//! after an error or a restart it begins again with what is left. Records are merged first and deleted last, so that
//! neither store ever has a blob without the binding that keeps strangers from reading it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::load::gauge;
use super::stores::Stores;
use waystation_admin::proto::MoveIn as Progress;
use waystation_cluster::Cluster;
use waystation_domain::clock::Millis;
use waystation_mailbox::MailboxService;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::Metrics;
use waystation_p2p::is_table_record;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::{
    MAX_MESSAGES, Mailboxes, Moment, PostgresStore, Record, Records, RocksStore, StoreError, Write,
};

/// Records that are merged at a time.
const PAGE: usize = 256;

/// Entries that one sweep of the former store deletes.
const SWEEP: usize = 4096;

/// Retry delays, from first to longest, after a store has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// Interval of log lines about the progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The move of one data directory.
pub struct MoveIn {
    former: Arc<RocksStore>,
    database: Arc<PostgresStore>,
    cluster: Cluster,
    mailbox: MailboxService,
    metrics: Arc<Metrics>,
    /// `None` once the move is over.
    progress: watch::Sender<Option<Progress>>,
    log: Mutex<LogLimiter>,
}

impl MoveIn {
    /// Returns the move; `None` without a database, or if the data directory has nothing for it.
    pub async fn prepare(
        stores: &Stores,
        cluster: &Cluster,
        mailbox: &MailboxService,
        metrics: &Arc<Metrics>,
    ) -> Result<Option<Arc<Self>>, StoreError> {
        let (Some(former), Some(database)) = (stores.disk.clone(), stores.database.clone()) else { return Ok(None) };
        let blobs_left = former.usage().await?.blobs;
        let at = mailbox.moment();
        let cluster = cluster.clone();
        let mailbox = mailbox.clone();
        let metrics = metrics.clone();
        let progress = watch::Sender::new(Some(Progress::default()));
        let log = LogLimiter::new(REPORT_INTERVAL).into();
        let this = Self { former, database, cluster, mailbox, metrics, progress, log };
        let is_empty = blobs_left == 0
            && this.next_records(&mut None).await?.is_empty()
            && this.former.tombstones(None, 1, at).await?.is_empty()
            && this.former.forwarding_entries(None, None, 1, at).await?.is_empty();
        if is_empty {
            return Ok(None);
        }
        this.report(|progress| progress.blobs_left = blobs_left);
        Ok(Some(Arc::new(this)))
    }

    /// The progress; `None` once the move is over.
    pub fn progress(&self) -> Option<Progress> {
        self.progress.borrow().clone()
    }

    /// Waits until the move is over, and reports the number of blobs that are left meanwhile.
    pub async fn ended(&self, mut report: impl FnMut(u64)) {
        let is_over = |now: &Option<Progress>| now.as_ref().inspect(|now| report(now.blobs_left)).is_none();
        // `self` holds the sender, so this cannot fail.
        let _ = self.progress.subscribe().wait_for(is_over).await;
    }

    /// Moves everything. Tries again for as long as a store fails.
    pub async fn run(&self) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.move_all().await {
            tracing::error!(%error, "could not move the data directory into PostgreSQL: trying again");
            self.report(|progress| progress.error = error.to_string());
            backoff.wait().await;
        }
        let Progress { records, blobs, blobs_left, .. } = self.progress.send_replace(None).unwrap_or_default();
        tracing::info!(records, blobs, "moved the data directory into PostgreSQL");
        if blobs_left > 0 {
            tracing::warn!(blobs = blobs_left, "damaged blobs cannot be moved: they stay in RELAY_DATA_DIR");
        }
        if let Ok((usage, limit)) = self.mailbox.usage().await
            && usage.bytes >= limit
        {
            tracing::warn!(
                bytes = usage.bytes,
                limit,
                "new blobs are refused: RELAY_MAX_STORAGE_BYTES now counts for all nodes of the database together"
            );
        }
    }

    async fn move_all(&self) -> Result<(), StoreError> {
        self.merge_records().await?;
        self.copy_entries().await?;
        let moved = |blobs| {
            self.report(|progress| {
                (progress.blobs, progress.blobs_left) =
                    (progress.blobs + blobs, progress.blobs_left.saturating_sub(blobs));
            });
        };
        self.mailbox.move_blobs_in(&*self.former, moved).await?;
        self.clear_former().await?;
        let blobs_left = self.former.usage().await?.blobs;
        self.report(|progress| progress.blobs_left = blobs_left);
        Ok(())
    }

    async fn merge_records(&self) -> Result<(), StoreError> {
        let mut after = None;
        let mut merged = 0;
        loop {
            let page = self.next_records(&mut after).await?;
            if page.is_empty() {
                return Ok(());
            }
            merged += page.len() as u64;
            try_join_all(page.into_iter().map(|(key, record)| self.merge_record(key, record))).await?;
            self.report(|progress| progress.records = progress.records.max(merged));
        }
    }

    /// Of two records of a kind without a rule of its own, the one stays that lasts longer.
    async fn merge_record(&self, key: Bytes, record: Record) -> Result<(), StoreError> {
        if self.cluster.move_in(&key, &record).await? || self.mailbox.move_record_in(&key, &record).await? {
            return Ok(());
        }
        let end = |record: &Record| record.expires.unwrap_or(Millis(u64::MAX));
        let known = Records::get(&*self.database, &key, time::now()).await?;
        if known.as_ref().is_some_and(|known| end(known) >= end(&record)) {
            return Ok(());
        }
        // If this is refused, a node in service has just written a newer one.
        let write = Write::PutIf { key, expected: known.map(|known| known.value), record };
        self.database.apply(vec![write], time::now()).await.map(drop)
    }

    /// Copies tombstones and forwarding entries.
    async fn copy_entries(&self) -> Result<(), StoreError> {
        let mut after = None;
        loop {
            let tombstones = self.former.tombstones(after, MAX_MESSAGES, self.mailbox.moment()).await?;
            let Some(last) = tombstones.last() else { break };
            after = Some(*last);
            self.database.import_tombstones(tombstones, self.mailbox.moment()).await?;
        }
        let mut after = None;
        loop {
            let entries = self.former.forwarding_entries(None, after, MAX_MESSAGES, self.mailbox.moment()).await?;
            let Some((mailbox, last)) = entries.last() else { return Ok(()) };
            after = Some((*mailbox, last.id.message()));
            self.database.import_forwarding_entries(entries, self.mailbox.moment()).await?;
        }
    }

    /// Deletes what was copied, and expired blobs. Stale content would come back if the node ever moved out.
    async fn clear_former(&self) -> Result<(), StoreError> {
        // By the end of time, all tombstones and forwarding entries have expired.
        let at = Moment { now: Millis(u64::MAX - 1), ..self.mailbox.moment() };
        loop {
            let swept = Mailboxes::sweep(&*self.former, at, SWEEP).await?;
            if swept.blobs + swept.tombstones < SWEEP {
                break;
            }
        }
        let mut after = None;
        loop {
            let deletes: Vec<_> =
                self.next_records(&mut after).await?.into_iter().map(|(key, _)| Write::Delete { key }).collect();
            if deletes.is_empty() {
                return Ok(());
            }
            self.former.apply(deletes, time::now()).await.map(drop)?;
        }
    }

    /// Returns the next records of the former store that belong in the database; none after the last.
    async fn next_records(&self, after: &mut Option<Bytes>) -> Result<Vec<(Bytes, Record)>, StoreError> {
        while let Some(mut page) = self.former.next_page(b"", after, PAGE).await? {
            page.retain(|(key, _)| !is_table_record(key));
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }

    fn report(&self, change: impl FnOnce(&mut Progress)) {
        let Some(mut progress) = self.progress() else { return };
        progress.error.clear();
        change(&mut progress);
        let Progress { records, blobs, blobs_left, .. } = progress;
        self.metrics.node.moving_in.set(gauge(blobs_left));
        if self.log.lock().pass("progress", Instant::now()).is_some() {
            tracing::info!(records, blobs, blobs_left, "moving the data directory into PostgreSQL");
        }
        self.progress.send_replace(Some(progress));
    }
}
