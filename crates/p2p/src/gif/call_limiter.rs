//! Limits the calls to the GIF provider.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::address::AddressKey;
use waystation_security::quota::{Permit, Quota};

use super::refusal::GifRefusal;

/// One address may cause an eighth of the calls in any minute.
const ADDRESS_SHARE: usize = 8;

const WINDOW: Duration = Duration::from_secs(60);

/// Counts calls to the provider over a sliding minute, as the provider does. So a pause does not allow a larger burst.
#[derive(Debug)]
pub struct CallLimiter {
    /// Counts calls by address, and all of them under `None`.
    quota: Quota<Option<AddressKey>>,
    /// The calls of the last minute, oldest first.
    recent: Mutex<VecDeque<(Instant, Permit<Option<AddressKey>>)>>,
    max: usize,
}

impl CallLimiter {
    /// Allows this many calls in any minute.
    pub fn new(per_minute: NonZeroU32) -> Self {
        Self { quota: Quota::default(), recent: Mutex::default(), max: per_minute.get() as usize }
    }

    /// Counts a call at `now` for a client at `address`, if that is known. A call that is refused is not counted.
    pub fn check(&self, address: Option<AddressKey>, now: Instant) -> Result<(), GifRefusal> {
        let mut recent = self.recent.lock();
        while recent.pop_front_if(|(call, _)| now.saturating_duration_since(*call) >= WINDOW).is_some() {}
        let share = address.map(|_| (address, (self.max / ADDRESS_SHARE).max(1), GifRefusal::AddressCalls));
        recent.push_back((now, self.quota.take(1, [(None, self.max, GifRefusal::Calls)].into_iter().chain(share))?));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn calls_are_limited_in_any_minute() {
        let (limiter, start) = (CallLimiter::new(NonZeroU32::new(2).unwrap()), Instant::now());
        let at = |seconds| limiter.check(None, start + Duration::from_secs(seconds)).is_ok();
        assert_eq!([0, 30, 59, 60, 61, 89, 90, 119].map(at), [true, true, false, true, false, false, true, false]);
    }

    #[test]
    fn one_address_may_cause_an_eighth_of_the_calls() {
        let (limiter, start) = (CallLimiter::new(NonZeroU32::new(16).unwrap()), Instant::now());
        let check = |host: u8, seconds| {
            let address = AddressKey::from(IpAddr::from([192, 0, 2, host]));
            limiter.check(Some(address), start + Duration::from_secs(seconds))
        };
        assert_eq!([0, 1, 2].map(|seconds| check(1, seconds)), [Ok(()), Ok(()), Err(GifRefusal::AddressCalls)]);
        assert_eq!(check(1, 60), Ok(()), "the first counts no more");
        assert_eq!(check(1, 60), Err(GifRefusal::AddressCalls));
        for host in 2..16 {
            assert_eq!(check(host, 60), Ok(()));
        }
        assert_eq!(check(16, 60), Err(GifRefusal::Calls));
        assert_eq!(check(1, 200), Ok(()));
        assert_eq!((limiter.recent.lock().len(), limiter.quota.used(&None)), (1, 1), "all others are forgotten");
    }
}
