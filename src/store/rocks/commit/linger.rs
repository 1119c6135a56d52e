//! Lets changes that hold nobody up, such as the deletion of an acknowledged blob, wait for the sync of the next one that
//! does. A sync costs more than all other work for a small change.
//!
//! Waiting pays only if that change comes soon. So nothing waits until several have come in quick succession, and a
//! quiet store has neither the delay nor a timer.

use std::time::{Duration, Instant};

/// The longest time for which a change waits.
const MAX_DELAY: Duration = Duration::from_millis(10);

/// The number of changes in a row that must each have come within that time of the one before.
pub(super) const BUSY_STREAK: u8 = 4;

/// Follows the changes that may not wait.
pub(super) struct Linger {
    max_delay: Duration,
    /// When the next one is late.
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

    pub(super) fn change_arrived(&mut self, now: Instant) {
        let is_in_time = self.deadline.replace(now + self.max_delay).is_some_and(|deadline| now < deadline);
        self.streak = if is_in_time { self.streak.saturating_add(1) } else { 0 };
    }

    /// The time until which the next one is expected, if the store is busy. It may have passed.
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
