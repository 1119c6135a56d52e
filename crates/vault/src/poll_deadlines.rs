//! Ends the polls for a request that no node is known to have. While a node that may have it is silent, its agent is
//! told to poll again, but not for longer than the request can live.

use moka::policy::EvictionPolicy;
use moka::sync::Cache;

use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_domain::limits::{MAX_ID_BYTES, REQUEST_TTL};

/// Most requests whose time-outs are remembered: a few megabytes.
const MAX_REQUESTS: u64 = 10_000;

/// The times at which requests expire, as far as this node can tell.
pub struct PollDeadlines(Cache<RequestId, Millis>);

impl Default for PollDeadlines {
    fn default() -> Self {
        // Entries outlive their requests, because a poll for a forgotten one would begin a new period.
        let cache = Cache::builder().max_capacity(MAX_REQUESTS).time_to_live(2 * REQUEST_TTL);
        Self(cache.eviction_policy(EvictionPolicy::lru()).build())
    }
}

impl PollDeadlines {
    /// Remembers when a request expires that an agent of this node will poll for.
    pub fn insert(&self, request: RequestId, expires: Millis) {
        self.0.insert(request, expires);
    }

    /// Whether the request may still exist. One that was submitted elsewhere ends [`REQUEST_TTL`] after its first poll
    /// here at the latest.
    pub fn may_exist(&self, request: &str, now: Millis) -> bool {
        request.len() <= MAX_ID_BYTES && now < self.0.get_with(request.into(), || now.plus(REQUEST_TTL))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOW: Millis = Millis(1_767_323_046_000);

    #[test]
    fn a_request_is_polled_for_until_it_expires() {
        let (deadlines, second) = (PollDeadlines::default(), Duration::from_secs(1));
        deadlines.insert("here".into(), NOW.plus(second));
        for (request, lifetime) in [("here", second), ("elsewhere", REQUEST_TTL)] {
            assert!(deadlines.may_exist(request, NOW), "{request}");
            assert!(deadlines.may_exist(request, Millis(NOW.plus(lifetime).0 - 1)), "{request}");
            assert!(!deadlines.may_exist(request, NOW.plus(lifetime)), "{request}");
        }
        assert!(!deadlines.may_exist(&"x".repeat(MAX_ID_BYTES + 1), NOW), "no request has such an id");
    }

    #[test]
    fn beyond_the_limit_the_oldest_request_is_forgotten() {
        let deadlines = PollDeadlines::default();
        for number in 0..=MAX_REQUESTS {
            deadlines.insert(number.to_string().as_str().into(), NOW);
        }
        deadlines.0.run_pending_tasks();
        assert!(!deadlines.may_exist("1", NOW));
        assert!(deadlines.may_exist("0", NOW), "a poll for a forgotten request begins a new period");
    }
}
