//! Saves CPU time on a quiet node by keeping all of Tokio's workers but one on standby.
//!
//! Tokio wakes a parked worker whenever two tasks are ready, a task wakes itself, or another thread wakes a task. On a
//! quiet node the first worker is done before the second one runs, and these useless wake-ups cost a quarter of all CPU
//! time. But Tokio never wakes a worker that is blocked inside a task. *Standby* therefore means that each spare worker
//! blocks in such a task, until the remaining worker is busy or stuck.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::task::{block_in_place, yield_now};
use tokio::time::{Instant, sleep};

/// How often the load of a single worker is checked. The others join within twice this time if it is busy or stuck.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The share of that time above which a single worker counts as busy.
const BUSY_LOAD: f64 = 0.75;

/// How long the load of all workers together must stay below [`QUIET_LOAD`] before the spare ones return to standby.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// A load that a single worker handles easily. Load is measured as the mean number of busy workers.
const QUIET_LOAD: f64 = 0.5;

/// Manages the spare workers of a multi-threaded runtime. Drop it before the runtime shuts down, which releases them.
#[must_use]
pub struct Standby {
    _stop: mpsc::Sender<()>,
}

impl Standby {
    /// Begins to put the spare workers of this runtime on standby.
    pub fn start(runtime: &Handle) -> Self {
        let (stop, stopped) = mpsc::channel();
        runtime.spawn(follow_load(runtime.metrics(), stopped));
        Self { _stop: stop }
    }
}

/// Alternates between standby and using all workers, until `stopped` closes. During standby this task blocks one spare
/// worker itself, from which it watches the load.
async fn follow_load(metrics: RuntimeMetrics, stopped: mpsc::Receiver<()>) {
    let Some(further_spares) = metrics.num_workers().checked_sub(2) else { return };
    loop {
        let holds: Vec<_> = (0..further_spares).map(|_| hold_worker()).collect();
        isolate_worker().await;
        let mut load = Load::read(&metrics);
        loop {
            if stopped.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            let before = std::mem::replace(&mut load, Load::read(&metrics));
            if load.since(&before) > BUSY_LOAD || load.is_stuck_since(&before) {
                break;
            }
        }
        drop(holds);
        tracing::debug!("all worker threads are in use");
        loop {
            let before = Load::read(&metrics);
            sleep(QUIET_TIME).await;
            if Load::read(&metrics).since(&before) < QUIET_LOAD {
                break;
            }
        }
        tracing::debug!("one worker thread is enough");
    }
}

/// Blocks a worker until the returned sender is dropped.
fn hold_worker() -> mpsc::Sender<()> {
    let (hold, released) = mpsc::channel();
    tokio::spawn(async move {
        isolate_worker().await;
        // This blocks until the sender is dropped, which is reported as an error.
        let _ = released.recv();
    });
    hold
}

/// Moves all other tasks off the current worker, so that the caller can block the worker without delaying them.
async fn isolate_worker() {
    loop {
        // Other workers cannot steal the task in this worker's LIFO slot, or tasks that have yielded. `block_in_place`
        // moves both to the stealable queue. It also offers the worker to a new thread, which rarely takes it in time;
        // if it does, try again.
        block_in_place(|| {});
        if is_on_worker() {
            break;
        }
        sleep(Duration::from_millis(1)).await;
    }
    // With two tasks ready, Tokio wakes a parked worker, which steals the queue and takes over polling for I/O.
    drop([(); 2].map(|()| tokio::spawn(async {})));
}

/// Whether this thread runs a Tokio worker. Only a worker defers the wake-up from `yield_now`, so this tests for that.
fn is_on_worker() -> bool {
    let probe = Arc::new(Probe::default());
    let _ = pin!(yield_now()).poll(&mut Context::from_waker(&Waker::from(probe.clone())));
    !probe.is_woken.load(Ordering::Relaxed)
}

/// A waker that records whether it was woken.
#[derive(Default)]
struct Probe {
    is_woken: AtomicBool,
}

impl Wake for Probe {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
    }
}

/// The counters of all workers at one moment. A worker updates its own when it parks, and every few dozen tasks.
struct Load {
    at: Instant,
    busy: Duration,
    parks: u64,
    is_any_parked: bool,
}

impl Load {
    fn read(metrics: &RuntimeMetrics) -> Self {
        let workers = || 0..metrics.num_workers();
        Self {
            at: Instant::now(),
            busy: workers().map(|worker| metrics.worker_total_busy_duration(worker)).sum(),
            parks: workers().map(|worker| metrics.worker_park_count(worker)).sum(),
            is_any_parked: workers().any(|worker| metrics.worker_park_unpark_count(worker) % 2 == 1),
        }
    }

    /// The mean number of busy workers since the reading `before`.
    fn since(&self, before: &Self) -> f64 {
        self.busy.saturating_sub(before.busy).div_duration_f64(self.at - before.at)
    }

    /// Whether no worker has parked since the reading `before`. This catches a worker inside a long task, which does
    /// not update its busy time.
    fn is_stuck_since(&self, before: &Self) -> bool {
        !before.is_any_parked && !self.is_any_parked && self.parks == before.parks
    }
}

#[cfg(test)]
mod tests;
