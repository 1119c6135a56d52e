//! Timestamps in milliseconds since 1970, and the hybrid logical clock that orders claims.

use std::fmt;
use std::time::Duration;

/// A timestamp in milliseconds since 1970 (UTC).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Millis(pub u64);

impl Millis {
    /// Adds `by`; stops at the largest representable timestamp.
    #[must_use]
    pub fn plus(self, by: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Time elapsed since `earlier`; zero if `earlier` is later than `self`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Milliseconds by which this time is later than `other`; negative if it is earlier.
    #[must_use]
    pub fn ahead_of(self, other: Self) -> i64 {
        let signed = |time: Self| i64::try_from(time.0).unwrap_or(i64::MAX);
        signed(self) - signed(other)
    }

    /// Adds milliseconds, which may be negative; stops at the smallest and the largest timestamp.
    #[must_use]
    pub fn shifted(self, millis: i64) -> Self {
        Self(self.0.saturating_add_signed(millis))
    }

    /// The first later time that is a multiple of `interval`, which counts as a millisecond at least.
    #[must_use]
    pub fn next_multiple_of(self, interval: Duration) -> Self {
        let step = Self::default().plus(interval).0.max(1);
        Self((self.0 - self.0 % step).saturating_add(step))
    }
}

/// Orders two claims on one principal: the larger epoch is the newer claim.
///
/// The upper 48 bits are milliseconds since 1970, the lower 16 a counter within one millisecond.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The time at which the epoch was made.
    #[must_use]
    pub fn time(self) -> Millis {
        Millis(self.0 >> 16)
    }
}

impl fmt::Debug for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> 16, self.0 & 0xffff)
    }
}

/// Largest clock lead that a node accepts from another node. Epochs further ahead do not move its own clock, so one
/// node with a wrong clock cannot drag the epochs of the whole cluster into the future.
pub const MAX_CLOCK_LEAD: Duration = Duration::from_secs(3600);

/// A hybrid logical clock. It follows the wall clock, always advances, never runs backwards, and never falls behind an
/// epoch that it has observed, unless that epoch is more than [`MAX_CLOCK_LEAD`] in the future.
#[derive(Debug, Default)]
pub struct HybridClock {
    last: Epoch,
}

impl HybridClock {
    /// Makes a new epoch, larger than all made or observed before.
    pub fn tick(&mut self, now: Millis) -> Epoch {
        self.last = Epoch((now.0 << 16).max(self.last.0 + 1));
        self.last
    }

    /// Records an epoch made by another node, so that the next [`Self::tick`] exceeds it.
    pub fn observe(&mut self, now: Millis, other: Epoch) {
        if other.0 <= now.plus(MAX_CLOCK_LEAD).0 << 16 {
            self.last = self.last.max(other);
        }
    }
}

/// Whether a node's time `now` is in doubt: of the times of `others`, more differ from it by over [`MAX_CLOCK_LEAD`]
/// than agree with it.
#[must_use]
pub fn is_doubtful(now: Millis, others: impl IntoIterator<Item = Millis>) -> bool {
    let agrees = |other: &Millis| now.since(*other).max(other.since(now)) <= MAX_CLOCK_LEAD;
    let (agreeing, differing): (Vec<_>, Vec<_>) = others.into_iter().partition(agrees);
    differing.len() > agreeing.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_grow_even_if_the_wall_clock_stops_or_steps_back() {
        let mut clock = HybridClock::default();
        let a = clock.tick(Millis(1_000));
        let b = clock.tick(Millis(1_000));
        let c = clock.tick(Millis(10));
        assert!(a < b && b < c);
    }

    #[test]
    fn the_next_epoch_exceeds_an_observed_one() {
        let mut clock = HybridClock::default();
        let other = Epoch(5_000 << 16);
        clock.observe(Millis(1_000), other);
        assert!(clock.tick(Millis(1_000)) > other);
    }

    #[test]
    fn an_epoch_too_far_ahead_is_ignored() {
        let mut clock = HybridClock::default();
        clock.observe(Millis(1_000), Epoch(u64::MAX - 1));
        assert_eq!(clock.tick(Millis(1_000)), Epoch(1_000 << 16));
    }

    #[test]
    fn a_time_is_in_doubt_unless_half_of_the_others_agree() {
        let (now, ahead, behind) = (Millis(10_000_000), Millis(13_600_001), Millis(6_399_999));
        assert!(!is_doubtful(now, []) && !is_doubtful(now, [Millis(13_600_000), Millis(6_400_000)]));
        assert!(is_doubtful(now, [ahead]) && is_doubtful(now, [behind]));
        assert!(!is_doubtful(now, [ahead, now]) && is_doubtful(now, [ahead, now, behind]));
    }
}
