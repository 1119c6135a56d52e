//! Timeouts of transfers to and from clients. They count progress, so a long message gets through a slow line.
//!
//! Each byte that moves wins back some of the timeout, but never more than all of it. So a transfer ends when its bytes
//! stop for the whole timeout, or stay below [`MIN_BYTES_PER_SECOND`] for long enough.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The slowest transfer that may go on for any time: 8 kbit/s, an eighth of a throttled mobile plan.
pub const MIN_BYTES_PER_SECOND: u32 = 1000;

/// Returns the time from which a timeout counts after `bytes` have moved, if it counted from `since` before.
#[must_use]
pub fn credit(since: Instant, bytes: u64, now: Instant) -> Instant {
    let earned = Duration::from_secs(bytes) / MIN_BYTES_PER_SECOND;
    since + earned.min(now.saturating_duration_since(since))
}

/// The timeout of one transfer.
#[derive(Debug)]
pub struct Pace {
    since: Mutex<Instant>,
    timeout: Duration,
}

impl Pace {
    /// Starts the timeout.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self { since: Mutex::new(Instant::now()), timeout }
    }

    /// Records that bytes have moved.
    pub fn moved(&self, bytes: usize) {
        let mut since = self.since.lock();
        *since = credit(*since, bytes as u64, Instant::now());
    }

    /// Runs a transfer that reports its bytes to [`Pace::moved`]. Returns `None` if it is too slow.
    pub async fn limit<T>(&self, transfer: impl Future<Output = T>) -> Option<T> {
        let mut transfer = pin!(transfer);
        loop {
            let since = *self.since.lock();
            match tokio::time::timeout_at(since + self.timeout, &mut transfer).await {
                Ok(done) => return Some(done),
                Err(_) if self.since.lock().elapsed() >= self.timeout => return None,
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn bytes_win_time_back_but_none_in_advance() {
        let start = Instant::now();
        assert_eq!(credit(start, 2000, start + 5 * SECOND), start + 2 * SECOND);
        assert_eq!(credit(start, u64::MAX, start + 5 * SECOND), start + 5 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_outlasts_its_timeout_only_with_progress() {
        // The transfer takes 20 seconds, and moves its bytes after 8 and 16.
        for (bytes, result, seconds) in [(0, None, 10), (3000, None, 13), (1 << 20, Some(()), 20)] {
            let (pace, begun) = (Pace::new(10 * SECOND), Instant::now());
            let transfer = async {
                for _ in 0..2 {
                    tokio::time::sleep(8 * SECOND).await;
                    pace.moved(bytes);
                }
                tokio::time::sleep(4 * SECOND).await;
            };
            assert_eq!((pace.limit(transfer).await, begun.elapsed()), (result, seconds * SECOND));
        }
    }
}
