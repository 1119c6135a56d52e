//! Coordinates expensive background work that runs on request, such as a compaction or a count of the store.
//!
//! One worker task does the work, one *round* at a time. All requests that arrive during a round are coalesced into the
//! next one, and callers can wait for a round's result.

use std::fmt::Display;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The requests for one kind of work, and its last round.
#[derive(Debug, Default)]
pub struct Rounds {
    wanted: Notify,
    last: watch::Sender<Option<Round>>,
}

/// A round that has ended.
#[derive(Debug, Clone)]
pub struct Round {
    /// When it began.
    pub begun: Instant,
    /// How long it took.
    pub took: Duration,
    /// Why it failed, if it did.
    pub error: Option<String>,
}

impl Rounds {
    /// Asks for a round.
    pub fn request(&self) {
        self.wanted.notify_one();
    }

    /// The last round that has ended.
    #[must_use]
    pub fn last(&self) -> Option<Round> {
        self.last.borrow().clone()
    }

    /// Waits for the end of a round that began at or after `since`, without requesting one. Returns `None` on timeout.
    pub async fn wait(&self, since: Instant, timeout: Duration) -> Option<Round> {
        let mut last = self.last.subscribe();
        let ended = last.wait_for(|last| last.as_ref().is_some_and(|last| last.begun >= since));
        tokio::time::timeout(timeout, ended).await.ok()?.ok()?.clone()
    }

    /// Requests a round, unless the last one began within `max_age`. Waits up to `timeout` for the new round, unless
    /// the duration of the last one suggests that it will not finish in time.
    pub async fn refresh(&self, max_age: Duration, timeout: Duration) {
        let (now, last) = (Instant::now(), self.last());
        if last.as_ref().is_some_and(|last| now < last.begun + max_age) {
            return;
        }
        self.request();
        if last.is_none_or(|last| last.took < timeout / 2) {
            self.wait(now, timeout).await;
        }
    }

    /// For the worker: waits for a request, or until `interval` has passed. Returns whether there was a request.
    pub async fn next(&self, interval: Duration) -> bool {
        tokio::time::timeout(interval, self.wanted.notified()).await.is_ok()
    }

    /// For the worker: does one round, and returns how long it took.
    pub async fn run<E: Display>(&self, work: impl Future<Output = Result<(), E>>) -> Duration {
        let begun = Instant::now();
        let error = work.await.err().map(|error| error.to_string());
        let took = begun.elapsed();
        self.last.send_replace(Some(Round { begun, took, error }));
        took
    }
}
