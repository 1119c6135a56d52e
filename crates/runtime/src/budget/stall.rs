//! Detects *stalled* transfers, which hold memory but make almost no progress. They are ended only while other
//! transfers wait for that memory. At all other times, the longer [timeouts](crate::pace) apply.

use std::time::Duration;

use tokio::time::Instant;

/// How long a transfer may make no progress. TCP retransmits a lost packet four or five times within this period.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The slowest transfer that never counts as stalled: 32 kbit/s, half of a throttled mobile plan.
const MIN_BYTES_PER_SECOND: u32 = 4000;

/// Tracks how far one transfer has fallen behind the minimum rate. It has stalled once it lags by `STALL_TIMEOUT`.
#[derive(Debug, Clone, Copy)]
pub struct Stall {
    /// The time up to which the transferred bytes cover the minimum rate. The lag is the time since then, so a fast
    /// transfer builds up no credit.
    since: Instant,
}

impl Stall {
    /// Begins to watch a transfer.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { since: now }
    }

    /// Records that `bytes` were transferred, which reduces the lag by the time they would take at the minimum rate.
    pub fn moved(&mut self, bytes: usize, now: Instant) {
        // Cap the lag at twice the timeout, so that a transfer that resumes can recover from a long standstill during
        // which memory was plentiful.
        let since = self.since.max(now.checked_sub(2 * STALL_TIMEOUT).unwrap_or(self.since));
        self.since = now.min(since + Duration::from_secs(bytes as u64) / MIN_BYTES_PER_SECOND);
    }

    /// Whether the transfer has stalled.
    #[must_use]
    pub fn has_stalled(&self, now: Instant) -> bool {
        now >= self.since + STALL_TIMEOUT
    }
}
