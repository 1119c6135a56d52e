//! Counters that all connections of a benchmark share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::error::BenchError;
use super::histogram::Histogram;
use super::load::WARM_UP;
use super::process::usage_of_all;
use super::report::ProcessCost;

/// Limit of distinct error codes; further ones are counted as [`OTHER_ERRORS`].
const MAX_ERROR_CODES: usize = 64;

/// The code that stands for all error codes beyond the limit.
pub const OTHER_ERRORS: &str = "OTHER";

/// Events of which only the number is reported.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// The relay acknowledged an agent's request.
    AgentAck,
    /// The relay acknowledged a vault's response.
    VaultAck,
    /// A lost connection was opened again.
    Reconnect,
    /// The relay refused a blob.
    BlobRefused,
    /// A recipient received a blob.
    BlobDelivered,
    /// An idle connection was lost.
    Lost,
    /// The relay answered a heartbeat.
    HeartbeatAnswered,
}

/// The counters of a run. They count only between [`Counters::start`] and [`Counters::stop`], which excludes the
/// warm-up and the end of a run.
#[derive(Debug, Default)]
pub struct Counters {
    measuring: AtomicBool,
    round_trips: Histogram,
    events: [AtomicU64; Event::HeartbeatAnswered as usize + 1],
    errors: Mutex<BTreeMap<String, u64>>,
}

impl Counters {
    /// Starts counting.
    pub fn start(&self) {
        self.measuring.store(true, Ordering::Relaxed);
    }

    /// Stops counting.
    pub fn stop(&self) {
        self.measuring.store(false, Ordering::Relaxed);
    }

    /// Counts for `duration`, after [`WARM_UP`]. Returns how many seconds that took, and the costs of these processes.
    ///
    /// # Errors
    /// If a process cannot be read.
    pub async fn measure(&self, duration: Duration, pids: &[u32]) -> Result<(f64, Vec<ProcessCost>), BenchError> {
        sleep(WARM_UP).await;
        let before = usage_of_all(pids)?;
        let began = Instant::now();
        self.start();
        sleep(duration).await;
        self.stop();
        let seconds = began.elapsed().as_secs_f64();
        Ok((seconds, ProcessCost::since(before, pids)?))
    }

    fn measuring(&self) -> bool {
        self.measuring.load(Ordering::Relaxed)
    }

    /// Counts an event.
    pub fn count(&self, event: Event) {
        if self.measuring() {
            self.events[event as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records a request that was answered after this time.
    pub fn round_trip(&self, took: Duration) {
        if self.measuring() {
            self.round_trips.record(took);
        }
    }

    /// Counts `count` errors of one code.
    pub fn errors(&self, code: &str, count: u64) {
        if count == 0 || !self.measuring() {
            return;
        }
        let mut errors = self.errors.lock();
        if let Some(counted) = errors.get_mut(code) {
            *counted += count;
        } else {
            let code = if errors.len() < MAX_ERROR_CODES { code } else { OTHER_ERRORS };
            *errors.entry(code.into()).or_insert(0) += count;
        }
    }

    /// The latencies of all round trips.
    #[must_use]
    pub fn round_trips(&self) -> &Histogram {
        &self.round_trips
    }

    /// The number of these events.
    #[must_use]
    pub fn count_of(&self, event: Event) -> u64 {
        self.events[event as usize].load(Ordering::Relaxed)
    }

    /// Number of errors by code.
    #[must_use]
    pub fn error_counts(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_count_only_while_the_run_is_measured() {
        let counters = Counters::default();
        let happen = || {
            counters.round_trip(Duration::from_millis(1));
            counters.count(Event::AgentAck);
            counters.count(Event::VaultAck);
            counters.count(Event::Reconnect);
            counters.errors("RELAY_RATE_LIMITED", 2);
        };
        happen();
        counters.start();
        happen();
        counters.stop();
        happen();
        let acks = [Event::AgentAck, Event::VaultAck].map(|event| counters.count_of(event));
        assert_eq!((counters.round_trips().count(), acks), (1, [1, 1]));
        let reconnects = counters.count_of(Event::Reconnect);
        assert_eq!((reconnects, counters.error_counts()), (1, [("RELAY_RATE_LIMITED".into(), 2)].into()));
    }

    #[test]
    fn the_number_of_error_codes_is_limited() {
        let counters = Counters::default();
        counters.start();
        (0..1000).for_each(|n| counters.errors(&n.to_string(), 1));
        let errors = counters.error_counts();
        assert_eq!(errors.len(), MAX_ERROR_CODES + 1);
        assert_eq!(errors[OTHER_ERRORS], 1000 - MAX_ERROR_CODES as u64);
    }
}
