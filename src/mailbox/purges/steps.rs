//! Notices when the wall clock of this node is set, by comparing it with the monotonic clock.
//!
//! Two corrections follow from that, and both can only spare blobs. The opposite ones are not made: a machine that was
//! suspended looks like one whose clock was set forward.

use std::collections::VecDeque;

use crate::domain::clock::Millis;
use crate::runtime::time;

/// Smaller changes are not steps: the two clocks are not read at the same instant.
const MIN_STEP_MILLIS: i64 = 250;

/// Maximum number of steps that are remembered.
const MAX_STEPS: usize = 16;

/// A reading of both clocks.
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

    /// Corrects a time that was read when the clock had another origin, if the clock was set back since. A later run
    /// of the process has a later origin, which changes nothing.
    pub fn correct(self, time: Millis, origin: Millis) -> Millis {
        let step = self.origin.ahead_of(origin);
        if step <= -MIN_STEP_MILLIS { time.shifted(step) } else { time }
    }
}

/// The times at which the clock was found to be set forward, and by how many milliseconds.
#[derive(Debug)]
pub struct Steps {
    origin: Millis,
    forward: VecDeque<(Millis, i64)>,
}

impl Steps {
    pub fn new(clocks: Clocks) -> Self {
        Self { origin: clocks.origin, forward: VecDeque::new() }
    }

    pub fn observe(&mut self, clocks: Clocks) {
        let step = clocks.origin.ahead_of(std::mem::replace(&mut self.origin, clocks.origin));
        if step >= MIN_STEP_MILLIS {
            self.forward.push_front((clocks.now, step));
            self.forward.truncate(MAX_STEPS);
        }
    }

    /// Returns the time that a blob has which was stored at `time` by the present clock.
    pub fn as_dated(&self, time: Millis) -> Millis {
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
        let mut steps = Steps::new(clocks(100_000, 0));
        steps.observe(clocks(100_001, 4000));
        assert_eq!(steps.as_dated(Millis(103_000)), Millis(103_000));
        steps.observe(clocks(120_001, 5000));
        assert_eq!([123_000, 126_000].map(|time| steps.as_dated(Millis(time)).0), [103_000, 126_000]);
    }

    #[test]
    fn a_purge_that_was_recorded_before_the_clock_was_set_back_is_set_back_too() {
        let (time, origin) = (Millis(123_000), Millis(120_000));
        assert_eq!(clocks(100_000, 5000).correct(time, origin), Millis(103_000));
        assert_eq!([119_999, 140_000].map(|now| clocks(now, 0).correct(time, origin)), [time; 2]);
    }
}
