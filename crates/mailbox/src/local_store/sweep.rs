//! Deletes expired blobs and tombstones. A *sweep* runs at the cleanup interval, and whenever their space is needed.
//!
//! A sweep works in steps and normally leaves half of the time to other work. If new blobs arrive faster than it
//! deletes old ones, it applies backpressure to them, so that expired blobs cannot pile up. So that it deletes no
//! blob early, it goes by the steady clock, and does not run while the node's clock disagrees with those of others.

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::Instant;

use super::LocalStore;
use waystation_domain::clock::{MAX_CLOCK_LEAD, Millis};
use waystation_platform::time;
use waystation_store::MAX_SWEEP_STEP;

/// Name of the background sweep among the node's tasks.
pub const SWEEP: &str = "mailbox sweep";

/// Maximum time before the first sweep. The clock of a machine that has just started may be far ahead until it is
/// synchronized, and a sweep would delete blobs that have not expired.
pub const FIRST_SWEEP: Duration = Duration::from_secs(300);

/// Minimum time between two sweeps, because each sweep asks all nodes for their clocks.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time that a new blob waits for a sweep.
const MAX_BLOB_WAIT: Duration = Duration::from_millis(500);

impl LocalStore {
    /// Runs sweeps until the node stops. `last_stored` is the timestamp of the newest blob from before this start, if
    /// it could be read.
    pub async fn keep_swept(&self, last_stored: Option<Millis>) {
        let config = &self.context.config;
        // An early sweep is safe if the clock is close to the last blob's timestamp, or if the store has never had a
        // blob.
        let is_clock_set =
            last_stored.is_some_and(|last| last == Millis(0) || time::now().since(last) <= MAX_CLOCK_LEAD);
        let (started, first) = (Instant::now(), config.cleanup_interval.min(FIRST_SWEEP));
        let mut due = started + first;
        loop {
            self.sweeps.next(due.saturating_duration_since(Instant::now())).await;
            if is_clock_set || started.elapsed() >= first.min(config.ttl) {
                self.sweeps.run(self.sweep().map(Ok::<(), Infallible>)).await;
                due = Instant::now() + config.cleanup_interval;
            } else {
                self.sweeps.run(async { Err("the clock may not be set yet") }).await;
            }
            tokio::time::sleep(MIN_INTERVAL).await;
        }
    }

    /// Requests a sweep because space is needed, and waits up to [`MAX_BLOB_WAIT`] for it.
    pub async fn make_room(&self) {
        self.sweeps.refresh(MIN_INTERVAL, MAX_BLOB_WAIT).await;
    }

    /// If blobs are arriving faster than the running sweep deletes them, returns a future that a new blob must await
    /// before it is stored.
    pub fn backpressure(&self) -> Option<impl Future<Output = ()>> {
        self.sweep_priority
            .try_read()
            .is_err()
            .then(|| tokio::time::timeout(MAX_BLOB_WAIT, self.sweep_priority.read()).map(drop))
    }

    /// Deletes all expired blobs and tombstones, step by step. Does nothing if this node's clock disagrees with the
    /// other nodes' clocks, or if another node is sweeping the same store.
    pub async fn sweep(&self) {
        if !self.check_clock().await {
            return;
        }
        let _lease = match self.sweep_lease.try_acquire().await {
            Ok(Some(lease)) => lease,
            Ok(None) => return,
            Err(error) => return self.context.loop_failed(SWEEP, "sweep", &error),
        };
        let metrics = &self.context.metrics.mailbox;
        let mut step = self.blobs.sweep_step();
        // To make sure that it ends, the sweep must delete five entries for every four blobs that are stored meanwhile.
        // `arrears` counts the deletions by which it is behind.
        let mut arrears = 0_usize;
        let mut priority = None;
        loop {
            let (begun, stored) = (Instant::now(), metrics.stored.get());
            match self.blobs.sweep(self.context.steady_moment(), step).await {
                Ok(swept) => {
                    metrics.expired.inc_by(swept.blobs as u64);
                    if swept.blobs + swept.tombstones < step {
                        break;
                    }
                }
                Err(error) => {
                    self.context.loop_failed(SWEEP, "sweep", &error);
                    break;
                }
            }
            let arrived = (metrics.stored.get() - stored) as usize;
            arrears = (arrears + arrived + arrived / 4).saturating_sub(step);
            if arrears > MAX_SWEEP_STEP && priority.is_none() {
                priority = self.sweep_priority.try_write().ok();
            } else if arrears <= MAX_SWEEP_STEP && priority.take().is_none() && arrived < step / 8 {
                // Half of the time is left to other work, unless blobs arrive nearly as fast as they are deleted.
                tokio::time::sleep(begun.elapsed()).await;
            }
            step = step.max(MAX_SWEEP_STEP.min(2 * step));
        }
        drop(priority);
        self.count().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::future::{poll_fn, try_join_all};

    use super::*;
    use crate::context::tests::context;
    use crate::parts::Parts;
    use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
    use waystation_store::{Mailboxes, Moment, NewBlob, Records, RocksStore};

    #[tokio::test]
    async fn new_blobs_wait_only_for_a_sweep_that_they_outrun_and_only_until_it_ends() {
        for (arrivals, must_wait) in [(0, false), (10_000, true)] {
            let directory = tempfile::TempDir::new().unwrap();
            let rocks = Arc::new(RocksStore::open(directory.path()).unwrap());
            let (blobs, records): (Arc<dyn Mailboxes>, Arc<dyn Records>) = (rocks.clone(), rocks);
            let Parts { context, store, .. } = Parts::new(context(records.clone()), &blobs, &records);
            let put_long_ago = |number: usize| {
                let (message, from) = (MessageKey::of("s", "m", &number.to_string()), SenderKey([1; 16]));
                let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
                let blob = NewBlob {
                    mailbox: MailboxKey::blobs("m"),
                    message,
                    rank: 0,
                    from,
                    header,
                    receipt,
                    body,
                    lifetime: None,
                };
                blobs.put(blob, Quota::UNLIMITED, Moment { now: Millis(1), horizon: Millis(0) })
            };
            assert!(try_join_all((0..1000).map(put_long_ago)).await.is_ok());

            // Blobs arrive whenever the sweep waits for the disk.
            let mut sweep = pin!(store.sweep());
            let mut has_waited = false;
            poll_fn(|task| {
                context.metrics.mailbox.stored.inc_by(arrivals);
                has_waited |= store.backpressure().is_some();
                sweep.poll_unpin(task)
            })
            .await;
            assert_eq!(has_waited, must_wait);
            assert!(store.backpressure().is_none());
            assert_eq!(blobs.usage().await.unwrap().blobs, 0);
        }
    }
}
