//! Tells apart the senders whose blobs the store counts under one token's subject, or under one address.
//!
//! Their names are not verified. But each digest covers the subject or the address too, so nobody can have the senders
//! of another subject or address refused by giving their names.

use bytes::Bytes;

use crate::local_store::{BlobHeader, Receipt};
use waystation_security::limiter::DigestKey;

/// The names that a blob has for its sender.
pub struct Names {
    /// The `sender_id`, which may be empty.
    pub sender_id: String,
    /// The mailbox of the connection that has sent the blob. A post or a revocation has none.
    pub routing_id: Option<String>,
}

impl Names {
    pub fn of(header: &Bytes, receipt: &Bytes) -> Self {
        Self {
            sender_id: BlobHeader::decode(header).map(|header| header.sender_id).unwrap_or_default(),
            routing_id: Receipt::decode(receipt).map(|receipt| receipt.routing_id),
        }
    }

    /// The sender's own mailbox, which is its key unless it uses a routing token.
    pub fn mailbox(&self) -> &str {
        self.routing_id.as_deref().unwrap_or(&self.sender_id)
    }

    /// Returns the digest of the `sender_id` under a subject or an address, if the blob has one.
    pub fn of_sender_id(&self, shared: DigestKey) -> Option<DigestKey> {
        (!self.sender_id.is_empty()).then(|| DigestKey::of(&[b"name", &shared.0, self.sender_id.as_bytes()]))
    }

    /// Returns the digest by which this sender is refused among those of a subject. Several keys may give the same
    /// `sender_id`, so that counts only for a blob without a connection.
    pub fn within_subject(&self, subject: DigestKey) -> DigestKey {
        let of_post = self.of_sender_id(subject).filter(|_| self.routing_id.is_none());
        of_post.unwrap_or_else(|| of_mailbox(subject, self.mailbox()))
    }

    /// Returns all digests by which a list may name this sender, for each spelling of its subject or address.
    pub fn under(self, spellings: impl IntoIterator<Item = DigestKey>) -> impl Iterator<Item = DigestKey> {
        let digests = move |shared| self.of_sender_id(shared).into_iter().chain([of_mailbox(shared, self.mailbox())]);
        spellings.into_iter().flat_map(digests)
    }
}

/// Returns the digest of the sender with this mailbox, under a subject or an address.
pub fn of_mailbox(shared: DigestKey, name: &str) -> DigestKey {
    DigestKey::of(&[b"mailbox", &shared.0, name.as_bytes()])
}
