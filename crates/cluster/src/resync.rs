//! Brings other nodes and clusters up to date that may have missed something, because their link was full, down or new.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_stream::StreamMap;

use waystation_platform::backoff::Backoff;

/// Remotes that may have missed something. Their service keeps the data, and sends it.
#[derive(Debug)]
pub struct Resync<R> {
    /// Requested resyncs that have not begun, and whether each replaces the current one of its remote.
    requested: Mutex<HashMap<R, bool>>,
    changed: Notify,
}

impl<R> Default for Resync<R> {
    fn default() -> Self {
        Self { requested: Mutex::default(), changed: Notify::new() }
    }
}

impl<R: Clone + Eq + Hash + Unpin> Resync<R> {
    /// Requests a resync of a remote that may have missed something. It begins after the current one.
    pub fn request(&self, to: R) {
        self.requested.lock().entry(to).or_default();
        self.changed.notify_one();
    }

    /// Requests a resync of a remote whose link is new. The current one, which may wait for an answer on the older
    /// link, is dropped at its next await.
    pub fn restart(&self, to: R) {
        self.requested.lock().insert(to, true);
        self.changed.notify_one();
    }

    /// Withdraws the requests for a remote, because its current resync has only just begun and so serves them too.
    pub fn cancel(&self, to: &R) {
        self.requested.lock().remove(to);
    }

    /// Carries out the resyncs, one at a time for each remote: calls `send` until it returns true. The pauses in
    /// between grow from the first of `retry` to the second.
    pub async fn run<F: Future<Output = bool>>(&self, retry: (Duration, Duration), send: impl Fn(R) -> F) {
        let send = &send;
        let mut running = StreamMap::new();
        loop {
            let is_due = |to: &R, replaces: &mut bool| *replaces || !running.contains_key(to);
            let due: Vec<_> = self.requested.lock().extract_if(is_due).collect();
            for (to, _) in due {
                let remote = to.clone();
                let resync = async move {
                    let mut backoff = Backoff::new(retry.0, retry.1);
                    while !send(remote.clone()).await {
                        backoff.wait().await;
                    }
                };
                running.insert(to, Box::pin(stream::once(resync)));
            }
            tokio::select! {
                () = self.changed.notified() => {}
                Some((to, ())) = running.next() => drop(running.remove(&to)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::pin;

    use futures::poll;
    use tokio::time::Instant;

    use super::*;

    const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(8));

    #[tokio::test]
    async fn a_slow_remote_delays_neither_others_nor_its_own_next_link() {
        let (resync, begun, answer) = (Resync::default(), &RefCell::new(Vec::new()), &Notify::new());
        let mut run = pin!(resync.run(RETRY, |to: &'static str| async move {
            begun.borrow_mut().push(to);
            if to == "slow" {
                answer.notified().await;
            }
            true
        }));
        for to in ["slow", "other", "slow"] {
            resync.request(to);
            assert!(poll!(&mut run).is_pending());
        }
        assert_eq!(*begun.borrow(), ["slow", "other"]);
        answer.notify_one();
        assert!(poll!(&mut run).is_pending());
        assert_eq!(*begun.borrow(), ["slow", "other", "slow"], "it was requested again meanwhile");
        resync.restart("slow");
        assert!(poll!(&mut run).is_pending());
        assert_eq!(begun.borrow().len(), 4);
    }

    #[tokio::test]
    async fn a_remote_that_is_gone_is_sent_to_once_for_each_request() {
        let (resync, sent) = (Resync::default(), &Cell::new(0));
        let mut run = pin!(resync.run(RETRY, |_| async move {
            sent.set(sent.get() + 1);
            true
        }));
        for requests in 1..=2 {
            resync.request("gone");
            assert!(poll!(&mut run).is_pending());
            assert_eq!(sent.get(), requests);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_remote_is_sent_to_until_it_has_all() {
        const ATTEMPTS: usize = 50;
        let (resync, attempts) = (Resync::default(), &RefCell::new(Vec::new()));
        resync.request("full");
        let run = resync.run(RETRY, |_| async move {
            attempts.borrow_mut().push(Instant::now());
            attempts.borrow().len() == ATTEMPTS
        });
        tokio::time::timeout(100 * RETRY.1, run).await.unwrap_err();
        let pauses: Vec<_> = attempts.borrow().windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(pauses.len(), ATTEMPTS - 1);
        let longest = *pauses.iter().max().unwrap();
        assert!(pauses[0] <= RETRY.0 && RETRY.1 / 2 < longest && longest <= RETRY.1, "{pauses:?}");
    }
}
