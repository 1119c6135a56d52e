//! A message that has arrived.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;

use super::tickets::Ticket;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::attachment::Pointer;
use waystation_wire::blob::{Chunk, Kind, MessageId};

/// A whole, decrypted message. Anybody can send one, so look at `from` before you trust it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The sender, whom the encryption has authenticated.
    pub from: ClientId,
    /// The id that the sender has given the message. A message that comes again has the same sender and id.
    pub id: MessageId,
    /// The contents, or the caption of an attachment.
    pub data: Bytes,
    /// The attached file, which [`Client::download`](crate::Client::download) fetches.
    pub attachment: Option<Arc<Pointer>>,
    /// The number of messages that the sender has sent directly before this one, and that have not arrived. They may
    /// have expired or been given up, or wait at a node that is down, and then come later.
    ///
    /// The count covers one run of the sender's client, and no attachments. While a node is down, it can include
    /// messages that an earlier inbox has handled.
    pub missing: u64,
    /// The blobs that the message came in, including duplicates.
    pub(super) blobs: BTreeSet<BlobId>,
    pub(super) ticket: Ticket,
}

impl Message {
    pub(super) fn new(from: ClientId, id: MessageId, data: Bytes, blobs: BTreeSet<BlobId>) -> Self {
        Self { from, id, data, attachment: None, missing: 0, blobs, ticket: Ticket::default() }
    }

    /// Has the relay delete the message, together with its attachment. Any task or thread may call this.
    ///
    /// It does not wait. Before the program ends, call [`Inbox::close`](crate::Inbox::close), or the last messages come
    /// again. So does a message that is acknowledged only after that.
    pub fn acknowledge(&self) {
        self.ticket.hand_in(self);
    }

    /// Returns the message that consists of one chunk, or that ends with it if the caller has saved the others.
    #[must_use]
    pub fn from_chunk(blob: BlobId, from: ClientId, Chunk { kind, id, data, .. }: Chunk) -> Self {
        let attachment = (kind == Kind::Pointer).then(|| Pointer::decode(&data)).flatten().map(Arc::new);
        let data = attachment.as_ref().map_or(data, |pointer| pointer.caption.clone());
        Self { attachment, ..Self::new(from, id, data, [blob].into()) }
    }

    /// Returns the time at which the relay stored the last chunk, by the relay's clock.
    #[must_use]
    pub fn stored_at(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.blobs.last().map_or(0, |blob| blob.time().0))
    }

    /// Returns whether `other` is this message again. If so, acknowledging this one will delete both.
    pub fn absorb(&mut self, other: &Self) -> bool {
        let is_same = (self.from, self.id) == (other.from, other.id);
        self.blobs.extend(other.blobs.iter().filter(|_| is_same));
        is_same
    }
}
