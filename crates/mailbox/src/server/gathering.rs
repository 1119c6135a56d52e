//! Batches other nodes' queries to this node's PostgreSQL database, so that many queries share one SQL statement.
//!
//! In a cluster with several stores, every database is asked about every new session, so adding a database does not
//! reduce the number of queries that each one gets. A statement costs the server far more than an extra row in a
//! statement does. Queries are therefore collected and run together in *rounds*, with a minimum interval between them.
//!
//! A query waits only if the previous round began within that interval. A session that reads a long backlog waits only
//! for its first few queries in each second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use waystation_domain::mailbox::MailboxKey;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::StoreError;

/// Minimum time between two rounds, for each SQL statement that a round needs.
const INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of queries about one mailbox that wait for a round in each [`COUNT_PERIOD`]. Further queries run at
/// once.
const MAX_WAITS: u8 = 3;
const COUNT_PERIOD: Duration = Duration::from_secs(1);

/// Maximum number of mailboxes whose queries are counted. When it is reached, all counts are reset.
const MAX_RECENT: usize = 1 << 13;

/// Batches one kind of query. The size of a round is bounded by the server's limit on concurrent requests.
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
    /// Counts a query about a mailbox, and returns true if the mailbox has exceeded [`MAX_WAITS`].
    fn may_skip_round(&mut self, mailbox: MailboxKey, now: Instant) -> bool {
        if now >= self.forget_at || self.recent.len() >= MAX_RECENT {
            (self.recent, self.forget_at) = (HashMap::new(), now + COUNT_PERIOD);
        }
        let questions = self.recent.entry(mailbox).or_default();
        *questions = questions.saturating_add(1);
        *questions > MAX_WAITS
    }
}

impl Gathering {
    /// Creates the batcher for a kind of query that needs this many SQL `statements`.
    pub fn new(supervisor: &Supervisor, statements: u32) -> Self {
        let now = Instant::now();
        let state = State { waiting: Vec::new(), next_round: now, recent: HashMap::new(), forget_at: now };
        Self { state: Arc::new(Mutex::new(state)), interval: INTERVAL * statements, supervisor: supervisor.clone() }
    }

    /// Runs a read of a mailbox in the next round, or at once if the mailbox has waited for several rounds recently.
    pub async fn run<T: Send + 'static>(
        &self,
        mailbox: MailboxKey,
        read: BoxFuture<'static, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        if self.state.lock().may_skip_round(mailbox, Instant::now()) {
            return read.await;
        }
        let (sender, answer) = oneshot::channel();
        // The caller may have stopped waiting.
        self.add(read.map(|result| drop(sender.send(result))).boxed());
        answer.await.unwrap_or(Err(StoreError::Stopped))
    }

    /// Adds a read to the next round. The first read of a round spawns the task that runs the round.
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
            // Start all reads from one task, so that they are all in the store's queue before the store takes its next
            // batch.
            join_all(round).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn questions_that_follow_a_round_wait_for_the_next() {
        let (gathering, begun) = (Gathering::new(&Supervisor::new(), 2), Instant::now());
        let ask = |name| gathering.run(MailboxKey::blobs(name), async move { Ok(begun.elapsed()) }.boxed());
        assert_eq!(ask("a").await, Ok(Duration::ZERO));
        assert_eq!(join_all(["b", "c"].map(ask)).await, [Ok(2 * INTERVAL), Ok(2 * INTERVAL)]);
    }

    #[test]
    fn a_reader_with_many_questions_waits_only_for_the_first_of_each_second() {
        let (gathering, now) = (Gathering::new(&Supervisor::new(), 1), Instant::now());
        let mut state = gathering.state.lock();
        let mut is_exempt = |name, at| state.may_skip_round(MailboxKey::blobs(name), at);
        assert_eq!(["a", "a", "a", "b", "a"].map(|name| is_exempt(name, now)), [false, false, false, false, true]);
        assert!(!is_exempt("a", now + COUNT_PERIOD));
    }
}
