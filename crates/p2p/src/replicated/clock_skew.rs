//! Rejects entries from other nodes that cannot be current by this node's clock.

use std::time::Duration;

use waystation_domain::clock::{Epoch, MAX_CLOCK_LEAD, Millis};
use waystation_observe::refusals;

refusals! {
    #[derive(thiserror::Error)]
    pub enum Rejection {
        /// It is malformed, or this release does not know its format.
        #[error("it makes no sense to this release")]
        Malformed = "malformed";
        /// Its stamp or its expiry is too far in the future.
        #[error("by the clock of this node it was made, or ends, too far in the future: look at the clocks of both")]
        Future = "ahead";
        /// It expired more than [`MAX_CLOCK_LEAD`] ago.
        #[error("by the clock of this node it ended long ago: look at the clocks of both")]
        Stale = "behind";
        /// It expired less than [`MAX_CLOCK_LEAD`] ago.
        #[error("it has ended")]
        Expired = "ended";
    }
}

/// Checks the stamp and the expiry of an entry that lasts for at most `max_lifetime`. Clocks may differ by
/// [`MAX_CLOCK_LEAD`].
///
/// # Errors
/// Why the entry is rejected.
pub fn check(stamp: Epoch, expires: Millis, max_lifetime: Duration, now: Millis) -> Result<(), Rejection> {
    if stamp > max_stamp(now) || expires > now.plus(MAX_CLOCK_LEAD).plus(max_lifetime) {
        Err(Rejection::Future)
    } else if expires.plus(MAX_CLOCK_LEAD) <= now {
        Err(Rejection::Stale)
    } else if expires <= now {
        Err(Rejection::Expired)
    } else {
        Ok(())
    }
}

/// The largest stamp that a node with a valid clock can have made by `now`.
#[must_use]
pub fn max_stamp(now: Millis) -> Epoch {
    Epoch((now.plus(MAX_CLOCK_LEAD).0 << 16) | 0xffff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_from_a_wrong_clock_and_expired_ones_have_different_reasons() {
        let hour = u64::try_from(MAX_CLOCK_LEAD.as_millis()).unwrap();
        let now = 10 * hour;
        let check = |made: u64, expires: u64| {
            check(Epoch(made << 16), Millis(expires), Duration::from_secs(2 * 3600), Millis(now))
        };
        assert_eq!(check(now, now + 1), Ok(()));
        assert_eq!(check(now + hour, now + 3 * hour), Ok(()), "as far ahead as may be");
        assert_eq!(check(now + hour + 1, now + 2 * hour), Err(Rejection::Future));
        assert_eq!(check(now, now + 3 * hour + 1), Err(Rejection::Future));
        assert_eq!(check(now, u64::MAX), Err(Rejection::Future));
        assert_eq!(check(now - hour, now), Err(Rejection::Expired));
        assert_eq!(check(now - 3 * hour, now - hour), Err(Rejection::Stale));
    }
}
