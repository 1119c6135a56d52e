//! Group commit: waiting changes are collected, written with one sync, and answered together.
//!
//! A sync costs the disk a few hundred µs however much data it writes, so the more callers wait, the more share one
//! sync. A group is written as soon as the previous one is, with the changes that have arrived by then. Only changes
//! that are not urgent [wait for others to join](linger), and only on a busy store.
//!
//! Changes are staged one after the other, each on top of all before it, so callers need no locks and a condition can
//! never hold for two of them. While one thread writes a group, another stages the next on top of it. A change is
//! answered only after its group and all groups below it are synced. If a write fails, all changes in the group and all
//! staged on top of it fail too, even those that were refused: the earlier change that caused the refusal was not
//! written. Until the engine says that a write may succeed again, changes are refused without being staged.

mod group_commit;
mod linger;
mod queue;
mod stager;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;

use self::group_commit::GroupCommit;
use self::linger::Linger;
use self::stager::Stager;
use crate::StoreError;
use crate::backend::{Outcome, Size};
use crate::stage::{Engine, Stage};
use waystation_observe::metrics::StoreMetrics;

/// The handle of the committing threads. Dropping it waits until every change is written and answered.
pub(super) struct Committer {
    group_commit: Arc<GroupCommit>,
    /// `None` only while it is being dropped.
    thread: Option<JoinHandle<()>>,
}

impl Committer {
    /// Starts the threads.
    pub(super) fn start(engine: Arc<dyn Engine>, metrics: StoreMetrics) -> io::Result<Self> {
        Self::start_with(engine, metrics, Linger::default())
    }

    fn start_with(engine: Arc<dyn Engine>, metrics: StoreMetrics, linger: Linger) -> io::Result<Self> {
        let group_commit = Arc::new(GroupCommit::new(metrics, linger));
        let (started, is_started) = mpsc::channel();
        let thread = thread::Builder::new().name("store-commit".to_owned()).spawn({
            let group_commit = group_commit.clone();
            move || run(&group_commit, &*engine, &started)
        })?;
        // The channel closes without a message only if the thread has panicked.
        is_started.recv().unwrap_or(Ok(()))?;
        Ok(Self { group_commit, thread: Some(thread) })
    }

    /// Applies a change, and returns its result once it is durable. Waits while the queue is full. Changes are applied
    /// in the order in which these futures were first polled.
    pub(super) async fn commit<T, F>(&self, size: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        self.apply(size, false, change).await
    }

    /// Like [`Committer::commit`], for a change that may [wait](linger) for the next one.
    pub(super) async fn commit_soon<T, F>(&self, size: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        self.apply(size, true, change).await
    }

    async fn apply<T, F>(&self, size: Size, may_wait: bool, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        let change = Box::new(Waiting { change: Some(change), staged: None, answer });
        let _turn = self.group_commit.push(Entry { size, may_wait, change })?;
        answered.await.map_err(|_| StoreError::Stopped)?
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.group_commit.close();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("a committing thread of the store panicked; changes without an answer may be lost");
        }
    }
}

/// Runs both threads: the committing one, which is this, and its helper.
fn run(group_commit: &GroupCommit, engine: &dyn Engine, started: &mpsc::Sender<io::Result<()>>) {
    let stager = Mutex::new(Stager::new(engine));
    thread::scope(|scope| {
        let helper = thread::Builder::new().name("store-stage".to_owned());
        let helper = helper.spawn_scoped(scope, || group_commit.run_helper(&stager)).map(drop);
        let has_no_helper = helper.is_err();
        // Nobody receives this if the caller has given up.
        let _ = started.send(helper);
        if !has_no_helper {
            group_commit.run_committer(&stager, engine);
        }
    });
    engine.end_writes();
}

/// A change in the queue.
struct Entry {
    size: Size,
    may_wait: bool,
    change: Box<dyn Change>,
}

/// A change, whatever the type of its result.
trait Change: Send {
    /// Stages the change; returns whether it writes anything.
    fn stage(&mut self, stage: &mut Stage<'_>) -> bool;

    /// Answers the caller, given the result of writing its group; with an error if the change was not staged.
    fn answer(self: Box<Self>, written: &Result<(), StoreError>);
}

struct Waiting<T, F> {
    /// `None` once it is staged.
    change: Option<F>,
    /// `Some` once it is staged.
    staged: Option<Result<T, StoreError>>,
    answer: oneshot::Sender<Result<T, StoreError>>,
}

impl<T, F> Change for Waiting<T, F>
where
    T: Send + 'static,
    F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send,
{
    fn stage(&mut self, stage: &mut Stage<'_>) -> bool {
        let Some(change) = self.change.take() else { return false };
        let outcome = change(stage);
        let is_committed = matches!(outcome, Ok(Outcome::Commit(_)));
        if is_committed {
            stage.commit()
        } else {
            stage.rollback()
        }
        self.staged = Some(outcome.map(|(Outcome::Commit(value) | Outcome::Rollback(value))| value));
        is_committed
    }

    fn answer(self: Box<Self>, written: &Result<(), StoreError>) {
        let staged = self.staged.unwrap_or(Err(StoreError::Stopped));
        // A caller that stopped waiting does not receive this; its change stands all the same.
        drop(self.answer.send(written.clone().and(staged)));
    }
}
