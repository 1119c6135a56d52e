//! The end of a lifetime that the application has given.
//!
//! The monotonic clock stands still while a device sleeps, and the wall clock can be set back. A lifetime therefore
//! ends as soon as either of them says so.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::Instant;

use super::error::Error;
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_wire::vauchi::reply::Terms;

const SECONDS_PER_DAY: u64 = 86_400;

#[derive(Debug, Clone, Copy)]
pub(super) struct Expiry {
    lifetime: Duration,
    /// The beginning of the lifetime by each clock.
    wall: Millis,
    monotonic: Instant,
}

impl Expiry {
    pub(super) fn after(lifetime: Duration) -> Self {
        Self::since(time::now(), lifetime)
    }

    /// Takes a lifetime that has begun at this time of the wall clock.
    pub(super) fn since(start: Millis, lifetime: Duration) -> Self {
        Self { lifetime, wall: start, monotonic: Instant::now() }
    }

    pub(super) fn left(self) -> Duration {
        self.lifetime.saturating_sub(time::now().since(self.wall).max(self.monotonic.elapsed()))
    }

    pub(super) fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Returns the lifetime that a frame needs to expire at this time.
    pub(super) fn ttl_secs(self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.left().as_secs_f64().ceil().max(1.0) as u64)
    }

    /// Fails if the node would delete a blob before the end of the lifetime.
    pub(super) fn check(self, terms: &Terms) -> Result<(), Error> {
        self.check_limit(terms.blob_ttl_secs, "nothing")
    }

    /// Likewise for an attachment, to which the operator may have given a shorter lifetime.
    pub(super) fn check_attachment(self, terms: &Terms) -> Result<(), Error> {
        self.check_limit(terms.attachment_ttl_secs, "no attachment").and(self.check(terms))
    }

    fn check_limit(self, limit_secs: Option<u64>, what: &str) -> Result<(), Error> {
        let longest = match limit_secs.filter(|secs| self.lifetime > Duration::from_secs(*secs)) {
            None => return Ok(()),
            Some(SECONDS_PER_DAY) => "one day".to_owned(),
            Some(secs) if secs.is_multiple_of(SECONDS_PER_DAY) => format!("{} days", secs / SECONDS_PER_DAY),
            Some(secs) => format!("{secs} s"),
        };
        Err(Error::TooLarge(format!("the relay keeps {what} for more than {longest}, so give a shorter lifetime")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn a_lifetime_ends_by_either_clock() {
        let slept = Expiry::since(time::now().shifted(-3_600_000), HOUR);
        let set_back = Expiry::since(time::now().plus(2 * HOUR), HOUR);
        assert!(slept.has_passed() && !set_back.has_passed());
        tokio::time::advance(HOUR).await;
        assert!(set_back.has_passed());
    }
}
