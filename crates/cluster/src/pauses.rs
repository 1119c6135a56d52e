//! Detects pauses of this process: it was stopped, or the machine had no processor time for it. The monotonic clock
//! that measures them stands still while the machine itself is suspended. Such a pause is not detected; the node then
//! learns from the owner nodes what it has missed.
//!
//! After two seconds of silence the other nodes take this one for dead, and stop sending to it. When it runs again, each of
//! them leaves its view for a moment. Until they are back, a node that is missing from its view counts as silent, not
//! as gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;

use crate::view::View;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Shortest pause that is detected. A node at which a vault registers waits no longer than this for the other nodes'
/// replies.
pub const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Interval at which the process records that it is running.
const BEAT_INTERVAL: Duration = Duration::from_millis(200);

/// How long after a pause this node waits for the nodes that it saw before.
pub const RETURN_TIMEOUT: Duration = Duration::from_secs(3);

/// Pauses of this process, measured by the monotonic clock.
#[derive(Debug)]
pub struct Pauses {
    /// When the process last recorded that it was running.
    beat: AtomicU64,
    count: Counter,
    before: Mutex<Before>,
}

/// The view before the last pause, or the current one if there was none.
#[derive(Debug)]
struct Before {
    view: Arc<View>,
    /// Until when nodes of that view are waited for.
    until: Millis,
}

impl Pauses {
    /// Starts without pauses, and adds each one to `count`.
    pub fn new(view: Arc<View>, now: Millis, count: Counter) -> Self {
        let before = Mutex::new(Before { view, until: Millis::default() });
        Self { beat: AtomicU64::new(now.0), count, before }
    }

    /// Number of pauses, including one that has just ended. A pause without other nodes in the view does not count,
    /// because nothing was missed. What this node knows of sessions on other nodes may be older than the last pause.
    pub fn count(&self, now: Millis) -> u64 {
        if self.has_paused(now) {
            let mut before = self.before.lock();
            // Another thread may have counted this pause already.
            if self.has_paused(now) {
                if before.view.others().next().is_some() {
                    before.until = now.plus(RETURN_TIMEOUT);
                    self.count.inc();
                }
                // The count is raised first, so that a thread that sees the new time also sees the pause.
                self.beat.fetch_max(now.0, Ordering::Release);
            }
        }
        self.count.get()
    }

    /// Time since the end of the last pause that was counted.
    pub fn since_last(&self, now: Millis) -> Duration {
        now.plus(RETURN_TIMEOUT).since(self.before.lock().until)
    }

    /// Whether `view` lacks nodes that were in it before a pause which has just ended.
    pub fn misses(&self, view: &View, now: Millis) -> bool {
        self.count(now);
        let before = self.before.lock();
        now < before.until && before.view.others().any(|member| !view.is_live(&member.run))
    }

    /// Whether a look-up must be retried because a pause has just ended: nodes from before the pause are missing from
    /// `view`, or some did not answer (`is_silent`), for example because their links are from before the pause.
    pub fn must_retry(&self, view: &View, is_silent: bool, now: Millis) -> bool {
        self.misses(view, now) || (is_silent && now < self.before.lock().until)
    }

    /// Records at each `BEAT_INTERVAL` that the process is running, until the future is dropped.
    pub async fn run(&self, mut view: watch::Receiver<Arc<View>>) {
        self.beat(&view.borrow().clone(), time::monotonic());
        loop {
            tokio::select! {
                () = time::next_tick(BEAT_INTERVAL) => {}
                changed = view.changed() => if changed.is_err() { return },
            }
            let now = view.borrow_and_update().clone();
            self.beat(&now, time::monotonic());
        }
    }

    fn beat(&self, view: &Arc<View>, now: Millis) {
        if !self.misses(view, now) {
            self.before.lock().view.clone_from(view);
        }
        self.beat.fetch_max(now.0, Ordering::Release);
    }

    fn has_paused(&self, now: Millis) -> bool {
        now.since(Millis(self.beat.load(Ordering::Acquire))) >= MIN_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Member;

    const START: Millis = Millis(5_000);

    fn view(others: &[&str]) -> Arc<View> {
        Arc::new(View::assemble(Member::test("me", 1), others.iter().map(|node| Member::test(node, 1))).0)
    }

    #[test]
    fn a_pause_is_counted_once() {
        let pauses = Pauses::new(view(&["b"]), START, Counter::default());
        pauses.beat(&view(&["b"]), START.plus(BEAT_INTERVAL));
        let almost = START.plus(BEAT_INTERVAL + MIN_PAUSE - Duration::from_millis(1));
        assert_eq!(pauses.count(almost), 0);
        let after = START.plus(Duration::from_secs(30));
        assert_eq!([pauses.count(after), pauses.count(after.plus(BEAT_INTERVAL))], [1, 1]);
        pauses.beat(&view(&["b"]), after.plus(BEAT_INTERVAL));
        assert_eq!(pauses.count(after.plus(MIN_PAUSE)), 1);
        assert_eq!(
            pauses.count(after.plus(BEAT_INTERVAL + MIN_PAUSE)),
            2,
            "the process has not recorded since that it runs"
        );
    }

    #[test]
    fn nodes_that_were_live_before_a_pause_are_waited_for() {
        let pauses = Pauses::new(view(&[]), START, Counter::default());
        let (both, one, none) = (view(&["b", "c"]), view(&["b"]), view(&[]));
        pauses.beat(&both, START);
        assert!(!pauses.misses(&one, START), "without a pause a missing node is gone");
        let after = START.plus(Duration::from_secs(30));
        for seen in [&both, &none, &one] {
            pauses.beat(seen, after);
            assert_eq!(pauses.misses(seen, after), seen != &both);
        }
        assert!(!pauses.must_retry(&both, false, after));
        assert!(pauses.must_retry(&both, true, after) && pauses.must_retry(&one, false, after));
        for beats in 1..=15 {
            assert!(pauses.misses(&one, after.plus(BEAT_INTERVAL * (beats - 1))));
            pauses.beat(&one, after.plus(BEAT_INTERVAL * beats));
        }
        assert!(!pauses.must_retry(&one, true, after.plus(RETURN_TIMEOUT)), "not for ever");
    }

    #[test]
    fn a_node_that_was_alone_has_missed_nothing() {
        let pauses = Pauses::new(view(&[]), START, Counter::default());
        assert_eq!(pauses.count(START.plus(Duration::from_secs(30))), 0);
    }
}
