//! Deletes expired records, saves the data of write-ahead logs that another program has deleted, and frees the disk
//! space of deleted blobs.

use std::convert::Infallible;

use std::time::Duration;

use tokio::time::Instant;

use super::stores::Stores;
use waystation_observe::log_limiter;
use waystation_platform::steady_clock::SteadyClock;
use waystation_platform::time;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::{Records, StoreError};

/// Name of the task.
pub const TASK: &str = "record sweep";

const INTERVAL: Duration = Duration::from_secs(10);

/// No record is deleted before the clock had this long to be set: by one that is ahead, records would expire too early.
/// After five minutes at most, the mailbox service compares it with those of other nodes, and tells the store on disk,
/// which deletes no record while the clock is in doubt.
const FIRST_SWEEP: Duration = Duration::from_secs(360);

/// Number of records that are deleted between two pauses. The pauses leave the disk to other work.
const STEP: usize = 1_000;
const PAUSE: Duration = Duration::from_millis(50);

/// Runs until the node stops.
pub async fn run(stores: Stores, supervisor: Supervisor) -> Result<(), Infallible> {
    let (started, clock) = (Instant::now(), SteadyClock::default());
    while supervisor.sleep(INTERVAL).await {
        let shared = stores.database.as_ref().map(|_| &stores.records);
        for records in [&stores.own_records].into_iter().chain(shared).filter(|_| started.elapsed() >= FIRST_SWEEP) {
            if let Err(error) = sweep(&**records, &clock, &supervisor).await {
                if let Some(left_out) = log_limiter::once_a_minute(TASK) {
                    tracing::error!(%error, left_out, "could not delete expired records: the next sweep tries again");
                }
                supervisor.record_error(TASK, &error);
            }
        }
        if let Some(store) = &stores.disk {
            store.check_logs().await;
            // This may take long, and need not end before the node does.
            supervisor.token().run_until_cancelled(store.make_room()).await;
        }
    }
    Ok(())
}

/// Deletes all expired records, unless the node stops meanwhile.
async fn sweep(records: &dyn Records, clock: &SteadyClock, supervisor: &Supervisor) -> Result<(), StoreError> {
    while records.sweep(clock.read(time::now()), STEP).await? == STEP && supervisor.sleep(PAUSE).await {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use waystation_domain::clock::Millis;
    use waystation_store::{MemoryMailboxes, MemoryRecords, Record};

    #[tokio::test(start_paused = true)]
    async fn a_sweep_deletes_all_expired_records() {
        let records = MemoryRecords::new(1 << 24);
        for number in 0..5 * STEP / 2 {
            records.put(number.to_string().into(), Record::until("x", Millis(1)), Millis(0)).await.unwrap();
        }
        let begun = Instant::now();
        sweep(&records, &SteadyClock::default(), &Supervisor::new()).await.unwrap();
        assert_eq!(begun.elapsed(), 2 * PAUSE);
        assert_eq!(records.scan(b"", None, 1, Millis(0)).await.unwrap(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_jump_of_the_clock_a_record_is_deleted_in_its_own_time() {
        let (records, clock) = (MemoryRecords::new(1 << 20), SteadyClock::default());
        let (before, day) = (clock.read(Millis(1_000)), Duration::from_hours(24));
        records.put("key".into(), Record::until("x", before.plus(day)), before).await.unwrap();
        for (time, left) in [(day / 2, 1), (day, 0)] {
            tokio::time::advance(time).await;
            sweep(&records, &clock, &Supervisor::new()).await.unwrap();
            assert_eq!(records.scan(b"", None, 1, before).await.unwrap().len(), left);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_record_is_deleted_before_the_clock_has_had_time_to_be_set() {
        let (records, mailboxes) = (Arc::new(MemoryRecords::new(1 << 20)), Arc::new(MemoryMailboxes::new()));
        records.put("key".into(), Record::until("x", Millis(1)), Millis(0)).await.unwrap();
        let stores = Stores {
            records: records.clone(),
            mailboxes,
            own_records: records.clone(),
            disk: None,
            folder: None,
            database: None,
            replaced: Vec::new(),
        };
        tokio::spawn(run(stores, Supervisor::new()));
        let moment = Duration::from_millis(1);
        for (time, left) in [(FIRST_SWEEP - moment, 1), (2 * moment, 0)] {
            tokio::time::sleep(time).await;
            assert_eq!(records.scan(b"", None, 1, Millis(0)).await.unwrap().len(), left);
        }
    }
}
