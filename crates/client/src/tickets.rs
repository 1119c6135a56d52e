//! Lets a message be acknowledged from any task, and tells which messages the application still holds.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};
use std::task::Waker;

use tokio::sync::mpsc;

use super::message::Message;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::MessageId;

/// The messages that the application has dropped are forgotten whenever the list has doubled and exceeds this.
const MIN_PRUNED: usize = 64;

/// The most duplicates that are deleted together with a message. Further ones come again, and are deleted then.
const MAX_DUPLICATES: usize = 1024;

#[derive(Clone)]
struct Address {
    /// The queue holds only messages that the application has held, and so needs no limit of its own.
    queue: mpsc::UnboundedSender<Message>,
    waker: Waker,
}

/// The way from a message back to its inbox. The clones of a message share it.
#[derive(Clone, Default)]
pub(super) struct Ticket(Option<Arc<Address>>);

impl Ticket {
    pub(super) fn hand_in(&self, message: &Message) {
        if let Some(address) = &self.0 {
            // If the inbox has ended, the message comes again.
            drop(address.queue.send(message.clone()));
            address.waker.wake_by_ref();
        }
    }
}

/// A ticket is no part of a message's value.
impl PartialEq for Ticket {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Ticket {}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket")
    }
}

/// A message that the stream has yielded, and that is not acknowledged.
struct Held {
    ticket: Weak<Address>,
    duplicates: BTreeSet<BlobId>,
}

impl Held {
    fn is_alive(&self) -> bool {
        self.ticket.strong_count() > 0
    }
}

pub(super) struct Tickets {
    address: Address,
    acknowledged: mpsc::UnboundedReceiver<Message>,
    held: HashMap<(ClientId, MessageId), Held>,
    prune_at: usize,
}

impl Tickets {
    /// `waker` is woken at each acknowledgment.
    pub(super) fn new(waker: Waker) -> Self {
        let (queue, acknowledged) = mpsc::unbounded_channel();
        Self { address: Address { queue, waker }, acknowledged, held: HashMap::new(), prune_at: MIN_PRUNED }
    }

    pub(super) fn issue(&self) -> Ticket {
        Ticket(Some(self.address.clone().into()))
    }

    pub(super) fn next_acknowledged(&mut self) -> Option<Message> {
        self.acknowledged.try_recv().ok()
    }

    /// Notes that the application gets a message. Returns false if it still holds that message.
    pub(super) fn hold(&mut self, message: &Message) -> bool {
        let key = (message.from, message.id);
        if let Some(held) = self.held.get_mut(&key).filter(|held| held.is_alive()) {
            held.duplicates.extend(message.blobs.iter().take(MAX_DUPLICATES - held.duplicates.len()));
            return false;
        }
        if self.held.len() >= self.prune_at {
            self.held.retain(|_, held| held.is_alive());
            self.prune_at = MIN_PRUNED.max(2 * self.held.len());
        }
        let ticket = message.ticket.0.as_ref().map(Arc::downgrade).unwrap_or_default();
        self.held.insert(key, Held { ticket, duplicates: BTreeSet::new() });
        true
    }

    /// Forgets a handled message, and returns all blobs that it has come in.
    pub(super) fn settle(&mut self, message: &Message) -> BTreeSet<BlobId> {
        let mut blobs = self.held.remove(&(message.from, message.id)).map(|held| held.duplicates).unwrap_or_default();
        blobs.extend(&message.blobs);
        blobs
    }

    /// Whether an acknowledgment waits, or the application may still acknowledge a message of the stream.
    pub(super) fn are_any_out(&self) -> bool {
        self.held.values().any(Held::is_alive) || !self.acknowledged.is_empty()
    }

    /// Takes no more acknowledgments.
    pub(super) fn close(&mut self) {
        self.acknowledged.close();
        self.held.clear();
    }
}
