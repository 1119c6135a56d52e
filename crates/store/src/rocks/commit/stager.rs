//! Changes that are staged and not yet written: the group that is being staged, and the one in flight below it.

use std::collections::VecDeque;
use std::mem;

use super::{Change, Entry};
use crate::StoreError;
use crate::backend::Size;
use crate::stage::{Changes, Engine, Stage};
use waystation_observe::log_limiter;

/// A group is full once it has this many writes, or this many changes.
const GROUP_WRITES: usize = 2048;

/// A group is full once it has this many bytes.
const GROUP_BYTES: usize = 1 << 20;

/// While a group is being written, the helper stages the next in steps of this many changes: waking it for every change
/// would cost more than staging it.
const CHUNK: usize = 16;

/// Changes that are written and answered together.
#[derive(Default)]
pub(super) struct Group {
    changes: Vec<Box<dyn Change>>,
    /// How many of them write anything.
    committed: usize,
    writes: usize,
    bytes: usize,
    bytes_in_queue: usize,
}

impl Group {
    fn push(&mut self, size: Size, change: Box<dyn Change>) {
        self.writes += size.writes;
        self.bytes += size.bytes;
        self.bytes_in_queue += size.in_queue();
        self.changes.push(change);
    }

    /// Bytes of the queue that its changes use until they are answered.
    pub(super) fn bytes_in_queue(&self) -> usize {
        self.bytes_in_queue
    }

    /// Answers all callers with the result of the write.
    pub(super) fn answer(self, written: &Result<(), StoreError>) {
        self.changes.into_iter().for_each(|change| change.answer(written));
    }

    fn is_full(&self) -> bool {
        self.writes >= GROUP_WRITES || self.bytes >= GROUP_BYTES || self.changes.len() >= GROUP_WRITES
    }
}

/// A group, and the result of writing it.
pub(super) type WrittenGroup = (Group, Result<(), StoreError>);

/// The next step of the committing thread.
pub(super) enum Next {
    /// Write these changes; the number says how many callers' changes they contain.
    Write(Changes, usize),
    /// Answer this group; it writes nothing.
    Answer(Group),
}

/// The staged changes. If no group is in flight and [`Stager::next`] has returned `None`, nothing is staged.
pub(super) struct Stager<'a> {
    engine: &'a dyn Engine,
    stage: Stage<'a>,
    /// Taken from the queue, and not yet staged.
    backlog: VecDeque<Entry>,
    /// The group that is being staged.
    group: Group,
    /// The group that is being written.
    in_flight: Option<Group>,
    /// Memory for the next group.
    spare: Changes,
}

impl<'a> Stager<'a> {
    pub(super) fn new(engine: &'a dyn Engine) -> Self {
        let stage = Stage::new(engine);
        let backlog = VecDeque::new();
        let group = Group::default();
        Self { engine, stage, backlog, group, in_flight: None, spare: Changes::default() }
    }

    /// Takes changes from the queue, in order.
    pub(super) fn take(&mut self, waiting: impl Iterator<Item = Entry>) {
        self.backlog.extend(waiting);
    }

    /// Whether no change has been taken since the last group.
    pub(super) fn is_empty(&self) -> bool {
        self.backlog.is_empty() && self.group.changes.is_empty()
    }

    /// How many changes must wait before the helper is woken while a group is in flight.
    pub(super) fn wake_threshold(&self) -> usize {
        if self.group.is_full() { usize::MAX } else { CHUNK }
    }

    /// Stages changes from the backlog until the group is full. Returns those that are refused, with the reason.
    pub(super) fn stage(&mut self) -> Option<WrittenGroup> {
        let starts_group = self.in_flight.is_none() && self.group.changes.is_empty() && !self.backlog.is_empty();
        if starts_group && let Err(error) = self.engine.ready() {
            let mut refused = Group::default();
            self.backlog.drain(..).for_each(|Entry { size, change, .. }| refused.push(size, change));
            return Some((refused, Err(error)));
        }
        while !self.group.is_full()
            && let Some(Entry { size, mut change, .. }) = self.backlog.pop_front()
        {
            self.group.committed += usize::from(change.stage(&mut self.stage));
            self.group.push(size, change);
        }
        None
    }

    /// Returns the next step, when no group is in flight; `None` if nothing is staged.
    pub(super) fn next(&mut self) -> Option<Next> {
        if self.group.changes.is_empty() {
            return None;
        }
        let group = mem::take(&mut self.group);
        if self.stage.is_empty() {
            return Some(Next::Answer(group));
        }
        let committed = group.committed;
        self.in_flight = Some(group);
        Some(Next::Write(self.stage.take_group(mem::take(&mut self.spare)), committed))
    }

    /// Ends the write of the group in flight; returns the changes to answer. If the write failed, they include those
    /// that were staged on top of it.
    pub(super) fn written(&mut self, changes: Changes, written: &Result<(), StoreError>) -> Group {
        self.spare = changes;
        let mut group = self.in_flight.take().unwrap_or_default();
        if let Err(error) = written {
            let mut above = mem::take(&mut self.group);
            group.changes.append(&mut above.changes);
            group.bytes_in_queue += above.bytes_in_queue;
            if let Some(left_out) = log_limiter::once_a_minute("write group") {
                let changes = group.changes.len();
                tracing::error!(%error, changes, left_out, "cannot write a group of changes to the store");
            }
            self.stage.reset();
        }
        group
    }
}
