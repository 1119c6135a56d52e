//! The acknowledgments of a session that wait for their turn to be sent to a distant holder.

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::PendingAck;
use crate::cluster::proto::Done;

/// Most unanswered requests with acknowledgments.
const TURNS: usize = 64;

/// Each entry belongs to an acknowledgment in progress, so the limits on those bound the queue.
#[derive(Debug)]
pub struct AckQueue {
    pub turns: Semaphore,
    waiting: Mutex<Vec<QueuedAck>>,
}

#[derive(Debug)]
pub struct QueuedAck {
    pub ack: PendingAck,
    /// Gets `None` if the holder does not answer, and is dropped if the answer does not cover this acknowledgment.
    pub result: oneshot::Sender<Option<Done>>,
}

impl Default for AckQueue {
    fn default() -> Self {
        Self { turns: Semaphore::new(TURNS), waiting: Mutex::default() }
    }
}

impl AckQueue {
    pub fn push(&self, ack: PendingAck) -> oneshot::Receiver<Option<Done>> {
        let (result, receiver) = oneshot::channel();
        self.waiting.lock().push(QueuedAck { ack, result });
        receiver
    }

    /// Takes an acknowledgment and later ones that differ only in their message. Takes none if it is already on its way.
    pub fn take_with(&self, ack: PendingAck, most: usize) -> Vec<QueuedAck> {
        let mut waiting = self.waiting.lock();
        let Some(first) = waiting.iter().position(|queued| queued.ack == ack) else { return Vec::new() };
        let is_alike = |queued: &mut QueuedAck| (queued.ack.kind, queued.ack.receipts) == (ack.kind, ack.receipts);
        let batch = waiting.extract_if(first.., is_alike).take(most).collect();
        if waiting.is_empty() {
            waiting.shrink_to_fit();
        }
        batch
    }
}
