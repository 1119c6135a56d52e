//! Decides when a session pings its node, and when it gives the node up. It does no I/O.
//!
//! While an answer is awaited, the session sends the protocol's `Ping` every few seconds. An idle session sends only a
//! WebSocket ping, and rarely, because a device may pay for every packet.

use std::time::Duration;

use tokio::time::Instant;

/// The interval while an answer is awaited.
const WAITING_INTERVAL: Duration = Duration::from_secs(5);

/// The interval of an idle session. A node pings after 42 s of silence, which would cost as much, and would neither
/// keep the connection open nor show the client that the node has frozen.
const IDLE_INTERVAL: Duration = Duration::from_secs(41);

/// The session fails after this long without a sign of life since a request or a ping.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ping {
    /// The protocol's `Ping`, which the node answers after the earlier requests.
    Frame,
    /// A WebSocket ping, which takes half as many bytes.
    WebSocket,
}

#[derive(Debug)]
pub(super) struct Heartbeat {
    idle_interval: Duration,
    /// The time of the next ping if no answer is awaited.
    idle_due_at: Instant,
    waiting_since: Option<Instant>,
    answered_at: Instant,
    /// The ping that is unanswered, and the time at which the session fails unless something arrives.
    unanswered: Option<(Ping, Instant)>,
}

impl Heartbeat {
    /// Takes the time after which the node closes an idle connection. At first, an answer is awaited.
    pub(super) fn new(idle_timeout_ms: Option<u64>, now: Instant) -> Self {
        let idle_timeout = Duration::from_millis(idle_timeout_ms.unwrap_or(u64::MAX).max(1000));
        let idle_interval = IDLE_INTERVAL.min(idle_timeout / 3);
        let idle_due_at = now + idle_interval;
        Self { idle_interval, idle_due_at, waiting_since: Some(now), answered_at: now, unanswered: None }
    }

    pub(super) fn expect_answer(&mut self, is_expected: bool, now: Instant) {
        self.waiting_since = is_expected.then(|| self.waiting_since.unwrap_or(now));
    }

    /// Notes a frame, which keeps the connection open as a ping does.
    pub(super) fn sent(&mut self, now: Instant) {
        self.idle_due_at = now + self.idle_interval;
    }

    /// Makes a ping due, because the node may have frozen.
    pub(super) fn hurry(&mut self, now: Instant) {
        if self.unanswered.is_none() {
            self.idle_due_at = now;
        }
    }

    /// Notes a message of the node, which may be the answer to a ping.
    pub(super) fn received(&mut self, answers: Option<Ping>, now: Instant) {
        if self.unanswered.take_if(|(ping, _)| Some(*ping) == answers).is_some() {
            self.answered_at = now;
        } else if let Some((_, until)) = &mut self.unanswered {
            *until = now + SILENCE_TIMEOUT;
        }
    }

    /// Returns the time of the next ping, or that at which the unanswered one is overdue.
    pub(super) fn wake_at(&self) -> Instant {
        match (self.unanswered, self.waiting_since) {
            (Some((_, until)), _) => until,
            (None, Some(since)) => self.idle_due_at.min(since.max(self.answered_at) + WAITING_INTERVAL),
            (None, None) => self.idle_due_at,
        }
    }

    /// Returns the ping to send now, if one is due. `alive_at` is the time of the node's last sign of life.
    pub(super) fn take_ping(&mut self, alive_at: Instant, now: Instant) -> Option<Ping> {
        if self.unanswered.is_some() || now < self.wake_at() {
            return None;
        }
        let ping = if self.waiting_since.is_some() { Ping::Frame } else { Ping::WebSocket };
        // A request that has met only silence counts as the first ping.
        let waited = self.waiting_since.filter(|since| alive_at < *since).map(|since| now - since);
        self.unanswered = Some((ping, now + SILENCE_TIMEOUT - waited.unwrap_or_default().min(WAITING_INTERVAL)));
        self.sent(now);
        Some(ping)
    }

    /// Whether the node has been silent for as long as a waiting session leaves between two pings.
    pub(super) fn is_doubtful(&self, alive_at: Instant, now: Instant) -> bool {
        self.waiting_since.is_some() && alive_at + WAITING_INTERVAL <= now
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.unanswered.is_some_and(|(_, until)| until <= now)
    }

    /// Gives an overdue ping more time if bytes have arrived meanwhile, and returns whether it has.
    pub(super) fn extend(&mut self, alive_at: Instant) -> bool {
        let Some((_, until)) = &mut self.unanswered else { return true };
        std::mem::replace(until, alive_at + SILENCE_TIMEOUT) < *until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pings of the next minute with their seconds, if the node answers each at once.
    fn pings(mut heartbeat: Heartbeat, start: Instant) -> Vec<(u64, Ping)> {
        let next = || {
            let now = heartbeat.wake_at();
            let ping = heartbeat.take_ping(start, now).unwrap();
            heartbeat.received(Some(ping), now);
            Some(((now - start).as_secs(), ping))
        };
        std::iter::from_fn(next).take_while(|(second, _)| *second <= 60).collect()
    }

    fn idle(idle_timeout_ms: u64, now: Instant) -> Heartbeat {
        let mut heartbeat = Heartbeat::new(Some(idle_timeout_ms), now);
        heartbeat.expect_answer(false, now);
        heartbeat
    }

    #[test]
    fn pings_are_quick_only_while_an_answer_is_awaited() {
        let start = Instant::now();
        assert_eq!(pings(idle(300_000, start), start), [(41, Ping::WebSocket)]);
        assert_eq!(pings(idle(30_000, start), start).len(), 6);
        let quick = Vec::from_iter((1..=12).map(|count| (5 * count, Ping::Frame)));
        assert_eq!(pings(Heartbeat::new(Some(300_000), start), start), quick);
    }

    #[test]
    fn a_request_after_a_quiet_time_fails_the_node_within_the_silence_timeout() {
        let alive_at = Instant::now();
        let asked_at = alive_at + Duration::from_secs(20);
        let mut heartbeat = idle(300_000, alive_at);
        heartbeat.sent(asked_at);
        heartbeat.expect_answer(true, asked_at);
        let now = heartbeat.wake_at();
        assert_eq!(heartbeat.take_ping(alive_at, now), Some(Ping::Frame));
        assert!(heartbeat.is_doubtful(alive_at, now));
        assert_eq!(heartbeat.wake_at(), asked_at + SILENCE_TIMEOUT);
        assert!(heartbeat.is_overdue(asked_at + SILENCE_TIMEOUT) && !heartbeat.extend(alive_at));
    }

    #[test]
    fn an_idle_session_pings_at_once_when_another_doubts_the_node() {
        let now = Instant::now();
        let mut heartbeat = idle(300_000, now);
        heartbeat.hurry(now);
        assert_eq!(heartbeat.take_ping(now, now), Some(Ping::WebSocket));
    }
}
