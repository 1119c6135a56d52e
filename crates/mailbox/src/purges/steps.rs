//! Detects *steps* (jumps) of this node's wall clock by comparing it with the monotonic clock, so that a purge does not
//! delete blobs that were stored after it.
//!
//! After a step back, the times of recorded purges are moved back too. After a step forward, the time of a purge from
//! before the step is converted to the old clock, which timestamped the blobs of that period. Both corrections can only
//! make a purge delete less. The opposite corrections would be unsafe, because a machine that was suspended looks just
//! like one whose clock was set forward.

use std::collections::VecDeque;

use waystation_domain::clock::Millis;
use waystation_platform::time;

/// A smaller difference does not count as a step, because the two clocks are not read at exactly the same instant.
const MIN_STEP_MILLIS: i64 = 250;

/// Maximum number of steps that are remembered.
const MAX_STEPS: usize = 16;

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub struct Clocks {
    pub now: Millis,
    /// The wall clock minus the monotonic clock. It changes only when the wall clock is set.
    pub origin: Millis,
}

impl Clocks {
    pub fn read() -> Self {
        loop {
            let (before, now, after) = (time::monotonic(), time::now(), time::monotonic());
            // A pause of the process between the readings would look like a step.
            if after.ahead_of(before) < MIN_STEP_MILLIS / 2 {
                return Self { now, origin: Millis(now.0.saturating_sub(after.0)) };
            }
        }
    }

    /// Corrects a `time` that was recorded when the clock's origin was `origin`: if the clock has been set back since,
    /// the time is moved back by the same amount. A restart of the process gives a later origin, and so causes no
    /// correction.
    pub fn correct(self, time: Millis, origin: Millis) -> Millis {
        let step = self.origin.ahead_of(origin);
        if step <= -MIN_STEP_MILLIS { time.shifted(step) } else { time }
    }
}

/// The recent forward steps of the wall clock.
#[derive(Debug)]
pub struct ClockSteps {
    origin: Millis,
    /// When each step was detected, and its size in milliseconds, the latest first.
    forward: VecDeque<(Millis, i64)>,
}

impl ClockSteps {
    pub fn new(clocks: Clocks) -> Self {
        Self { origin: clocks.origin, forward: VecDeque::new() }
    }

    /// Records a step if the wall clock has jumped forward since the last reading.
    pub fn observe(&mut self, clocks: Clocks) {
        let step = clocks.origin.ahead_of(std::mem::replace(&mut self.origin, clocks.origin));
        if step >= MIN_STEP_MILLIS {
            self.forward.push_front((clocks.now, step));
            self.forward.truncate(MAX_STEPS);
        }
    }

    /// Converts a past `time` by the present clock to what the clock showed at that moment, and thus to the timestamp
    /// of a blob that was stored then.
    pub fn undo_forward_steps(&self, time: Millis) -> Millis {
        self.forward.iter().fold(time, |time, (at, step)| if time < *at { time.shifted(-step) } else { time })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks(origin: u64, monotonic: u64) -> Clocks {
        Clocks { now: Millis(origin + monotonic), origin: Millis(origin) }
    }

    #[test]
    fn a_purge_from_before_the_clock_was_set_forward_spares_the_blobs_that_came_after_it() {
        let mut steps = ClockSteps::new(clocks(100_000, 0));
        steps.observe(clocks(100_001, 4000));
        assert_eq!(steps.undo_forward_steps(Millis(103_000)), Millis(103_000));
        steps.observe(clocks(120_001, 5000));
        assert_eq!([123_000, 126_000].map(|time| steps.undo_forward_steps(Millis(time)).0), [103_000, 126_000]);
    }

    #[test]
    fn a_purge_that_was_recorded_before_the_clock_was_set_back_is_set_back_too() {
        let (time, origin) = (Millis(123_000), Millis(120_000));
        assert_eq!(clocks(100_000, 5000).correct(time, origin), Millis(103_000));
        assert_eq!([119_999, 140_000].map(|now| clocks(now, 0).correct(time, origin)), [time; 2]);
    }
}
