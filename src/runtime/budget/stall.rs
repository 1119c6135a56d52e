//! Finds transfers that hold memory and hardly move. They are ended only while others wait for that memory. At all other
//! times the more patient [timeouts](crate::runtime::pace) apply.

use std::time::{Duration, Instant};

/// How long a transfer may stand still. TCP resends a lost packet four or five times meanwhile.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The slowest transfer that never counts as stalled: 32 kbit/s, half of a throttled mobile plan.
const MIN_BYTES_PER_SECOND: u32 = 4000;

/// The progress of one transfer.
#[derive(Debug, Clone, Copy)]
pub struct Stall {
    since: Instant,
}

impl Stall {
    /// Begins to watch a transfer.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { since: now }
    }

    /// Records that bytes have moved.
    pub fn moved(&mut self, bytes: usize, now: Instant) {
        // A pause that nobody minded is forgiven, once the transfer goes on.
        let since = self.since.max(now.checked_sub(2 * STALL_TIMEOUT).unwrap_or(self.since));
        self.since = now.min(since + Duration::from_secs(bytes as u64) / MIN_BYTES_PER_SECOND);
    }

    /// Whether the transfer has stalled.
    #[must_use]
    pub fn has_stalled(&self, now: Instant) -> bool {
        now >= self.since + STALL_TIMEOUT
    }
}
