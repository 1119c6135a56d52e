//! Gathers the questions that every database of a cluster is asked about every reader, so that they share statements.
//!
//! Their number does not fall when a database is added, and a statement costs the server many times as much as one more
//! row in it. So they are answered in rounds. A question waits only if a round has just begun, and a reader that goes
//! through a long backlog waits only for a few of its pages.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::domain::mailbox::MailboxKey;
use crate::runtime::supervisor::Supervisor;
use crate::store::StoreError;

/// The least time between two rounds, for each statement that a round takes.
const INTERVAL: Duration = Duration::from_millis(50);

/// So many questions about one mailbox wait within [`MEMORY`]. Further ones are answered at once.
const MAX_WAITS: u8 = 3;
const MEMORY: Duration = Duration::from_secs(1);

/// Most mailboxes whose questions are counted.
const MAX_RECENT: usize = 1 << 13;

/// The rounds for one kind of question. The server's permits bound the questions in them.
pub struct Gathering {
    state: Arc<Mutex<State>>,
    interval: Duration,
    supervisor: Supervisor,
}

struct State {
    waiting: Vec<BoxFuture<'static, ()>>,
    next_round: Instant,
    recent: HashMap<MailboxKey, u8>,
    forget_at: Instant,
}

impl State {
    fn has_waited_enough(&mut self, mailbox: MailboxKey, now: Instant) -> bool {
        if now >= self.forget_at || self.recent.len() >= MAX_RECENT {
            (self.recent, self.forget_at) = (HashMap::new(), now + MEMORY);
        }
        let questions = self.recent.entry(mailbox).or_default();
        *questions = questions.saturating_add(1);
        *questions > MAX_WAITS
    }
}

impl Gathering {
    /// For questions that take so many `statements`.
    pub fn new(supervisor: &Supervisor, statements: u32) -> Self {
        let now = Instant::now();
        let state = State { waiting: Vec::new(), next_round: now, recent: HashMap::new(), forget_at: now };
        Self { state: Arc::new(Mutex::new(state)), interval: INTERVAL * statements, supervisor: supervisor.clone() }
    }

    /// Runs a read about a mailbox in the next round.
    pub async fn run<T: Send + 'static>(
        &self,
        mailbox: MailboxKey,
        read: BoxFuture<'static, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        if self.state.lock().has_waited_enough(mailbox, Instant::now()) {
            return read.await;
        }
        let (sender, answer) = oneshot::channel();
        // The caller may have stopped waiting.
        self.add(read.map(|result| drop(sender.send(result))).boxed());
        answer.await.unwrap_or(Err(StoreError::Stopped))
    }

    fn add(&self, read: BoxFuture<'static, ()>) {
        let (is_first, due) = {
            let mut state = self.state.lock();
            state.waiting.push(read);
            (state.waiting.len() == 1, state.next_round)
        };
        if !is_first {
            return;
        }
        let (state, interval) = (self.state.clone(), self.interval);
        self.supervisor.spawn_quiet(async move {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            let round = {
                let mut state = state.lock();
                state.next_round = Instant::now() + interval;
                std::mem::take(&mut state.waiting)
            };
            // One task begins them all, so that they are in the store's queue before it takes a batch.
            join_all(round).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn questions_that_follow_a_round_wait_for_the_next() {
        let (gathering, begun) = (Gathering::new(&Supervisor::new(), 2), Instant::now());
        let ask = |name| gathering.run(MailboxKey::blobs(name), async move { Ok(begun.elapsed()) }.boxed());
        ask("a").await.unwrap();
        assert!(join_all(["b", "c"].map(ask)).await.into_iter().all(|time| time.unwrap() >= 2 * INTERVAL));
    }

    #[test]
    fn a_reader_with_many_questions_waits_only_for_the_first_of_each_second() {
        let (gathering, now) = (Gathering::new(&Supervisor::new(), 1), Instant::now());
        let mut state = gathering.state.lock();
        let mut is_exempt = |name, at| state.has_waited_enough(MailboxKey::blobs(name), at);
        assert_eq!(["a", "a", "a", "b", "a"].map(|name| is_exempt(name, now)), [false, false, false, false, true]);
        assert!(!is_exempt("a", now + MEMORY));
    }
}
