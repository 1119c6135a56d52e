//! Limits the memory and the age of all messages that wait to be sent to peers.
//!
//! A message is in memory once, however many queues it is in. It is evicted in all of them when it is too old, or when
//! it is the oldest and a new message needs its memory. So a peer that reads slowly or not at all misses messages, but
//! does not take memory from others for longer than that.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::rate_limiter::kib;
use super::refusal::DropReason;

pub const MAX_AGE: Duration = Duration::from_secs(20);

/// The list is cleaned of messages that are gone when it has grown to this length, and to twice its length after the
/// last time.
const MIN_CLEAN_LENGTH: usize = 1024;

/// A message that is sent to many peers.
#[derive(Debug)]
pub struct PooledMessage {
    bytes: usize,
    created: Instant,
    /// The content, or the reason why the message was evicted.
    content: Mutex<Result<Content, DropReason>>,
}

#[derive(Debug)]
struct Content {
    frame: Bytes,
    gauge: Gauge,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Content {
    fn drop(&mut self) {
        self.gauge.dec_by(self.frame.len() as i64);
    }
}

impl PooledMessage {
    /// Its length, even after it was evicted.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes to send at `now`: an RPC with its length prefix.
    ///
    /// # Errors
    /// Why the message was evicted.
    pub fn frame(&self, now: Instant) -> Result<Bytes, DropReason> {
        if self.is_old(now) {
            self.evict(DropReason::Old);
        }
        self.content.lock().as_ref().map(|content| content.frame.clone()).map_err(|reason| *reason)
    }

    /// Why the message was evicted, if it was.
    pub fn evicted(&self) -> Option<DropReason> {
        self.content.lock().as_ref().err().copied()
    }

    fn is_old(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.created) >= MAX_AGE
    }

    fn evict(&self, reason: DropReason) {
        let mut content = self.content.lock();
        if content.is_ok() {
            *content = Err(reason);
        }
    }
}

/// All messages that wait to be sent.
#[derive(Debug)]
pub struct MessagePool {
    /// Total capacity in KiB, and the free part of it.
    kib: usize,
    free_kib: Arc<Semaphore>,
    messages: Mutex<Messages>,
    bytes: Gauge,
}

#[derive(Debug, Default)]
struct Messages {
    oldest_first: VecDeque<Weak<PooledMessage>>,
    /// The length of the list when it was last cleaned.
    cleaned_length: usize,
}

impl MessagePool {
    /// Creates a pool of this many KiB. `bytes` shows how much is used.
    pub fn new(kib: usize, bytes: &Gauge) -> Self {
        Self { kib, free_kib: Arc::new(Semaphore::new(kib)), messages: Mutex::default(), bytes: bytes.clone() }
    }

    /// Adds a message that waits from `now` on, and evicts the oldest ones if it needs their memory. Returns `None` if
    /// it is larger than the pool.
    pub fn add(&self, frame: Bytes, now: Instant) -> Option<Arc<PooledMessage>> {
        let needed = kib(frame.len()).get();
        if needed as usize > self.kib {
            return None;
        }
        let mut messages = self.messages.lock();
        messages.expire(now);
        let permit = loop {
            match self.free_kib.clone().try_acquire_many_owned(needed) {
                Ok(permit) => break permit,
                Err(_) => messages.evict_oldest()?,
            }
        };
        self.bytes.inc_by(frame.len() as i64);
        let bytes = frame.len();
        let content = Content { frame, gauge: self.bytes.clone(), _permit: permit };
        let message = Arc::new(PooledMessage { bytes, created: now, content: Mutex::new(Ok(content)) });
        messages.push(&message);
        Some(message)
    }

    pub fn expire(&self, now: Instant) {
        self.messages.lock().expire(now);
    }
}

impl Messages {
    fn push(&mut self, message: &Arc<PooledMessage>) {
        if self.oldest_first.len() >= MIN_CLEAN_LENGTH.max(2 * self.cleaned_length) {
            self.oldest_first.retain(|known| known.strong_count() > 0);
            self.cleaned_length = self.oldest_first.len();
        }
        self.oldest_first.push_back(Arc::downgrade(message));
    }

    fn expire(&mut self, now: Instant) {
        while let Some(oldest) = self.oldest_first.front() {
            match oldest.upgrade() {
                Some(message) if !message.is_old(now) => return,
                Some(message) => message.evict(DropReason::Old),
                None => {}
            }
            self.oldest_first.pop_front();
        }
    }

    /// Evicts the oldest message. Returns `None` if there is none.
    fn evict_oldest(&mut self) -> Option<()> {
        let oldest = self.oldest_first.pop_front()?;
        if let Some(message) = oldest.upgrade() {
            message.evict(DropReason::Memory);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: usize) -> Bytes {
        vec![0; bytes].into()
    }

    #[test]
    fn the_oldest_messages_are_evicted_and_too_large_ones_refused() {
        let (gauge, now) = (Gauge::default(), Instant::now());
        let pool = MessagePool::new(4, &gauge);
        let messages: Vec<_> = (0..4).map(|_| pool.add(message(1024), now).unwrap()).collect();
        let large = pool.add(message(1500), now).unwrap();
        let evicted: Vec<_> = messages.iter().map(|message| message.evicted()).collect();
        assert_eq!(evicted, [Some(DropReason::Memory), Some(DropReason::Memory), None, None]);
        assert_eq!((messages[0].frame(now), large.frame(now)), (Err(DropReason::Memory), Ok(message(1500))));
        assert_eq!(gauge.get(), 2048 + 1500);
        assert!(pool.add(message(5000), now).is_none() && large.evicted().is_none());
        drop((messages, large));
        assert_eq!(gauge.get(), 0);
    }

    #[test]
    fn old_messages_are_evicted() {
        let (pool, now) = (MessagePool::new(4, &Gauge::default()), Instant::now());
        let [first, second] = [0, 10].map(|secs| pool.add(message(1), now + Duration::from_secs(secs)).unwrap());
        pool.expire(now + MAX_AGE);
        assert_eq!((first.evicted(), second.evicted()), (Some(DropReason::Old), None));
        assert_eq!(pool.free_kib.available_permits(), 3);
    }

    #[test]
    fn the_list_forgets_messages_that_are_gone() {
        let (pool, now) = (MessagePool::new(4, &Gauge::default()), Instant::now());
        let kept = pool.add(message(1), now).unwrap();
        for _ in 0..10 * MIN_CLEAN_LENGTH {
            drop(pool.add(message(1), now).unwrap());
        }
        assert!(pool.messages.lock().oldest_first.len() <= MIN_CLEAN_LENGTH + 1);
        assert_eq!(kept.evicted(), None);
    }
}
