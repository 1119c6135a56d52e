//! The queue in which a session's acknowledgments wait to be sent, in batches, to a holder in a federated cluster.

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::{MailboxKind, Receipts};
use waystation_cluster::proto::Done;
use waystation_domain::mailbox::MessageKey;

/// Maximum number of requests in flight to one holder.
const TURNS: usize = 64;

/// An acknowledgment that a client sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingAck {
    pub kind: MailboxKind,
    pub message: MessageKey,
    /// Receipts that the sender may get for it.
    pub receipts: Receipts,
}

/// The acknowledgments for one holder. The queue needs no limit of its own, because the number of acknowledgments in
/// progress is already limited.
#[derive(Debug)]
pub struct AckQueue {
    /// A request holds one of these permits while it is in flight.
    pub turns: Semaphore,
    waiting: Mutex<Vec<QueuedAck>>,
}

#[derive(Debug)]
pub struct QueuedAck {
    pub ack: PendingAck,
    /// Receives the holder's result, or `None` if the holder does not answer. It is dropped if the holder's reply has
    /// no result for this acknowledgment.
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

    /// Removes a batch of up to `most` entries: `ack`, and later ones for the same mailbox and with the same receipts.
    /// Returns an empty batch if `ack` has already left in another batch.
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
