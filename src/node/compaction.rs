//! Removes deleted and expired contents from the node's files: every day, and when an operator asks.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use tokio::time::Instant;

use super::stores::Stores;
use waystation_domain::clock::Millis;
use waystation_mailbox::MailboxService;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_platform::time;
use waystation_runtime::rounds::Rounds;
use waystation_store::{Record, RecordKind, StoreError};

/// How often the task checks whether a compaction is due. One long sleep would miss a jump of the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The backoff after a failed compaction.
const RETRY_DELAY: Duration = Duration::from_secs(1800);

/// The task that sweeps the store and compacts its files.
pub struct Compaction {
    pub stores: Stores,
    pub mailbox: MailboxService,
    pub rounds: Arc<Rounds>,
    pub interval: Option<Duration>,
    pub metrics: Arc<Metrics>,
}

impl Compaction {
    /// Runs forever.
    pub async fn run(self) {
        let mut retry = Instant::now();
        loop {
            let is_requested = self.rounds.next(self.interval.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)).await;
            if is_requested || (Instant::now() >= retry && self.is_due().await) {
                self.rounds.run(self.compact()).await;
                let error = self.rounds.last().and_then(|round| round.error);
                retry = Instant::now() + if error.is_some() { RETRY_DELAY } else { Duration::ZERO };
                self.metrics.problems.set(Kind::CompactionFailed, "", error);
            }
        }
    }

    /// Whether the interval has passed since the last compaction. The time of that compaction is stored, so that
    /// restarts do not postpone the next.
    async fn is_due(&self) -> bool {
        let Some((disk, interval)) = self.stores.disk.as_ref().zip(self.interval) else { return false };
        let now = time::now();
        let Ok(record) = self.stores.own_records.get(&key(), now).await else { return false };
        let created = || Some(Millis(0).plus(disk.created()?.duration_since(UNIX_EPOCH).ok()?));
        let last = record.and_then(|mut record| record.value.try_get_u64().ok().map(Millis)).or_else(created);
        last.is_none_or(|last| now.since(last).max(last.since(now)) >= interval)
    }

    async fn compact(&self) -> Result<(), StoreError> {
        let begun = time::now();
        self.mailbox.sweep().await;
        let Some(disk) = &self.stores.disk else { return Ok(()) };
        disk.compact().await?;
        self.stores.own_records.put(key(), Record::lasting(begun.0.to_be_bytes().to_vec()), time::now()).await
    }
}

fn key() -> Bytes {
    format!("{}compaction", RecordKind::Lease.prefix()).into()
}
