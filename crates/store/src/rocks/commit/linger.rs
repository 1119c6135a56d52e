//! Decides how long a change that is not urgent, such as the deletion of an acknowledged blob, may *linger*: wait to
//! share a disk sync with the next urgent change. For a small change, the sync costs more than all other work.
//!
//! Lingering pays off only if an urgent change comes soon. So changes linger only while the store is *busy*, which
//! means that several urgent changes have come in quick succession. A quiet store adds no delay and sets no timer.

use std::time::{Duration, Instant};

/// Maximum time for which a change lingers.
const MAX_DELAY: Duration = Duration::from_millis(10);

/// The store counts as busy after this many urgent changes in a row, each within [`MAX_DELAY`] of the previous one.
pub(super) const BUSY_STREAK: u8 = 4;

/// Tracks the arrival times of urgent changes.
pub(super) struct Linger {
    max_delay: Duration,
    /// The time by which the next urgent change must arrive to continue the streak.
    deadline: Option<Instant>,
    streak: u8,
}

impl Default for Linger {
    fn default() -> Self {
        Self::new(MAX_DELAY)
    }
}

impl Linger {
    pub(super) fn new(max_delay: Duration) -> Self {
        Self { max_delay, deadline: None, streak: 0 }
    }

    /// Records the arrival of an urgent change.
    pub(super) fn change_arrived(&mut self, now: Instant) {
        let is_in_time = self.deadline.replace(now + self.max_delay).is_some_and(|deadline| now < deadline);
        self.streak = if is_in_time { self.streak.saturating_add(1) } else { 0 };
    }

    /// Returns the time until which changes may linger, which may be in the past. Returns `None` if the store is not
    /// busy.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline.filter(|_| self.streak >= BUSY_STREAK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_expected_only_after_several_in_quick_succession() {
        let (mut linger, mut now) = (Linger::default(), Instant::now());
        for _ in 0..=BUSY_STREAK {
            assert_eq!(linger.deadline(), None);
            now += MAX_DELAY / 2;
            linger.change_arrived(now);
        }
        assert_eq!(linger.deadline(), Some(now + MAX_DELAY));
        linger.change_arrived(now + MAX_DELAY);
        assert_eq!(linger.deadline(), None);
    }
}
