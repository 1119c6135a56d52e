//! Distinguishes a server that has stopped answering from one that is slow or busy, long before a statement times out.
//!
//! A busy server still answers some statement, or at least the check of the monitor, which has its own connection. A
//! slow server gets a longer timeout, in proportion to the duration of its last check.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::sleep;

use waystation_domain::clock::Millis;
use waystation_platform::time;

/// The time without any answer after which the monitor checks the server.
const QUIET: Duration = Duration::from_millis(100);

/// The shortest timeout for that check.
const MIN_CHECK_TIMEOUT: Duration = Duration::from_millis(200);

/// The timeout is at least this multiple of the duration of the last check.
const CHECK_TIMEOUT_FACTOR: u64 = 3;

/// Counts the answers of the server, so that callers can wait for them to stop.
#[derive(Debug, Default)]
pub(super) struct Pulse {
    /// The number of answers of the server so far.
    answers: AtomicU64,
    /// The time of the last answer, in milliseconds.
    answered_at: AtomicU64,
    /// The number of the answer that has timed out. The server counts as silent until that answer arrives.
    overdue: AtomicU64,
    /// How long the last check has taken, in milliseconds.
    check_millis: AtomicU64,
}

impl Pulse {
    /// Records that the server has answered a statement.
    pub(super) fn answered(&self) {
        self.answered_at.store(time::now().0, Relaxed);
        self.answers.fetch_add(1, Relaxed);
    }

    /// Records that the server has answered a check of the monitor, and how long it took.
    pub(super) fn checked(&self, took: Duration) {
        self.check_millis.store(took.as_millis() as u64, Relaxed);
        self.answered();
    }

    pub(super) fn last_answer(&self) -> Millis {
        Millis(self.answered_at.load(Relaxed))
    }

    /// Waits until the server is silent. Returns true for the first caller that notices this silence. `check` must make
    /// the monitor check the server at once.
    pub(super) async fn stopped(&self, check: impl Fn()) -> bool {
        loop {
            let next = self.answers.load(Relaxed) + 1;
            if self.overdue.load(Relaxed) == next {
                return false;
            }
            let is_awaited = || self.answers.load(Relaxed) < next;
            sleep(QUIET).await;
            if is_awaited() {
                check();
                let usual = Duration::from_millis(CHECK_TIMEOUT_FACTOR * self.check_millis.load(Relaxed));
                sleep(usual.max(MIN_CHECK_TIMEOUT)).await;
            }
            if is_awaited() {
                return self.overdue.fetch_max(next, Relaxed) < next;
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use futures::FutureExt;
    use tokio::sync::Notify;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_is_waited_for_once_and_a_slow_one_for_longer() {
        let pulse = Pulse::default();
        for (check, timeout) in
            [(Duration::ZERO, QUIET + MIN_CHECK_TIMEOUT), (MIN_CHECK_TIMEOUT, QUIET + 3 * MIN_CHECK_TIMEOUT)]
        {
            pulse.checked(check);
            let begun = Instant::now();
            assert!(pulse.stopped(|| ()).await);
            assert_eq!(begun.elapsed(), timeout);
            assert_eq!(pulse.stopped(|| ()).now_or_never(), Some(false));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_answers_nothing_but_its_checks_has_not_stopped() {
        let (pulse, asked) = (Pulse::default(), Notify::new());
        let check = || {
            pulse.checked(Duration::ZERO);
            asked.notify_one();
        };
        tokio::select! {
            _ = pulse.stopped(check) => panic!("the server counts as stopped"),
            () = asked.notified().then(|()| asked.notified()) => {}
        }
    }
}
