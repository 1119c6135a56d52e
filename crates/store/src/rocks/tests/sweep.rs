//! The cost of a step of a sweep does not depend on how much was deleted before.

use std::time::Duration;

use futures::future::join_all;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;

use super::{AT, mailbox, message, put};
use crate::{MAX_MESSAGES, Mailboxes, Moment, RocksStore, SWEEP_STEP, Sweep};

const MESSAGES: usize = 12 * MAX_MESSAGES;

#[test]
fn a_step_of_a_sweep_does_not_read_past_what_others_have_deleted() {
    let directory = TempDir::new().unwrap();
    // RocksDB counts by thread, and this one does all reads of sweeps.
    let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let store = RocksStore::open(directory.path()).unwrap();
        for first in (0..MESSAGES).step_by(MAX_MESSAGES) {
            let ids = first..first + MAX_MESSAGES;
            join_all(ids.clone().map(|id| put(&store, id, Vec::new()))).await;
            store.ack(mailbox(), ids.map(message).collect(), AT, Duration::from_millis(1)).await.unwrap();
        }
        let later = Moment { now: AT.now.plus(Duration::from_millis(1)), ..AT };
        let sweep = async |tombstones| {
            assert_eq!(store.sweep(later, tombstones).await, Ok(Sweep { blobs: 0, tombstones }));
        };
        sweep(MESSAGES - SWEEP_STEP).await;
        let reset = || {
            set_perf_stats(PerfStatsLevel::EnableCount);
            PerfContext::default().reset();
        };
        spawn_blocking(reset).await.unwrap();
        sweep(SWEEP_STEP).await;
        let skipped = spawn_blocking(|| PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount)).await;
        assert!(skipped.as_ref().is_ok_and(|skipped| *skipped < 10), "{skipped:?}");
    });
}
