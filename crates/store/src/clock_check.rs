//! Keeps a clock that is ahead from deleting what has not expired.

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::clock::{MAX_CLOCK_LEAD, Millis};

/// The last comparison of the callers' clock with others.
#[derive(Debug, Default)]
pub(super) struct ClockCheck(Mutex<Comparison>);

#[derive(Debug, Default)]
enum Comparison {
    /// There was none, so the clock counts as right.
    #[default]
    None,
    /// The clock is in doubt.
    Doubtful,
    /// The clock agreed with others at this time.
    Agreed(Millis, Instant),
}

impl ClockCheck {
    /// Records when the clock agreed with others; `None`: it is in doubt.
    pub(super) fn set(&self, agreed: Option<Millis>) {
        *self.0.lock() = agreed.map_or(Comparison::Doubtful, |time| Comparison::Agreed(time, Instant::now()));
    }

    /// Whether a caller's time may be ahead: the clock is in doubt, or has jumped since the last comparison.
    pub(super) fn may_be_ahead(&self, now: Millis) -> bool {
        match *self.0.lock() {
            Comparison::None => false,
            Comparison::Doubtful => true,
            Comparison::Agreed(time, at) => now.since(time) > at.elapsed() + MAX_CLOCK_LEAD,
        }
    }
}

/// Whether a blob's lifetime is so short that it may be deleted even while the clock is in doubt. The clock check could
/// not protect such a blob anyway, because it tolerates differences of up to [`MAX_CLOCK_LEAD`].
pub(super) fn is_short_lived(stored: Millis, expires: Millis) -> bool {
    stored < expires && expires.since(stored) <= MAX_CLOCK_LEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_is_ahead_if_it_has_gained_more_than_the_limit_since_it_agreed() {
        let (check, passed) = (ClockCheck::default(), 10 * MAX_CLOCK_LEAD);
        check.set(Some(Millis(0)));
        tokio::time::advance(passed).await;
        let limit = Millis(0).plus(passed + MAX_CLOCK_LEAD);
        assert!(!check.may_be_ahead(limit) && check.may_be_ahead(Millis(limit.0 + 1)));
    }
}
