//! Reads the clocks for the services: the wall clock, which people and programs can set, and the monotonic clock.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use waystation_domain::clock::Millis;

/// The wall clock, in milliseconds since 1970 (UTC).
#[must_use]
pub fn now() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The monotonic clock, in milliseconds since its first use. It measures how long something takes or has been silent,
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
    tokio::time::sleep_until(instant_of(monotonic().next_multiple_of(interval)).into())
}

fn origin() -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    *ORIGIN.get_or_init(Instant::now)
}
