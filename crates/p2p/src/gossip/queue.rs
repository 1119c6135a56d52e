//! The queue of messages for one peer.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use waystation_observe::metrics::Metrics;

use super::message_pool::PooledMessage;
use super::refusal::DropReason;

/// Maximum number of messages in a queue, and their total size in bytes. The largest message leaves room for others.
const MAX_MESSAGES: usize = 256;
const MAX_BYTES: usize = 2 << 20;

/// A bounded queue with one reader. It counts the messages that it drops.
pub struct Queue {
    state: Mutex<State>,
    /// Wakes the reader when there is a message or anything else to send, and when the queue is closed.
    pub changed: Notify,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct State {
    messages: VecDeque<Arc<PooledMessage>>,
    bytes: usize,
    status: Status,
}

/// Whether a queue accepts messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Status {
    #[default]
    Open,
    Paused,
    Closed,
}

impl State {
    fn pop(&mut self) -> Option<Arc<PooledMessage>> {
        let message = self.messages.pop_front();
        match &message {
            Some(message) => self.bytes -= message.bytes(),
            // Frees the memory of an empty queue, because most peers are idle.
            None => self.messages = VecDeque::new(),
        }
        message
    }
}

impl Queue {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { state: Mutex::default(), changed: Notify::new(), metrics }
    }

    /// Checks that there is room for a message of this size.
    pub fn check_room(&self, bytes: usize) -> Result<(), DropReason> {
        self.make_room(&mut self.state.lock(), bytes)
    }

    /// Adds a message.
    pub fn push(&self, message: &Arc<PooledMessage>) -> Result<(), DropReason> {
        {
            let mut state = self.state.lock();
            self.make_room(&mut state, message.bytes())?;
            state.bytes += message.bytes();
            state.messages.push_back(message.clone());
        }
        self.changed.notify_one();
        Ok(())
    }

    fn make_room(&self, state: &mut State, bytes: usize) -> Result<(), DropReason> {
        if state.status != Status::Open {
            return Err(DropReason::Shut);
        }
        // Messages that the pool has evicted make room.
        while let Some(reason) = state.messages.front().and_then(|message| message.evicted()) {
            drop(state.pop());
            reason.count(&self.metrics);
        }
        if state.messages.len() >= MAX_MESSAGES || state.bytes + bytes > MAX_BYTES {
            Err(DropReason::Full)
        } else {
            Ok(())
        }
    }

    /// Takes the next message that is not too old at `now`, with the bytes to send.
    pub fn pop(&self, now: Instant) -> Option<(Arc<PooledMessage>, Bytes)> {
        loop {
            let message = self.state.lock().pop()?;
            match message.frame(now) {
                Ok(frame) => return Some((message, frame)),
                Err(reason) => reason.count(&self.metrics),
            }
        }
    }

    /// Accepts messages again, unless the queue is closed.
    pub fn resume(&self) {
        self.set_status(Status::Open);
    }

    /// Drops all waiting messages, and accepts none until it is resumed.
    pub fn pause(&self, reason: DropReason) {
        for _ in self.set_status(Status::Paused) {
            reason.count(&self.metrics);
        }
    }

    /// Drops all waiting messages, and never accepts any again.
    pub fn close(&self) {
        self.set_status(Status::Closed);
        self.changed.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().status == Status::Closed
    }

    /// Changes the state, and returns the messages to drop.
    fn set_status(&self, status: Status) -> VecDeque<Arc<PooledMessage>> {
        let mut state = self.state.lock();
        if state.status != Status::Closed {
            state.status = status;
        }
        if status == Status::Open {
            return VecDeque::new();
        }
        state.bytes = 0;
        std::mem::take(&mut state.messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::message_pool::{MAX_AGE, MessagePool};
    use crate::gossip::refusal::QUEUE;
    use waystation_observe::metrics::Dropped;

    struct Fixture {
        metrics: Arc<Metrics>,
        pool: MessagePool,
    }

    impl Fixture {
        fn new(kib: usize) -> Self {
            let metrics = Metrics::new();
            Self { pool: MessagePool::new(kib, &metrics.p2p.gossip_waiting_bytes), metrics }
        }

        fn queue(&self) -> Queue {
            Queue::new(self.metrics.clone())
        }

        fn message(&self, bytes: usize, now: Instant) -> Arc<PooledMessage> {
            self.pool.add(vec![0; bytes].into(), now).unwrap()
        }

        fn dropped(&self, reason: &'static str) -> u64 {
            self.metrics.dropped.get_or_create(&Dropped { queue: QUEUE, reason }).get()
        }

        fn waiting_bytes(&self) -> i64 {
            self.metrics.p2p.gossip_waiting_bytes.get()
        }
    }

    #[test]
    fn a_queue_is_limited_in_messages_and_in_bytes() {
        let (fixture, now) = (Fixture::new(99), Instant::now());
        for (bytes, fit) in [(1, MAX_MESSAGES), (64 << 10, 32)] {
            let (queue, message) = (fixture.queue(), fixture.message(bytes, now));
            let accepted = (0..MAX_MESSAGES + 10).filter(|_| queue.push(&message).is_ok()).count();
            assert_eq!(accepted, fit);
            assert_eq!((queue.check_room(bytes), queue.push(&message)), (Err(DropReason::Full), Err(DropReason::Full)));
            assert!(queue.pop(now).is_some());
            assert_eq!((queue.check_room(bytes), queue.push(&message)), (Ok(()), Ok(())));
        }
    }

    #[test]
    fn a_message_in_many_queues_is_counted_once_until_the_last_drops_it() {
        let (fixture, now) = (Fixture::new(1), Instant::now());
        let queues = [(); 3].map(|()| fixture.queue());
        let message = fixture.message(7, now);
        assert!(queues.iter().all(|queue| queue.push(&message).is_ok()));
        drop(message);
        assert_eq!(queues[0].pop(now).map(|(_, frame)| frame.len()), Some(7));
        queues[1].pause(DropReason::Slow);
        assert_eq!((fixture.waiting_bytes(), fixture.dropped("slow")), (7, 1));
        queues[2].close();
        assert_eq!(fixture.waiting_bytes(), 0);
    }

    #[test]
    fn old_messages_are_dropped_and_make_room() {
        let (fixture, now) = (Fixture::new(4096), Instant::now());
        let (queue, later) = (fixture.queue(), now + MAX_AGE);
        let (old, new) = (fixture.message(2000 << 10, now), fixture.message(2000 << 10, later));
        assert_eq!((queue.push(&old), queue.push(&new)), (Ok(()), Ok(())), "the new one evicted the old one");
        assert_eq!(fixture.dropped("old"), 1);
        assert_eq!(queue.pop(later).map(|(message, _)| Arc::ptr_eq(&message, &new)), Some(true));
        queue.push(&new).unwrap();
        assert!(queue.pop(later + MAX_AGE).is_none(), "it is too old though nothing evicted it");
        assert_eq!((fixture.dropped("old"), fixture.waiting_bytes()), (2, 0));
    }

    #[test]
    fn a_slow_reader_does_not_keep_the_memory_of_the_pool() {
        let (fixture, now) = (Fixture::new(2), Instant::now());
        let (slow, reader) = (fixture.queue(), fixture.queue());
        for _ in 0..10 {
            let message = fixture.message(1 << 10, now);
            assert_eq!((slow.push(&message), reader.push(&message)), (Ok(()), Ok(())));
            drop(message);
            assert!(reader.pop(now).is_some());
            assert!(fixture.waiting_bytes() <= 2 << 10);
        }
        assert_eq!((fixture.dropped("memory"), std::iter::from_fn(|| slow.pop(now)).count()), (8, 2));
    }

    #[test]
    fn a_paused_queue_can_be_resumed_and_a_closed_one_cannot() {
        let fixture = Fixture::new(9);
        let (queue, message) = (fixture.queue(), fixture.message(1, Instant::now()));
        queue.pause(DropReason::Slow);
        assert_eq!((queue.check_room(1), queue.push(&message)), (Err(DropReason::Shut), Err(DropReason::Shut)));
        queue.resume();
        assert_eq!(queue.push(&message), Ok(()));
        assert!(queue.pop(Instant::now()).is_some());
        queue.close();
        queue.resume();
        assert_eq!(queue.push(&message), Err(DropReason::Shut));
        assert!(queue.pop(Instant::now()).is_none() && queue.is_closed());
    }
}
