//! The time by which things may be deleted.
//!
//! A wall clock that jumps forward may have been corrected, or may have become wrong, and a process cannot tell which.
//! Deleting late only costs room, whereas deleting early cannot be undone. So the *steady clock* follows the wall clock
//! backwards at once, but after a jump forward it goes on at the pace of the monotonic clock, until the jump has lasted
//! for as long as its user keeps things. By then, everything from before the jump has expired in its own time.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::time;
use waystation_domain::clock::Millis;

/// The longest step forward that is followed at once.
pub const MAX_STEP: Duration = Duration::from_secs(60);

/// The patience of [`SteadyClock::default`].
const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// A clock that is never ahead of the wall clock, and does not follow its jumps forward.
#[derive(Debug)]
pub struct SteadyClock {
    patience: Duration,
    readings: Mutex<Readings>,
}

#[derive(Debug)]
struct Readings {
    /// The last reading of the wall clock that is believed.
    believed: (Millis, Instant),
    /// The first reading after a jump that still lasts.
    jumped: Option<(Millis, Instant)>,
}

impl SteadyClock {
    /// Returns a clock that believes the present time, and a jump once it has lasted for `patience`.
    #[must_use]
    pub fn new(patience: Duration) -> Self {
        Self { patience, readings: Mutex::new(Readings { believed: (time::now(), Instant::now()), jumped: None }) }
    }

    /// Returns the steady time, given that the wall clock reads `now`.
    pub fn read(&self, now: Millis) -> Millis {
        let (instant, mut readings) = (Instant::now(), self.readings.lock());
        if let Some(lasting) = readings.jumped.take_if(|(_, at)| instant.duration_since(*at) >= self.patience) {
            readings.believed = lasting;
        }
        let (time, at) = readings.believed;
        let expected = time.plus(instant.duration_since(at));
        if now.since(expected) > MAX_STEP {
            readings.jumped.get_or_insert((now, instant));
            return expected;
        }
        *readings = Readings { believed: (now, instant), jumped: None };
        now
    }
}

impl Default for SteadyClock {
    /// Returns a clock with a month of patience, for things whose lifetimes differ widely.
    fn default() -> Self {
        Self::new(MONTH)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Returns a clock with a week of patience, and a function that gives the time so many days after its last reading.
    fn clock() -> (SteadyClock, impl Fn(u32) -> Millis) {
        let clock = SteadyClock::new(7 * DAY);
        assert_eq!(clock.read(Millis(1_000)), Millis(1_000), "a step back is followed at once");
        (clock, |days| Millis(1_000).plus(days * DAY))
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_that_is_taken_back_is_never_believed() {
        let (clock, day) = clock();
        assert_eq!(clock.read(day(30)), day(0));
        advance(6 * DAY).await;
        assert_eq!(clock.read(day(6).plus(MAX_STEP)), day(6).plus(MAX_STEP));
        advance(6 * DAY).await;
        assert_eq!(clock.read(day(42)), day(12).plus(MAX_STEP));
    }

    #[tokio::test(start_paused = true)]
    async fn each_jump_is_believed_once_it_has_lasted() {
        let (clock, day) = clock();
        assert_eq!(clock.read(day(30)), day(0));
        advance(6 * DAY).await;
        assert_eq!(clock.read(day(136)), day(6));
        advance(DAY).await;
        assert_eq!(clock.read(day(137)), day(37));
        advance(7 * DAY).await;
        assert_eq!(clock.read(day(144)), day(144));
    }
}
