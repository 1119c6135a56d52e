//! Detects a *silent* node: one that is still in the view but cannot be reached over its link.
//!
//! A dead node leaves the view after two seconds, and nobody waits for it from then on. But a node that still gossips
//! stays in the view even if its links fail, and every client operation would wait for a full timeout again. Requests
//! to a silent node therefore get a much shorter timeout.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use waystation_domain::clock::Millis;

/// A node is silent once it has left a request unanswered and has sent nothing for this long. The failure detector
/// waits as long for a heartbeat.
const UNANSWERED: Duration = Duration::from_secs(2);

/// A node is also silent once its link has been down for this long. A new link needs a moment on a busy machine.
const UNLINKED: Duration = Duration::from_secs(3);

/// Timeout of requests to a silent node. They are still sent, because the reply shows that the node is back.
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Marks a timestamp in [`Silence`] as unset. It lies in the future, so no time has elapsed since.
const NEVER: u64 = u64::MAX;

/// The timestamps from which one link decides whether its node is silent. All are monotonic.
#[derive(Debug)]
pub struct Silence {
    /// Since when the link has been down.
    down_since: AtomicU64,
    /// When the last frame of the node arrived.
    heard_at: AtomicU64,
    /// The earliest send time of a request that has timed out since that frame.
    unanswered_since: AtomicU64,
}

impl Silence {
    /// Starts with a link that is not up yet.
    pub fn new(now: Millis) -> Self {
        Self { down_since: now.0.into(), heard_at: 0.into(), unanswered_since: NEVER.into() }
    }

    pub fn link_up(&self, now: Millis) {
        self.down_since.store(NEVER, Ordering::Relaxed);
        self.heard(now);
    }

    pub fn link_down(&self, now: Millis) {
        self.down_since.store(now.0, Ordering::Relaxed);
    }

    pub fn is_link_up(&self) -> bool {
        self.down_since.load(Ordering::Relaxed) == NEVER
    }

    pub fn heard(&self, now: Millis) {
        self.heard_at.store(now.0, Ordering::Relaxed);
        self.unanswered_since.store(NEVER, Ordering::Relaxed);
    }

    /// Records that a request has timed out. It does not count if the node has sent anything else meanwhile.
    pub fn timed_out(&self, sent_at: Millis) {
        if self.heard_at.load(Ordering::Relaxed) <= sent_at.0 {
            self.unanswered_since.fetch_min(sent_at.0, Ordering::Relaxed);
        }
    }

    pub fn is_silent(&self, now: Millis) -> bool {
        now.since(Millis(self.unanswered_since.load(Ordering::Relaxed))) >= UNANSWERED || self.is_unlinked(now)
    }

    pub fn is_unlinked(&self, now: Millis) -> bool {
        now.since(Millis(self.down_since.load(Ordering::Relaxed))) >= UNLINKED
    }

    /// Returns the timeout to use for a request: at most [`SHORT_TIMEOUT`] if the node is silent. A timeout above
    /// [`UNANSWERED`] is left as it is, because it belongs to background work for which no client waits.
    pub fn shorten(&self, timeout: Duration, now: Millis) -> Duration {
        if timeout <= UNANSWERED && self.is_silent(now) { timeout.min(SHORT_TIMEOUT) } else { timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Millis = Millis(5_000);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_node_is_silent_while_its_link_stays_down_although_its_own_link_works() {
        let silence = Silence::new(START);
        silence.heard(START.plus(UNLINKED));
        assert_eq!([UNLINKED - SECOND, UNLINKED].map(|after| silence.is_silent(START.plus(after))), [false, true]);
        silence.link_up(START.plus(UNLINKED));
        assert!(!silence.is_silent(START.plus(100 * SECOND)), "a link at rest carries nothing");
    }

    #[test]
    fn a_node_that_leaves_a_request_unanswered_is_waited_for_briefly_until_it_sends_anything() {
        let (silence, later) = (Silence::new(START), START.plus(UNANSWERED));
        silence.link_up(START);
        silence.timed_out(START);
        assert_eq!(silence.shorten(SECOND, START.plus(SECOND)), SECOND);
        assert_eq!([SECOND, 10 * SECOND].map(|timeout| silence.shorten(timeout, later)), [SHORT_TIMEOUT, 10 * SECOND]);
        silence.heard(later);
        silence.timed_out(START.plus(SECOND));
        assert!(!silence.is_silent(later.plus(UNANSWERED)), "the node was heard while that request waited");
    }
}
