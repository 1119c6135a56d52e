//! Tests of group commit on a simulated disk: how changes share writes, wait for each other, and fail together.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc as std_mpsc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;

use super::queue::QUEUE_BYTES;
use super::*;
use crate::stage::{Changes, Family, Lookup, Value};

const ONE: Size = Size { writes: 1, bytes: 2 };

/// A database in memory that can be told to fail, and counts its writes.
#[derive(Default)]
struct Disk {
    stored: Mutex<std::collections::HashMap<Bytes, Bytes>>,
    broken: AtomicBool,
    waits: AtomicBool,
    writes: AtomicUsize,
    /// Blocks the next write until the other end is dropped.
    gate: Mutex<Option<std_mpsc::Receiver<()>>>,
}

impl Lookup for Disk {
    fn get(&self, _: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.stored.lock().get(key).cloned())
    }
}

impl Engine for Disk {
    fn ready(&self) -> Result<(), StoreError> {
        match self.waits.load(Ordering::Relaxed) {
            true => Err(StoreError::Failing { detail: "no space left on device".to_owned() }),
            false => Ok(()),
        }
    }

    fn write(&self, changes: &Changes) -> Result<(), StoreError> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        if let Some(gate) = self.gate.lock().take() {
            gate.recv().unwrap_err();
        }
        if self.broken.load(Ordering::Relaxed) {
            return Err(StoreError::Write { detail: "no space left on device".to_owned() });
        }
        for (_, key, value) in changes.iter() {
            let value = value.map(Value::to_bytes).unwrap_or_default();
            self.stored.lock().insert(Bytes::copy_from_slice(key), value);
        }
        Ok(())
    }
}

/// Puts "k" unless it exists; returns whether it did.
fn put_new(stage: &mut Stage<'_>) -> Result<Outcome<bool>, StoreError> {
    if stage.get(Family::Records, b"k")?.is_some() {
        return Ok(Outcome::Rollback(false));
    }
    stage.put(Family::Records, b"k", b"v");
    Ok(Outcome::Commit(true))
}

/// Blocks the committing thread in the middle of a group until the returned sender is dropped.
async fn stall(committer: &Arc<Committer>) -> std_mpsc::Sender<()> {
    let (release, held) = std_mpsc::channel::<()>();
    let (holds, is_held) = oneshot::channel();
    let committer = committer.clone();
    tokio::spawn(async move {
        let wait = move |_: &mut Stage<'_>| {
            holds.send(()).unwrap();
            held.recv().unwrap_err();
            Ok(Outcome::Rollback(()))
        };
        committer.commit(ONE, wait).await
    });
    is_held.await.unwrap();
    release
}

#[tokio::test]
async fn waiting_changes_share_one_write_and_see_each_other() {
    let disk = Arc::new(Disk::default());
    let metrics = StoreMetrics::default();
    let committer = Arc::new(Committer::start(disk.clone(), metrics.clone()).unwrap());
    let release = stall(&committer).await;
    let callers = join_all((0..100).map(|_| committer.commit(ONE, put_new)));
    let (answers, ()) = tokio::join!(callers, async { drop(release) });
    assert_eq!(answers.into_iter().filter(|answer| *answer == Ok(true)).count(), 1);
    assert_eq!((disk.writes.load(Ordering::Relaxed), metrics.changes.get()), (1, 1));
}

#[tokio::test]
async fn a_failed_write_fails_every_change_in_the_group() {
    let disk = Arc::new(Disk::default());
    let committer = Arc::new(Committer::start(disk.clone(), StoreMetrics::default()).unwrap());
    disk.broken.store(true, Ordering::Relaxed);
    let release = stall(&committer).await;
    let callers = join_all((0..10).map(|_| committer.commit(ONE, put_new)));
    let (answers, ()) = tokio::join!(callers, async { drop(release) });
    assert!(answers.iter().all(|answer| matches!(answer, Err(StoreError::Write { .. }))), "{answers:?}");
    disk.broken.store(false, Ordering::Relaxed);
    assert_eq!(committer.commit(ONE, put_new).await, Ok(true), "the failed change left something behind");
}

#[tokio::test]
async fn changes_are_refused_without_staging_while_the_engine_is_not_ready() {
    let disk = Arc::new(Disk::default());
    let committer = Committer::start(disk.clone(), StoreMetrics::default()).unwrap();
    disk.waits.store(true, Ordering::Relaxed);
    let unseen = |_: &mut Stage<'_>| -> Result<Outcome<()>, StoreError> { panic!("seen") };
    assert!(matches!(committer.commit(ONE, unseen).await, Err(StoreError::Failing { .. })));
    disk.waits.store(false, Ordering::Relaxed);
    assert_eq!(committer.commit(ONE, put_new).await, Ok(true));
}

#[tokio::test]
async fn a_failed_change_is_rolled_back_alone() {
    let disk = Arc::new(Disk::default());
    let committer = Committer::start(disk.clone(), StoreMetrics::default()).unwrap();
    let failing = |stage: &mut Stage<'_>| -> Result<Outcome<()>, StoreError> {
        stage.put(Family::Records, b"k", b"half");
        Err(StoreError::Read { detail: "bad block".to_owned() })
    };
    let (failed, done) = tokio::join!(committer.commit(ONE, failing), committer.commit(ONE, put_new));
    assert!(matches!(failed, Err(StoreError::Read { .. })));
    assert_eq!(done, Ok(true));
    assert_eq!(disk.stored.lock().get(b"k".as_slice()), Some(&Bytes::from("v")));
}

#[tokio::test]
async fn dropping_the_committer_drains_the_queue() {
    let disk = Arc::new(Disk::default());
    let committer = Committer::start(disk.clone(), StoreMetrics::default()).unwrap();
    {
        let mut abandoned = Box::pin(committer.commit(ONE, put_new));
        assert!(futures::poll!(&mut abandoned).is_pending() || disk.writes.load(Ordering::Relaxed) == 1);
    }
    drop(committer);
    assert_eq!(disk.stored.lock().len(), 1);
}

#[tokio::test]
async fn callers_wait_while_the_queue_is_full() {
    let disk = Arc::new(Disk::default());
    let committer = Arc::new(Committer::start(disk.clone(), StoreMetrics::default()).unwrap());
    let release = stall(&committer).await;
    let quarter = Size { writes: 1, bytes: QUEUE_BYTES / 4 };
    let callers = join_all((0..20).map(|_| committer.commit(quarter, put_new)));
    let (answers, ()) = tokio::join!(callers, async { drop(release) });
    assert!(answers.iter().all(Result::is_ok));
}

/// Stages many changes while another is being written.
async fn staged_over(disk: &Arc<Disk>, meanwhile: impl FnOnce(&Disk)) -> Vec<Result<bool, StoreError>> {
    const OVER: usize = 50;
    let committer = Committer::start(disk.clone(), StoreMetrics::default()).unwrap();
    let staged = Arc::new(AtomicUsize::new(0));
    let (release, gate) = std_mpsc::channel();
    *disk.gate.lock() = Some(gate);
    let over = |_| {
        let staged = staged.clone();
        committer.commit(ONE, move |stage| {
            staged.fetch_add(1, Ordering::Relaxed);
            put_new(stage)
        })
    };
    let under = committer.commit(ONE, put_new);
    let events = async {
        while disk.writes.load(Ordering::Relaxed) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let all = join_all((0..OVER).map(over));
        let watch = async {
            while staged.load(Ordering::Relaxed) == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            meanwhile(disk);
            drop(release);
        };
        tokio::join!(all, watch).0
    };
    let (under, over) = tokio::join!(under, events);
    [vec![under], over].concat()
}

#[tokio::test]
async fn a_change_sees_the_group_that_is_being_written() {
    let disk = Arc::new(Disk::default());
    let answers = staged_over(&disk, |_| {}).await;
    assert_eq!(answers.first(), Some(&Ok(true)));
    assert!(answers.iter().skip(1).all(|answer| *answer == Ok(false)), "{answers:?}");
    assert_eq!(disk.writes.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn changes_staged_on_top_of_a_failed_group_fail_too() {
    let disk = Arc::new(Disk::default());
    let answers = staged_over(&disk, |disk| {
        disk.broken.store(true, Ordering::Relaxed);
        disk.waits.store(true, Ordering::Relaxed);
    })
    .await;
    let failed = answers.iter().filter(|answer| matches!(answer, Err(StoreError::Write { .. }))).count();
    let refused = answers.iter().filter(|answer| matches!(answer, Err(StoreError::Failing { .. }))).count();
    assert!(failed > 1, "nothing was staged over it: {answers:?}");
    assert_eq!(failed + refused, answers.len(), "{answers:?}");
}

#[tokio::test]
async fn the_result_of_a_failed_change_is_dropped_before_the_next_is_staged() {
    let disk = Arc::new(Disk::default());
    let committer = Committer::start(disk.clone(), StoreMetrics::default()).unwrap();
    let ((release, gate), result) = (std_mpsc::channel(), Arc::new(()));
    *disk.gate.lock() = Some(gate);
    disk.broken.store(true, Ordering::Relaxed);
    let alive = Arc::downgrade(&result);
    let failing = committer.commit(ONE, |stage| put_new(stage).map(|_| Outcome::Commit(result)));
    let next = async {
        while disk.writes.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        let next = committer.commit(ONE, move |_| Ok(Outcome::Rollback(alive.strong_count())));
        tokio::join!(biased; next, async { drop(release) }).0
    };
    let (failed, next) = tokio::join!(failing, next);
    assert!(failed.is_err() && next == Ok(0), "{next:?}");
}

#[tokio::test]
async fn nothing_is_written_after_a_change_has_panicked() {
    let disk = Arc::new(Disk::default());
    let committer = Committer::start(disk.clone(), StoreMetrics::default()).unwrap();
    let (release, gate) = std_mpsc::channel::<()>();
    *disk.gate.lock() = Some(gate);
    let under = committer.commit(ONE, put_new);
    let over = async {
        while disk.writes.load(Ordering::Relaxed) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (panics, has_panicked) = oneshot::channel();
        let before = committer.commit(ONE, |stage| {
            stage.put(Family::Records, b"before", b"v");
            Ok(Outcome::Commit(()))
        });
        let panicking = committer.commit(ONE, move |stage| -> Result<Outcome<()>, StoreError> {
            stage.put(Family::Records, b"half", b"v");
            panics.send(()).unwrap();
            panic!("as the test wants it");
        });
        // So many that the helper stages them while the first change is written.
        let after = join_all((0..50).map(|_| committer.commit(ONE, put_new)));
        let release = async {
            has_panicked.await.unwrap();
            drop(release);
        };
        let (before, panicking, after, ()) = tokio::join!(before, panicking, after, release);
        assert_eq!((before, panicking), (Err(StoreError::Stopped), Err(StoreError::Stopped)));
        assert!(after.iter().all(|answer| *answer == Err(StoreError::Stopped)), "{after:?}");
    };
    assert_eq!(tokio::join!(under, over).0, Ok(true));
    drop(committer);
    assert_eq!(disk.stored.lock().keys().collect::<Vec<_>>(), ["k"]);
}

/// A connection stores many blobs at a time from one task: more than fit into the queue, and more than tokio's budget
/// lets a task do in one poll.
#[tokio::test]
async fn changes_of_one_task_are_applied_in_order() {
    const BYTES: usize = QUEUE_BYTES / 100;
    let committer = Committer::start(Arc::<Disk>::default(), StoreMetrics::default()).unwrap();
    for size in [ONE, Size { writes: 1, bytes: BYTES }] {
        let made = Arc::new(Mutex::new(Vec::new()));
        let all: futures::stream::FuturesOrdered<_> = (0..500)
            .map(|number| {
                let made = made.clone();
                committer.commit(size, move |_| {
                    made.lock().push(number);
                    Ok(Outcome::Rollback(()))
                })
            })
            .collect();
        futures::StreamExt::collect::<Vec<_>>(all).await;
        assert_eq!(*made.lock(), (0..500).collect::<Vec<_>>(), "{size:?}");
    }
}

/// A caller that has no time for its own change, or none any more, must not delay the others.
#[tokio::test]
async fn a_change_that_waited_for_room_holds_nobody_up() {
    let committer = Arc::new(Committer::start(Arc::<Disk>::default(), StoreMetrics::default()).unwrap());
    let release = stall(&committer).await;
    let made = Arc::new(Mutex::new(Vec::new()));
    let all = Size { writes: 1, bytes: QUEUE_BYTES };
    let mut callers: Vec<_> = (0..4)
        .map(|number| {
            let made = made.clone();
            Box::pin(committer.commit(all, move |_| {
                made.lock().push(number);
                Ok(Outcome::Rollback(()))
            }))
        })
        .collect();
    for caller in &mut callers {
        assert!(futures::poll!(caller).is_pending());
    }
    drop(callers.remove(1));
    drop(release);
    callers.pop().unwrap().await.unwrap();
    assert_eq!(*made.lock(), [0, 2, 3]);
}

/// Returns a committer that counts as busy, and on which changes wait for `max_delay`.
async fn busy(disk: &Arc<Disk>, max_delay: Duration) -> Committer {
    let committer = Committer::start_with(disk.clone(), StoreMetrics::default(), Linger::new(max_delay)).unwrap();
    let changes = (0..=linger::BUSY_STREAK).map(|_| committer.commit(ONE, |_| Ok(Outcome::Rollback(()))));
    join_all(changes).await;
    committer
}

/// A delay that outlasts any test, so that lingering never ends by timeout.
const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn on_a_busy_store_a_change_that_may_wait_shares_the_write_of_the_next() {
    let disk = Arc::new(Disk::default());
    let committer = busy(&disk, HOUR).await;
    for round in 1..=100 {
        let put = |stage: &mut Stage<'_>| {
            stage.put(Family::Records, b"k", b"v");
            Ok(Outcome::Commit(()))
        };
        let next = async {
            std::thread::yield_now();
            committer.commit(ONE, put).await
        };
        assert_eq!(tokio::join!(biased; committer.commit_soon(ONE, put), next), (Ok(()), Ok(())));
        assert_eq!(disk.writes.load(Ordering::Relaxed), round);
    }
}

#[tokio::test]
async fn changes_that_may_wait_are_written_at_the_deadline_when_they_are_many_and_at_the_end() {
    let disk = Arc::new(Disk::default());
    assert_eq!(busy(&disk, Duration::from_millis(20)).await.commit_soon(ONE, put_new).await, Ok(true));

    let committer = busy(&disk, HOUR).await;
    let answers = join_all((0..queue::MAX_LINGERING).map(|_| committer.commit_soon(ONE, put_new))).await;
    assert!(answers.iter().all(|answer| *answer == Ok(false)));

    let last = committer.commit_soon(ONE, |stage| {
        stage.put(Family::Records, b"last", b"v");
        Ok(Outcome::Commit(()))
    });
    assert!(futures::FutureExt::now_or_never(last).is_none());
    drop(committer);
    assert!(disk.get(Family::Records, b"last").unwrap().is_some());
}

#[tokio::test]
async fn no_change_waits_on_a_quiet_store() {
    let committer = Committer::start_with(Arc::new(Disk::default()), StoreMetrics::default(), Linger::new(HOUR));
    assert_eq!(committer.unwrap().commit_soon(ONE, put_new).await, Ok(true));
}
