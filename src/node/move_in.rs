//! Moves the blobs and records in the data directory into the database, before the node serves clients.
//!
//! Nothing is deleted on disk before the database has it, and each step may be repeated. So the move needs no journal:
//! after an error or a restart it begins again with what is left. Records are [merged](super::merge) first and deleted
//! last, so that neither store ever has a blob without the binding that keeps strangers from reading it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::load::gauge;
use super::merge::{Merge, PAGE, Step};
use super::stores::Stores;
use waystation_admin::proto::MoveIn as Progress;
use waystation_cluster::Cluster;
use waystation_domain::clock::Millis;
use waystation_mailbox::{MailboxService, Originals};
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::Metrics;
use waystation_p2p::is_table_record;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::{Mailboxes, Moment, Record, Records, RocksStore, StoreError, Write};

/// Entries that one sweep of the former store deletes.
const SWEEP: usize = 4096;

/// Retry delays, from first to longest, after a store has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// Interval of log lines about the progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The move of one data directory.
pub struct MoveIn {
    former: Arc<RocksStore>,
    merge: Merge,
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
        let Some(former) = stores.disk.clone().filter(|_| stores.database.is_some()) else { return Ok(None) };
        let blobs_left = former.usage().await?.blobs;
        let at = mailbox.moment();
        let merge = Merge { records: stores.records.clone(), cluster: cluster.clone(), mailbox: mailbox.clone() };
        let metrics = metrics.clone();
        let progress = watch::Sender::new(Some(Progress::default()));
        let log = LogLimiter::new(REPORT_INTERVAL).into();
        let this = Self { former, merge, metrics, progress, log };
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
        if let Ok((usage, limit)) = self.merge.mailbox.usage().await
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
        // After an error, the records are merged again from the first.
        let records = AtomicU64::new(0);
        let count = |step: Step| {
            self.report(|progress| match step {
                Step::Records(more) => {
                    progress.records = progress.records.max(records.fetch_add(more, Ordering::Relaxed) + more);
                }
                Step::Blobs(more) => {
                    progress.blobs += more;
                    progress.blobs_left = progress.blobs_left.saturating_sub(more);
                }
            });
        };
        self.merge.store(&*self.former, |key| !is_table_record(key), Originals::Deleted, &count).await?;
        self.clear_former().await?;
        let blobs_left = self.former.usage().await?.blobs;
        self.report(|progress| progress.blobs_left = blobs_left);
        Ok(())
    }

    /// Deletes what was copied, and expired blobs. Stale content would come back if the node ever moved out.
    async fn clear_former(&self) -> Result<(), StoreError> {
        // By the end of time, all tombstones and forwarding entries have expired.
        let at = Moment { now: Millis(u64::MAX - 1), ..self.merge.mailbox.moment() };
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
