//! Provides timeouts that measure inactivity instead of total time, so that a slow transfer between clusters goes on
//! while a stalled one fails.
//!
//! A connection makes *progress* whenever a few kilobytes have arrived, or the other side has confirmed data. Pings
//! alone are too small to count.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use waystation_cluster::links::AskError;

/// The number of received bytes that counts as progress. The pings of an idle connection take minutes to add up to it.
const STEP_BYTES: usize = 4 << 10;

/// While other data keeps arriving, a request waits up to this many times its timeout for the answer to begin.
pub const TIMEOUTS_PER_ANSWER: u32 = 16;

/// Longest time for the transfer of one message, which is enough for the largest blob at 40 kbit/s.
pub const TRANSFER_LIMIT: Duration = Duration::from_secs(3600);

/// The progress of one connection; clones share it.
#[derive(Debug, Clone)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// When the last byte arrived.
    heard: Instant,
    /// When the last progress was made.
    advanced: Instant,
    /// Bytes that have arrived since then.
    bytes: usize,
}

/// Why [`Progress::watch`] has stopped waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GaveUp {
    /// The connection has made no progress.
    Stalled,
    /// The overall limit has passed, although the connection kept carrying other data.
    Unanswered,
}

impl From<GaveUp> for AskError {
    fn from(_: GaveUp) -> Self {
        Self::TimedOut
    }
}

impl Default for Progress {
    fn default() -> Self {
        let now = Instant::now();
        Self(Arc::new(Mutex::new(State { heard: now, advanced: now, bytes: 0 })))
    }
}

impl Progress {
    /// Records that bytes have arrived.
    pub fn received(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.heard = Instant::now();
        state.bytes += bytes;
        if state.bytes >= STEP_BYTES {
            (state.advanced, state.bytes) = (state.heard, 0);
        }
    }

    /// Records progress that the byte count would miss, such as a short confirmation of data that this side has sent.
    pub fn advance(&self) {
        self.0.lock().advanced = Instant::now();
    }

    /// The time since the last progress.
    pub fn idle_for(&self) -> Duration {
        self.0.lock().advanced.elapsed()
    }

    /// Whether `self` and `other` observe the same connection.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns once not a single byte has arrived for `timeout`.
    pub async fn silent(&self, timeout: Duration) {
        self.unchanged(timeout, |state| state.heard).await;
    }

    /// Awaits `work`. Gives up when the connection has made no progress for `timeout`, or after `limit` in total.
    pub async fn watch<F: Future>(&self, timeout: Duration, limit: Duration, work: F) -> Result<F::Output, GaveUp> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.unchanged(timeout, |state| state.advanced) => Err(GaveUp::Stalled),
            () = sleep(limit) => Err(GaveUp::Unanswered),
        }
    }

    /// Returns once the timestamp that `time_of` selects has not moved for `timeout`.
    async fn unchanged(&self, timeout: Duration, time_of: fn(&State) -> Instant) {
        let mut since = Instant::now();
        loop {
            sleep_until(since + timeout).await;
            let last = time_of(&self.0.lock());
            if last <= since {
                return;
            }
            since = last;
        }
    }
}
