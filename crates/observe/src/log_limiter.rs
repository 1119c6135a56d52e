//! Rate limit for log lines that remote parties can cause: one line per reason and interval, with the number of lines
//! suppressed since the last one.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Like [`LogLimiter::pass`], with one limiter for the whole process. It is for failures of the store, which every
/// client meets in code that keeps no state.
pub fn once_a_minute(reason: &'static str) -> Option<u64> {
    static LIMITER: LazyLock<Mutex<LogLimiter>> = LazyLock::new(|| Mutex::new(LogLimiter::once_a_minute()));
    LIMITER.lock().pass(reason, Instant::now())
}

/// Lets one line per reason through in each interval. Reasons are string literals of this program, so the map stays
/// small.
#[derive(Debug)]
pub struct LogLimiter {
    every: Duration,
    reasons: HashMap<&'static str, Seen>,
}

#[derive(Debug)]
struct Seen {
    logged: Instant,
    suppressed: u64,
}

impl LogLimiter {
    /// Allows one line per reason in each interval of length `every`.
    #[must_use]
    pub fn new(every: Duration) -> Self {
        Self { every, reasons: HashMap::new() }
    }

    /// Allows one line per reason and minute.
    #[must_use]
    pub fn once_a_minute() -> Self {
        Self::new(Duration::from_secs(60))
    }

    /// Returns `Some` if a line for `reason` may be written at `now`, with the number of lines suppressed since the
    /// last one.
    pub fn pass(&mut self, reason: &'static str, now: Instant) -> Option<u64> {
        let Some(seen) = self.reasons.get_mut(reason) else {
            self.reasons.insert(reason, Seen { logged: now, suppressed: 0 });
            return Some(0);
        };
        if now.saturating_duration_since(seen.logged) < self.every {
            seen.suppressed = seen.suppressed.saturating_add(1);
            return None;
        }
        seen.logged = now;
        Some(std::mem::take(&mut seen.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_per_reason_and_interval_with_the_number_left_out() {
        let start = Instant::now();
        let mut limiter = LogLimiter::once_a_minute();
        assert_eq!(limiter.pass("seal", start), Some(0));
        assert_eq!(limiter.pass("seal", start + Duration::from_secs(1)), None);
        assert_eq!(limiter.pass("seal", start + Duration::from_secs(59)), None);
        assert_eq!(limiter.pass("version", start + Duration::from_secs(59)), Some(0), "reasons are independent");
        assert_eq!(limiter.pass("seal", start + Duration::from_secs(60)), Some(2));
        assert_eq!(limiter.pass("seal", start + Duration::from_secs(61)), None);
    }
}
