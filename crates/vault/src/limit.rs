//! The rate limit of one vault: a token bucket, by `governor`.

use std::num::NonZeroU32;
use std::time::Duration;

use governor::clock::{Clock, DefaultClock};
use governor::middleware::StateInformationMiddleware;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter};

use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Limits the requests of one vault per minute; as many may come at once.
#[derive(Debug)]
pub struct VaultLimit {
    bucket: RateLimiter<NotKeyed, InMemoryState, DefaultClock, StateInformationMiddleware>,
    /// The tokens that were left after the last request, and when. `governor` tells that only when one is taken.
    last: Option<(u32, Millis)>,
}

impl VaultLimit {
    /// A full bucket of `rate` tokens, refilled with `rate` tokens a minute.
    pub fn new(rate: NonZeroU32) -> Self {
        Self { bucket: RateLimiter::direct(Quota::per_minute(rate)).with_middleware(), last: None }
    }

    /// Takes one token and returns how many are left.
    ///
    /// # Errors
    /// The time until the next token, if the bucket is empty.
    pub fn take(&mut self) -> Result<u32, Duration> {
        match self.bucket.check() {
            Ok(state) => Ok(state.remaining_burst_capacity()),
            Err(until) => Err(until.wait_time_from(self.bucket.clock().now())),
        }
    }

    /// Records how many tokens are left, in this bucket or in that of the vault's home.
    pub fn observe(&mut self, remaining: u32, monotonic: Millis) {
        self.last = Some((remaining, monotonic));
    }

    /// The tokens that were last seen, and those that a bucket of this `rate` has gained since.
    pub fn remaining(&self, rate: NonZeroU32) -> u32 {
        let Some((left, at)) = self.last else { return rate.get() };
        let gained = time::monotonic().since(at).as_millis() * u128::from(rate.get()) / 60_000;
        left.saturating_add(u32::try_from(gained).unwrap_or(u32::MAX)).min(rate.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_tells_what_is_left_and_when_there_will_be_more() {
        let mut limit = VaultLimit::new(NonZeroU32::new(2).unwrap());
        assert_eq!((limit.take(), limit.take()), (Ok(1), Ok(0)));
        let wait = limit.take().unwrap_err();
        assert!(wait > Duration::from_secs(25) && wait <= Duration::from_secs(30), "{wait:?}");
    }
}
