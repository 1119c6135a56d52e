//! The clock by which silence is measured. It runs slower while this node is short of CPU time, because the node then
//! sends its probes late and reads their replies late.
//!
//! This is the local health multiplier of Lifeguard (Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness
//! for More Accurate Failure Detection", 2018). Lifeguard concludes from missed replies that a node is slow; this
//! measures how late its timer is, which no failure of other nodes can cause.

use std::time::Duration;

use waystation_domain::clock::Millis;

/// A late tick calls for a score of one for each of these. The time-out is then ten times the delay or more.
const LATE: Duration = Duration::from_millis(200);

/// Most that one tick adds to the score, so that a single long pause is soon forgotten.
const MAX_RISE: u32 = 3;

/// The score falls by one after this time without a tick that calls for it.
const RECOVERY: Duration = Duration::from_secs(1);

/// Highest score. It has a limit, so that a node that stays overloaded still learns of real deaths.
const MAX_SCORE: u32 = 8;

/// The clock's first reading. Times before the start can be expressed, and are long ago.
const ORIGIN: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub struct LocalHealth {
    /// The clock runs at 1 / (1 + score) of the real speed.
    score: u32,
    scored: Millis,
    reading: Duration,
    read: Millis,
    /// When the next tick is due. The clock stands still from then until the tick.
    due: Millis,
}

impl LocalHealth {
    /// A healthy node, whose first tick is due at once.
    pub fn new(now: Millis) -> Self {
        Self { score: 0, scored: now, reading: ORIGIN, read: now, due: now }
    }

    /// Reads the clock.
    pub fn time(&mut self, now: Millis) -> Duration {
        self.reading += now.min(self.due).since(self.read) / (1 + self.score);
        self.read = self.read.max(now);
        self.reading
    }

    /// Whether ticks have been late recently.
    pub fn is_starved(&self) -> bool {
        self.score > 0
    }

    /// Makes the next tick due `at` that time, unless it is due sooner. Returns when it is due.
    pub fn tick_by(&mut self, at: Millis) -> Millis {
        self.due = self.due.min(at);
        self.due
    }

    /// Records a tick, and when the next is due. Returns how late this one is.
    pub fn tick(&mut self, now: Millis, next: Millis) -> Duration {
        self.time(now);
        let late = now.since(std::mem::replace(&mut self.due, next));
        let called_for = u32::try_from(late.as_millis() / LATE.as_millis()).unwrap_or(MAX_SCORE).min(MAX_SCORE);
        if called_for >= self.score {
            (self.score, self.scored) = (called_for.min(self.score + MAX_RISE), now);
        } else if now.since(self.scored) >= RECOVERY {
            (self.score, self.scored) = (self.score - 1, now);
        }
        late
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(200);

    /// Runs ticks that are each so `late`. Returns how far the clock has advanced.
    fn run(health: &mut LocalHealth, ticks: u32, late: Duration) -> Duration {
        let before = health.reading;
        for _ in 0..ticks {
            let now = health.due.plus(late);
            health.tick(now, now.plus(INTERVAL));
        }
        health.reading - before
    }

    fn started() -> LocalHealth {
        let mut health = LocalHealth::new(Millis(0));
        run(&mut health, 1, Duration::ZERO);
        health
    }

    #[test]
    fn a_pause_does_not_count() {
        let mut health = started();
        assert_eq!(run(&mut health, 10, Duration::ZERO), 10 * INTERVAL);
        assert_eq!(run(&mut health, 1, Duration::from_secs(60)), INTERVAL);
    }

    #[test]
    fn late_ticks_slow_the_clock_down_to_a_limit_and_punctual_ones_restore_it() {
        let mut health = started();
        for (late, score) in [(LATE / 2, 0), (LATE, 1), (3 * LATE, 3), (100 * LATE, MAX_SCORE)] {
            run(&mut health, 100, late);
            assert_eq!(run(&mut health, 1, late), INTERVAL / (1 + score), "{late:?}");
        }
        run(&mut health, 5 * MAX_SCORE - 1, Duration::ZERO);
        assert!(health.is_starved());
        run(&mut health, 1, Duration::ZERO);
        assert_eq!(run(&mut health, 1, Duration::ZERO), INTERVAL);
    }
}
