//! Limits the rate of one direction of a circuit. Faster data is delayed.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;

/// The burst that is allowed after a pause, as time at the full rate.
const BURST: Duration = Duration::from_millis(250);

/// Computes when more data may be copied.
#[derive(Debug)]
pub struct Throttle {
    rate: NonZeroU32,
    /// When all data so far would have been copied at the full rate.
    due: Instant,
}

impl Throttle {
    /// Starts at `now`, with nothing copied.
    #[must_use]
    pub fn new(rate: NonZeroU32, now: Instant) -> Self {
        Self { rate, due: now }
    }

    /// When more data may be copied; `None` if it may at once.
    #[must_use]
    pub fn next(&self, now: Instant) -> Option<Instant> {
        let next = self.due.checked_sub(BURST)?;
        (next > now).then_some(next)
    }

    pub fn record(&mut self, bytes: usize, now: Instant) {
        let duration = Duration::from_secs_f64(bytes as f64 / f64::from(self.rate.get()));
        self.due = self.due.max(now) + duration;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_and_one_burst_are_the_limit() {
        let start = Instant::now();
        let mut throttle = Throttle::new(NonZeroU32::new(1000).unwrap(), start);
        let (mut now, mut copied) = (start, 0);
        while now < start + Duration::from_secs(10) {
            match throttle.next(now) {
                Some(next) => now = next,
                None => {
                    throttle.record(10, now);
                    copied += 10;
                }
            }
        }
        assert!((10_000..=10_270).contains(&copied), "{copied}");
    }

    #[test]
    fn a_pause_allows_one_burst() {
        let start = Instant::now();
        let mut throttle = Throttle::new(NonZeroU32::new(1000).unwrap(), start);
        let later = start + Duration::from_secs(3600);
        let mut copied = 0;
        while throttle.next(later).is_none() {
            throttle.record(10, later);
            copied += 10;
        }
        assert!((250..=260).contains(&copied), "{copied}");
    }
}
