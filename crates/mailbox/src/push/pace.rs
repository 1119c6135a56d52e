//! Adaptive rate limiting for the pushes to one push service. This file has only the algorithm and does no I/O. All
//! times are by the monotonic clock.
//!
//! Services do not publish their limits, and once a limit is reached they refuse all pushes in flight. So, as in TCP's
//! congestion control, the *window* of pushes in flight starts small and grows as the service accepts them. When the
//! service throttles, the node backs off, and then sends pushes at an *interval* that shrinks with each success.
//!
//! A service also answers 429 when a single device gets too many pushes. The node therefore starts to back off only
//! after consecutive refusals for two different recipients.

use std::time::Duration;

use waystation_domain::clock::Millis;
use waystation_security::limiter::DigestKey;

/// The initial size of the window.
const FIRST_WINDOW: usize = 4;
/// The window grows by one each time that this many pushes were accepted while it was full.
const SUCCESSES_PER_WINDOW_STEP: usize = 16;

/// How long an unanswered push occupies the window. Without this limit, a few endpoints that hang would block all other
/// pushes.
const SLOW_ANSWER: Duration = Duration::from_millis(500);

/// The initial interval after throttling, if the service has sent `Retry-After`.
const FIRST_INTERVAL_WITH_RETRY_AFTER: Duration = Duration::from_millis(100);
/// The initial interval after throttling, if the service has sent no `Retry-After`.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// The largest factor by which repeated throttling slows down the shrinking of the interval.
const MAX_CAUTION: u32 = 5;

/// The maximum backoff, which is the longest wait that Microsoft's push service asks for. After it, a single push
/// probes whether the service still refuses all recipients.
pub const MAX_BACKOFF: Duration = Duration::from_secs(900);

/// After this long without a push or a backoff, the window and the interval return to their initial values.
pub const RESET_AFTER_IDLE: Duration = Duration::from_secs(60);

/// The state of the rate limiter for one queue of pushes.
#[derive(Default)]
pub struct Pace {
    /// The start time of each push that occupies the window, oldest first.
    in_flight: Vec<Millis>,
    /// The number of pushes since the last backoff that were accepted while the window was full.
    accepted: usize,
    next_start: Millis,
    /// The minimum time between two pushes. It is zero until the service throttles, and is rounded down to whole
    /// milliseconds as it shrinks, so that it becomes zero again.
    interval: Duration,
    /// Increases with each backoff. Responses to pushes of an earlier round are ignored, so that pushes which were in
    /// flight together cause only one backoff.
    round: u32,
    /// How often the service has throttled since the interval was last zero, up to [`MAX_CAUTION`]. The interval
    /// shrinks this many times more slowly.
    caution: u32,
    successes_in_a_row: u32,
    backoffs_in_a_row: u32,
    /// The recipient of the last answered push, if that push was refused.
    last_refused: Option<DigestKey>,
    last_retry_after: Duration,
}

/// Identifies a push in flight when its result is reported.
#[derive(Clone, Copy)]
pub struct Ticket {
    started: Millis,
    round: u32,
}

impl Pace {
    /// Returns how long the next push must wait. A response that arrives meanwhile may change the time, so ask again
    /// then.
    pub fn wait(&mut self, now: Millis) -> Duration {
        if now.since(self.next_start) > RESET_AFTER_IDLE {
            *self = Self::default();
        }
        self.in_flight.retain(|started| now.since(*started) < SLOW_ANSWER);
        let oldest = self.in_flight.first().filter(|_| self.is_window_full());
        oldest.map_or(now, |started| started.plus(SLOW_ANSWER)).max(self.next_start).since(now)
    }

    pub fn is_throttled(&self) -> bool {
        !self.interval.is_zero()
    }

    /// Records that a push is being sent. Pass the ticket to [`Pace::end`] when the push has finished.
    pub fn start(&mut self, now: Millis) -> Ticket {
        self.in_flight.push(now);
        self.next_start = self.next_start.max(now.plus(self.interval));
        Ticket { started: now, round: self.round }
    }

    /// Removes a push from the window, whatever its result was.
    pub fn end(&mut self, ticket: Ticket) {
        if let Some(index) = self.in_flight.iter().position(|started| *started == ticket.started) {
            self.in_flight.remove(index);
        }
    }

    /// Records that the service accepted a push, which may widen the window and shorten the interval.
    pub fn accepted(&mut self, ticket: Ticket) {
        if ticket.round != self.round {
            return;
        }
        self.accepted += usize::from(self.is_window_full());
        (self.last_refused, self.backoffs_in_a_row) = (None, 0);
        // The nth success in a row shortens the interval by n percent, so the rate recovers quickly from a temporary
        // limit. The steps get smaller each time the service throttles again, because every probe of a permanent limit
        // costs a refused push.
        let scale = 100 * self.caution.max(1);
        self.successes_in_a_row = scale.min(self.successes_in_a_row + 1);
        let shortened = self.interval * (scale - self.successes_in_a_row) / scale;
        self.interval = Duration::from_millis(shortened.as_millis() as u64);
    }

    /// Records that the retry of a throttled push was throttled too. The limit may apply only to that device, so the
    /// next push waits one extra interval instead of a whole backoff.
    pub fn throttled_again(&mut self, now: Millis) {
        self.next_start = self.next_start.max(now.plus(self.interval * 2));
    }

    /// Records that the service throttled a push, and backs off unless the limit may apply only to this recipient. The
    /// backoff is twice the interval, doubles with each one in a row, and is at least as long as the service has asked.
    /// `retry_after` is zero if the response had no `Retry-After`.
    pub fn throttled(&mut self, ticket: Ticket, recipient: DigestKey, retry_after: Duration, now: Millis) {
        if ticket.round != self.round {
            return;
        }
        // Use the shorter of the last two `Retry-After` values, because the longer may apply to only one device.
        let asked = retry_after.min(std::mem::replace(&mut self.last_retry_after, retry_after));
        let before = self.last_refused.replace(recipient);
        if !before.map_or(self.is_throttled(), |before| before != recipient) {
            return;
        }
        if !self.is_throttled() {
            self.interval = if asked.is_zero() { FIRST_INTERVAL } else { FIRST_INTERVAL_WITH_RETRY_AFTER };
            self.caution = 1;
        } else if self.backoffs_in_a_row == 0 {
            self.interval = MAX_INTERVAL.min(self.interval * 2);
            self.caution = MAX_CAUTION.min(self.caution + 1);
        }
        self.backoffs_in_a_row = self.backoffs_in_a_row.saturating_add(1);
        let backoff = self.interval.saturating_mul(2_u32.saturating_pow(self.backoffs_in_a_row));
        self.next_start = now.plus(backoff.max(asked).min(MAX_BACKOFF));
        (self.round, self.accepted, self.successes_in_a_row) = (self.round.wrapping_add(1), 0, 0);
    }

    fn is_window_full(&self) -> bool {
        self.in_flight.len() >= FIRST_WINDOW + self.accepted / SUCCESSES_PER_WINDOW_STEP
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Simulates a service with a round trip of 100 ms, which accepts at most `budget(t)` pushes in its first `t`
    /// seconds. Returns the number of refusals, and the seconds until all pushes were accepted.
    fn deliver(pushes: u64, budget: impl Fn(f64) -> f64) -> (u64, u64) {
        let (mut pace, mut flying) = (Pace::default(), VecDeque::<Ticket>::new());
        let (mut now, mut accepted, mut refused) = (Millis(0), 0, 0_u64);
        while accepted < pushes {
            while accepted + (flying.len() as u64) < pushes && pace.wait(now).is_zero() {
                flying.push_back(pace.start(now));
            }
            now.0 += 1;
            if let Some(ticket) = flying.pop_front_if(|ticket| now.0 >= ticket.started.0 + 100) {
                if accepted < budget(now.0 as f64 / 1000.0) as u64 {
                    accepted += 1;
                    pace.accepted(ticket);
                } else {
                    refused += 1;
                    pace.throttled(ticket, DigestKey::of(&[&refused.to_le_bytes()]), Duration::ZERO, now);
                }
                pace.end(ticket);
            }
        }
        (refused, now.0 / 1000)
    }

    #[test]
    fn pushes_follow_the_limit_of_a_service_with_few_refusals() {
        let outcomes = [
            ("no limit", deliver(1000, |_| f64::MAX), (0, 6)),
            ("ntfy's defaults", deliver(150, |second| 60.0 + second / 5.0), (19, 500)),
            ("ten a second", deliver(1000, |second| 10.0 + second * 10.0), (100, 125)),
            ("a closed minute", deliver(1000, |second| if second < 60.0 { 0.0 } else { f64::MAX }), (10, 90)),
        ];
        assert!(outcomes.iter().all(|(_, got, most)| got.0 <= most.0 && got.1 <= most.1), "{outcomes:?}");
    }

    #[test]
    fn a_backoff_needs_two_recipients_and_is_bounded_and_forgotten() {
        let mut pace = Pace::default();
        let waits = [(1, 900), (1, 900), (2, 20), (3, 9000), (4, 9000)].map(|(recipient, seconds)| {
            let ticket = pace.start(Millis(0));
            pace.throttled(ticket, DigestKey([recipient; 16]), Duration::from_secs(seconds), Millis(0));
            pace.end(ticket);
            pace.wait(Millis(0)).as_secs()
        });
        assert_eq!(waits, [0, 0, 20, 20, 900]);
        assert!(pace.wait(Millis(961_000)).is_zero() && !pace.is_throttled());
    }
}
