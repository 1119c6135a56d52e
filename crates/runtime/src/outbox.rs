//! The send queue of one client's connection, bounded by bytes.
//!
//! A relay has many connections of which few are busy, so an idle outbox owns no buffer. Pushing never waits: a client
//! that reads too slowly to keep its outbox below the limit is disconnected, and counted. What it holds is charged
//! to the node's [budget](super::budget).

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::ack_delay::AckDelay;
use super::budget::{Account, Budget, Direction, Permit, SMALL_BYTES};

/// The longest wait of an acknowledgment for the next message, in milliseconds. That of TCP is 40 to 200 on Linux.
const ACK_DELAY_MILLIS: u64 = 50;

/// A message to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outgoing {
    /// A text message.
    Text(Utf8Bytes),
    /// A binary message.
    Binary(Bytes),
}

impl Outgoing {
    /// Length of the payload in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Binary(bytes) => bytes.len(),
        }
    }

    /// Whether the payload is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Why a message was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PushError {
    /// The client reads too slowly, and is being disconnected.
    #[error("the reader is too slow")]
    Full,
    /// The connection is closing or closed.
    #[error("the connection is closed")]
    Closed,
}

/// The connection's next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Write this message.
    Write(Outgoing),
    /// Send a ping and expect a reply.
    Probe,
    /// Close with this code and reason, because everything has been written.
    Close(u16, &'static str),
    /// Disconnect, because the client reads too slowly.
    Overflow,
    /// Disconnect without a close frame, for this reason.
    Cut(&'static str),
}

/// A handle of the queue. Clones share it.
#[derive(Debug, Clone)]
pub struct Outbox {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    queue: Mutex<Queue>,
    waker: AtomicWaker,
    /// Wakes the task that waits for room, or for its messages to be written.
    progress: AtomicWaker,
    limit: usize,
    account: Account,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Outgoing>,
    bytes: usize,
    /// Bytes that were queued, taken by the connection, and written by it, since the connection opened.
    queued: u64,
    taken: u64,
    written: u64,
    /// The charge for the bytes that are queued and not written, unless they are few.
    charge: Option<Box<Permit>>,
    /// Whether a task waits for room.
    awaits_room: bool,
    /// Is set while the connection's own task waits for room.
    own_waker: Option<Waker>,
    ack_delay: AckDelay<ACK_DELAY_MILLIS>,
    /// Whether the connection waits for the throttle, and will be woken by its verdict.
    is_throttled: bool,
    probe: bool,
    end: Option<Next>,
    gone: bool,
    is_turned_away: bool,
}

/// When a message is written, and what follows it.
#[derive(Debug)]
pub enum Timing {
    /// As soon as possible.
    Now,
    /// With the next message, if the connection is busy.
    Delayed,
    /// With the next message or at the end of the wait, if the connection waits for the throttle. Each write takes time
    /// that such a node is short of.
    AfterThrottle,
    /// Now, and as the last message.
    Before(Next),
}

/// Most message slots that stay allocated when the queue becomes empty.
const SPARE_SLOTS: usize = 64;

impl Queue {
    fn is_closed(&self) -> bool {
        self.gone || self.end.is_some()
    }

    fn has_room(&self, bytes: usize, limit: usize) -> bool {
        self.is_closed() || self.bytes == 0 || self.bytes + bytes <= limit / 2
    }
}

impl Outbox {
    /// Creates an outbox that holds at most `limit` bytes, which count against no budget.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self::with_account(limit, Budget::unlimited().account(()))
    }

    /// The account that the connection's memory is charged to.
    #[must_use]
    pub fn account(&self) -> &Account {
        &self.inner.account
    }

    /// Creates an outbox that holds at most `limit` bytes, and charges them to `account`.
    #[must_use]
    pub fn with_account(limit: usize, account: Account) -> Self {
        Self {
            inner: Arc::new(Inner {
                queue: Mutex::default(),
                waker: AtomicWaker::new(),
                progress: AtomicWaker::new(),
                limit,
                account,
            }),
        }
    }

    /// Queues a message.
    ///
    /// # Errors
    /// [`PushError::Full`] if it exceeds the limit, which disconnects the client; [`PushError::Closed`] if the
    /// connection is closing.
    pub fn push(&self, message: Outgoing) -> Result<(), PushError> {
        self.push_with(message, Timing::Now)
    }

    /// Queues a message that need not be written at once.
    ///
    /// # Errors
    /// As [`Outbox::push`].
    pub fn push_with(&self, message: Outgoing, timing: Timing) -> Result<(), PushError> {
        let mut queue = self.inner.queue.lock();
        if queue.is_closed() {
            return Err(PushError::Closed);
        }
        let bytes_before = queue.bytes;
        let is_full = bytes_before + message.len() > self.inner.limit;
        // Messages from other nodes cannot wait for the budget, because they would hold up their link.
        if is_full || (message.len() > SMALL_BYTES && self.account().budget().is_overdrawn()) {
            self.disconnect(queue, if is_full { Next::Overflow } else { Next::Cut("memory") });
            return Err(PushError::Full);
        }
        queue.bytes += message.len();
        queue.queued += message.len() as u64;
        queue.messages.push_back(message);
        self.update_charge(&mut queue);
        let mut must_wake = true;
        match timing {
            Timing::Delayed => must_wake = queue.ack_delay.ack_queued(bytes_before),
            Timing::AfterThrottle if queue.is_throttled && queue.bytes <= SMALL_BYTES => must_wake = false,
            Timing::Now | Timing::AfterThrottle => queue.ack_delay.message_queued(),
            Timing::Before(end) => queue.end = Some(end),
        }
        drop(queue);
        if must_wake {
            self.inner.waker.wake();
        }
        Ok(())
    }

    /// Queues an acknowledgment. On a busy connection it waits a moment, to share a write with the next message.
    ///
    /// # Errors
    /// As [`Outbox::push`].
    pub fn acknowledge(&self, text: Utf8Bytes) -> Result<(), PushError> {
        self.push_with(Outgoing::Text(text), Timing::Delayed)
    }

    /// For the connection: says whether it waits for the throttle. It must poll the outbox when the wait has ended.
    pub fn set_throttled(&self, is_throttled: bool) {
        self.inner.queue.lock().is_throttled = is_throttled;
    }

    /// For the connection, before it closes: acknowledgments wait no longer.
    pub fn release_acks(&self) {
        self.inner.queue.lock().ack_delay.release();
    }

    /// Queues a text message.
    ///
    /// # Errors
    /// As [`Outbox::push`].
    pub fn text(&self, text: impl Into<Utf8Bytes>) -> Result<(), PushError> {
        self.push(Outgoing::Text(text.into()))
    }

    /// Queues a text message and the close after it, in one step: the connection never finds one without the other.
    ///
    /// # Errors
    /// As [`Outbox::push`].
    pub fn text_and_close(&self, text: impl Into<Utf8Bytes>, code: u16, reason: &'static str) -> Result<(), PushError> {
        self.push_with(Outgoing::Text(text.into()), Timing::Before(Next::Close(code, reason)))
    }

    /// Whether to queue a message of `bytes` now that is not urgent: half of the limit is reserved for urgent ones.
    /// True for any length if the queue is empty, and if the connection has ended, because pushing then fails anyway.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        self.inner.queue.lock().has_room(bytes, self.inner.limit)
    }

    /// Waits until [`Outbox::has_room`]. This is only for the connection's own task, which needs no news of its end.
    pub fn poll_room(&self, context: &Context<'_>, bytes: usize) -> Poll<()> {
        let mut queue = self.inner.queue.lock();
        queue.own_waker = (!queue.has_room(bytes, self.inner.limit)).then(|| context.waker().clone());
        if queue.own_waker.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Waits until a message of `bytes` that is not urgent should be queued: when the queue is empty, or when it holds
    /// at most `window` bytes with this message (and never more than half of the limit). Returns at once if the
    /// connection has ended.
    ///
    /// Only one task at a time may wait here or in [`Outbox::flushed`].
    pub async fn wait_for_room(&self, bytes: usize, window: usize) {
        let window = window.min(self.inner.limit / 2);
        let outcome = |queue: &mut Queue| {
            queue.awaits_room = !queue.is_closed() && queue.bytes > 0 && queue.bytes + bytes > window;
            (!queue.awaits_room).then_some(())
        };
        poll_fn(|context| self.poll_progress(context, outcome)).await;
    }

    /// Waits until everything queued so far has been written to the socket. Returns false if the connection ended
    /// before.
    pub async fn flushed(&self) -> bool {
        let position = self.inner.queue.lock().queued;
        let outcome = |queue: &mut Queue| match queue.written >= position {
            true => Some(true),
            false => (queue.gone || matches!(queue.end, Some(Next::Overflow | Next::Cut(_)))).then_some(false),
        };
        poll_fn(|context| self.poll_progress(context, outcome)).await
    }

    fn poll_progress<T>(&self, context: &mut Context<'_>, outcome: impl Fn(&mut Queue) -> Option<T>) -> Poll<T> {
        self.inner.progress.register(context.waker());
        outcome(&mut self.inner.queue.lock()).map_or(Poll::Pending, Poll::Ready)
    }

    /// For the connection: everything taken so far has been written, except for messages of `held` bytes.
    pub fn wrote(&self, held: usize) {
        let mut queue = self.inner.queue.lock();
        queue.written = queue.written.max(queue.taken.saturating_sub(held as u64));
        self.update_charge(&mut queue);
        drop(queue);
        self.inner.progress.wake();
    }

    fn update_charge(&self, queue: &mut Queue) {
        // The charge changes in steps, so that most short messages do not touch the budget.
        let bytes = (queue.bytes + (queue.taken - queue.written) as usize).next_multiple_of(SMALL_BYTES);
        match &mut queue.charge {
            charge if bytes <= SMALL_BYTES => *charge = None,
            Some(charge) => charge.resize(bytes),
            charge => *charge = Some(Box::new(self.account().charge(Direction::Outgoing, bytes))),
        }
    }

    /// Most bytes that the outbox holds.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.inner.limit
    }

    /// Disconnects without a close frame and drops the queue. This takes effect even after [`Outbox::close`].
    pub fn cut(&self, reason: &'static str) {
        self.disconnect(self.inner.queue.lock(), Next::Cut(reason));
    }

    /// Drops the queued messages, makes `end` the connection's next step, and wakes all who wait.
    fn disconnect(&self, mut queue: MutexGuard<'_, Queue>, end: Next) {
        queue.messages = VecDeque::new();
        queue.bytes = 0;
        queue.end = Some(end);
        drop(queue);
        self.inner.waker.wake();
        self.inner.progress.wake();
    }

    /// Sends a ping once everything queued has been written. A client that does not reply is disconnected.
    pub fn probe(&self) {
        self.inner.queue.lock().probe = true;
        self.inner.waker.wake();
    }

    /// Closes the connection once everything queued has been written. Only the first call has an effect.
    pub fn close(&self, code: u16, reason: &'static str) {
        self.inner.queue.lock().end.get_or_insert(Next::Close(code, reason));
        self.inner.waker.wake();
    }

    /// Like [`Outbox::close`], but frees the connection without waiting for the client's close.
    pub fn turn_away(&self, code: u16, reason: &'static str) {
        self.inner.queue.lock().is_turned_away = true;
        self.close(code, reason);
    }

    /// Whether [`Outbox::turn_away`] was called.
    #[must_use]
    pub fn is_turned_away(&self) -> bool {
        self.inner.queue.lock().is_turned_away
    }

    /// Bytes in the queue.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.inner.queue.lock().bytes
    }

    /// Whether the outbox accepts no more messages.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.queue.lock().is_closed()
    }

    /// The connection has ended: drops the queue, and refuses further messages.
    pub fn abandon(&self) {
        let mut queue = self.inner.queue.lock();
        queue.gone = true;
        queue.charge = None;
        queue.taken = queue.written;
        queue.messages = VecDeque::new();
        queue.bytes = 0;
        drop(queue);
        self.inner.progress.wake();
    }

    /// For the connection: its task is running, so it need not be woken until it has called [`Outbox::poll_next`] or
    /// [`Outbox::poll_closed`] again.
    pub fn unregister_waker(&self) {
        self.inner.waker.take();
    }

    /// For the connection: frees the queue's memory, if it is empty. Call this now and then, because most connections
    /// are idle.
    pub fn free_memory(&self) {
        let mut queue = self.inner.queue.lock();
        if queue.messages.is_empty() {
            queue.messages = VecDeque::new();
        }
    }

    /// For the connection, while it cannot write: waits until the outbox accepts no more messages.
    pub fn poll_closed(&self, context: &mut Context<'_>) -> Poll<()> {
        self.inner.waker.register(context.waker());
        if self.is_closed() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// For the connection: its next step. Only one task at a time may wait here.
    pub fn poll_next(&self, context: &mut Context<'_>) -> Poll<Next> {
        self.inner.waker.register(context.waker());
        let mut queue = self.inner.queue.lock();
        if queue.end.is_none() {
            ready!(queue.ack_delay.poll_due(context));
        }
        if let Some(message) = queue.messages.pop_front() {
            queue.bytes -= message.len();
            queue.taken += message.len() as u64;
            if std::mem::take(&mut queue.awaits_room) {
                self.inner.progress.wake();
            }
            queue.own_waker.take().into_iter().for_each(Waker::wake);
            if queue.messages.is_empty() && queue.messages.capacity() > SPARE_SLOTS {
                queue.messages = VecDeque::new();
            }
            return Poll::Ready(Next::Write(message));
        }
        if let Some(end) = &queue.end {
            return Poll::Ready(end.clone());
        }
        if std::mem::take(&mut queue.probe) { Poll::Ready(Next::Probe) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests;
