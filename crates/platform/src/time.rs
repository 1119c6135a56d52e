//! Reads the clocks for the services: the wall clock, which people and programs can set, and the monotonic clock.
//!
//! The monotonic clock is Tokio's, here and wherever a node uses an [`Instant`], so that a test can pause and advance it.
//! Outside such a test, it is the system's. The wall clock is never paused: rules that depend on it take `now` instead.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use waystation_domain::clock::Millis;

/// What the monotonic clock reads when it is first used.
const ORIGIN_AGE: Duration = Duration::from_secs(60);

static SIMULATED: OnceLock<fn() -> Millis> = OnceLock::new();

/// Replaces the wall clock of this process, so that each node of a simulation can have its own.
pub fn simulate(clock: fn() -> Millis) {
    SIMULATED.get_or_init(|| clock);
}

/// The wall clock, in milliseconds since 1970 (UTC).
#[must_use]
pub fn now() -> Millis {
    if let Some(clock) = SIMULATED.get() {
        return clock();
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The monotonic clock, in milliseconds since shortly before its first use. It measures how long something takes or has been silent,
/// even if the wall clock is set meanwhile. Its values mean nothing to other processes, nor after a restart, so do not
/// send or store them.
#[must_use]
pub fn monotonic() -> Millis {
    Millis(u64::try_from(origin().elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// The instant at which the monotonic clock reads `time`.
#[must_use]
pub fn instant_of(time: Millis) -> Instant {
    origin() + Duration::from_millis(time.0)
}

/// Waits until the monotonic clock is at the next multiple of `interval`. Periodic tasks that wait like this share
/// their wake-ups of the process, which cost an idle node more than the tasks' work.
pub fn next_tick(interval: Duration) -> tokio::time::Sleep {
    tokio::time::sleep_until(instant_of(monotonic().next_multiple_of(interval)))
}

fn origin() -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    // All tests of a process share the origin, so it must not come from the clock of one that has advanced its own, nor
    // be later than the moment at which one has paused it.
    *ORIGIN.get_or_init(|| {
        let real = Instant::from_std(std::time::Instant::now());
        real.checked_sub(ORIGIN_AGE).unwrap_or(real)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_monotonic_clock_follows_a_paused_clock() {
        let before = monotonic();
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert_eq!(monotonic().since(before), Duration::from_secs(3600));
    }
}
