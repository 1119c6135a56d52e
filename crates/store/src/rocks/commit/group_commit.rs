//! The two threads of the group commit, and their shared state. The committing thread takes changes from the queue,
//! stages, writes and answers them. While it writes, the helper stages new changes and answers the previous group, so
//! that the disk never waits for either.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Mutex as PoisoningMutex, PoisonError};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Entry;
use super::linger::Linger;
use super::queue::{Queue, Ticket};
use super::stager::{Next, Stager, WrittenGroup};
use crate::StoreError;
use crate::stage::Engine;
use waystation_observe::metrics::StoreMetrics;

/// The state that the threads and the callers share.
#[derive(Default)]
pub(super) struct GroupCommit {
    shared: Mutex<Shared>,
    /// Wakes the committing thread.
    wake_committer: Condvar,
    /// Wakes its helper.
    wake_helper: Condvar,
    metrics: StoreMetrics,
}

/// Lock order: the [`Stager`] first, then this. So changes are staged in the order in which they arrived.
#[derive(Default)]
struct Shared {
    queue: Queue,
    /// `Some` while a group is being written: the helper stages new changes, this many at a time.
    wake_threshold: Option<usize>,
    linger: Linger,
    /// Whether the committing thread is [lingering](super::linger). It then needs to be woken only if the queue becomes
    /// due, because it has a timer.
    is_lingering: bool,
    /// Groups that the helper has to answer.
    unanswered: VecDeque<WrittenGroup>,
    /// No more changes will come.
    closed: bool,
    /// No more changes are accepted.
    ended: bool,
}

impl Shared {
    /// Returns the time until which the queued changes may wait for an urgent one, or `None` if they must be written
    /// now.
    fn lingers_until(&self) -> Option<Instant> {
        let may_wait = !self.closed && !self.ended && !self.queue.is_due();
        self.linger.deadline().filter(|deadline| may_wait && Instant::now() < *deadline)
    }
}

impl GroupCommit {
    pub(super) fn new(metrics: StoreMetrics, linger: Linger) -> Self {
        Self { shared: Mutex::new(Shared { linger, ..Shared::default() }), metrics, ..Self::default() }
    }

    /// Adds a change. Its caller keeps the returned turn until it is answered or gives up.
    pub(super) fn push(&self, entry: Entry) -> Result<Option<Turn<'_>>, StoreError> {
        let mut shared = self.shared.lock();
        if shared.ended {
            return Err(StoreError::Stopped);
        }
        if !entry.may_wait {
            shared.linger.change_arrived(Instant::now());
        }
        let waiting = shared.queue.len();
        let ticket = shared.queue.push(entry);
        self.wake(shared, waiting);
        Ok(ticket.map(|ticket| Turn { group_commit: self, ticket }))
    }

    /// Answers a group, and gives its room in the queue to others.
    fn answer(&self, (group, written): WrittenGroup) {
        let room = group.bytes_in_queue();
        group.answer(&written);
        let mut shared = self.shared.lock();
        let waiting = shared.queue.len();
        shared.queue.release(room);
        self.wake(shared, waiting);
    }

    /// Answers the group that was written last; false if there is none.
    fn answer_last(&self, last_written: &mut Option<WrittenGroup>) -> bool {
        last_written.take().map(|group| self.answer(group)).is_some()
    }

    /// Wakes the thread that takes new changes, if it sleeps, given how many there were before.
    fn wake(&self, shared: MutexGuard<'_, Shared>, before: usize) {
        if shared.is_lingering {
            let is_due = shared.queue.is_due();
            drop(shared);
            if is_due {
                self.wake_committer.notify_one();
            }
            return;
        }
        let waiting = shared.queue.len();
        let wake_threshold = shared.wake_threshold;
        drop(shared);
        let (wakes, threshold) = match wake_threshold {
            Some(threshold) => (&self.wake_helper, threshold),
            None => (&self.wake_committer, 1),
        };
        if before < threshold && waiting >= threshold {
            wakes.notify_one();
        }
    }

    /// No more changes will come: the threads end once every change is answered.
    pub(super) fn close(&self) {
        self.shared.lock().closed = true;
        self.wake_committer.notify_one();
    }

    /// Accepts no more changes, and ends the threads. Waiting callers are told that the store has stopped.
    fn end(&self) {
        let mut shared = self.shared.lock();
        shared.ended = true;
        let waiting = shared.queue.take_all();
        drop(shared);
        self.wake_committer.notify_one();
        self.wake_helper.notify_one();
        drop(waiting);
    }

    /// Runs the committing thread until the queue is closed and every change is answered. It ends early if the helper
    /// panics while it stages a change, because a part of that change may be staged.
    pub(super) fn run_committer(&self, stager: &PoisoningMutex<Stager<'_>>, engine: &dyn Engine) {
        let _ended = OnDrop(|| self.end());
        // The group that was written last, until it is answered.
        let mut last_written = None;
        loop {
            let Ok(mut staged) = stager.lock() else {
                self.answer_last(&mut last_written);
                return;
            };
            let mut shared = self.shared.lock();
            if staged.is_empty() && shared.lingers_until().is_some() {
                drop((shared, staged));
                self.answer_last(&mut last_written);
                self.linger();
                continue;
            }
            staged.take(shared.queue.drain());
            drop(shared);
            if let Some(refused) = staged.stage() {
                self.answer(refused);
            }
            match staged.next() {
                Some(Next::Write(changes, committed)) => {
                    let mut shared = self.shared.lock();
                    shared.wake_threshold = Some(staged.wake_threshold());
                    let is_helped = last_written.is_some() && !shared.ended;
                    if is_helped {
                        shared.unanswered.extend(last_written.take());
                    }
                    drop((shared, staged));
                    if is_helped {
                        self.wake_helper.notify_one();
                    }
                    self.answer_last(&mut last_written);
                    let begun = Instant::now();
                    let written = engine.write(&changes);
                    if written.is_ok() {
                        self.metrics.wrote(committed, begun.elapsed());
                    }
                    let mut staged = stager.lock().unwrap_or_else(PoisonError::into_inner);
                    self.shared.lock().wake_threshold = None;
                    last_written = Some((staged.written(changes, &written), written));
                    // Nothing is staged before the failed changes are dropped, because later ones may depend on them.
                    if let Some(failed) = last_written.take_if(|(_, written)| written.is_err()) {
                        self.answer(failed);
                    }
                }
                Some(Next::Answer(group)) => {
                    drop(staged);
                    self.answer_last(&mut last_written);
                    self.answer((group, Ok(())));
                }
                None => {
                    drop(staged);
                    if !self.answer_last(&mut last_written) && !self.wait_for_change() {
                        return;
                    }
                }
            }
        }
    }

    /// Blocks until an urgent change arrives, the queue becomes due for another reason, or the time for lingering is
    /// over.
    fn linger(&self) {
        let mut shared = self.shared.lock();
        shared.is_lingering = true;
        while let Some(deadline) = shared.lingers_until() {
            self.wake_committer.wait_until(&mut shared, deadline);
        }
        shared.is_lingering = false;
    }

    /// Waits for a change; false once no more will come.
    fn wait_for_change(&self) -> bool {
        let mut shared = self.shared.lock();
        while shared.queue.len() == 0 {
            if shared.closed || shared.ended {
                return false;
            }
            self.wake_committer.wait(&mut shared);
        }
        true
    }

    /// Runs the helper until the committing thread ends.
    pub(super) fn run_helper(&self, stager: &PoisoningMutex<Stager<'_>>) {
        let _ended = OnDrop(|| {
            self.end();
            // Groups are left here only if this thread panics.
            drop(mem::take(&mut self.shared.lock().unanswered));
        });
        while let Some(task) = self.next_task() {
            match task {
                HelperTask::Answer(group) => self.answer(group),
                HelperTask::Stage => {
                    let Ok(mut staged) = stager.lock() else { return };
                    let mut shared = self.shared.lock();
                    // Otherwise the committing thread takes them.
                    if shared.wake_threshold.is_some() {
                        staged.take(shared.queue.drain());
                        drop(shared);
                        if let Some(refused) = staged.stage() {
                            self.answer(refused);
                        }
                        let mut shared = self.shared.lock();
                        shared.wake_threshold = shared.wake_threshold.map(|_| staged.wake_threshold());
                    }
                }
            }
        }
    }

    fn next_task(&self) -> Option<HelperTask> {
        let mut shared = self.shared.lock();
        loop {
            if let Some(group) = shared.unanswered.pop_front() {
                return Some(HelperTask::Answer(group));
            }
            if shared.ended {
                return None;
            }
            if shared.wake_threshold.is_some_and(|wake_threshold| shared.queue.len() >= wake_threshold) {
                return Some(HelperTask::Stage);
            }
            self.wake_helper.wait(&mut shared);
        }
    }
}

/// The next step of the helper.
enum HelperTask {
    Answer(WrittenGroup),
    Stage,
}

/// The turn of a change that waits for room in the queue. If the caller drops it, the change is taken back.
pub(super) struct Turn<'a> {
    group_commit: &'a GroupCommit,
    ticket: Ticket,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut shared = self.group_commit.shared.lock();
        let waiting = shared.queue.len();
        let cancelled = shared.queue.cancel(self.ticket);
        self.group_commit.wake(shared, waiting);
        drop(cancelled);
    }
}

/// Runs a closure when dropped, also if the thread panics.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
