//! Mailbox keys, message keys, blob order and quotas.

pub mod attachment;
mod blob_id;
mod quota;

use std::fmt;

pub use blob_id::{BlobId, BlobIdError, Stamp};
pub use quota::{BLOB_OVERHEAD_BYTES, Quota, QuotaExceeded, Usage, charge};

use super::digest;

/// Identifies a mailbox: the SHA-256 of its kind and name. Hashing gives names of any length the same size and spreads
/// the keys evenly.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MailboxKey(pub [u8; 32]);

impl MailboxKey {
    /// The mailbox of the blobs for a routing id.
    #[must_use]
    pub fn blobs(routing_id: &str) -> Self {
        Self(digest(&[b"blobs", routing_id.as_bytes()]))
    }

    /// The device-sync mailbox: messages from a client's other devices to this one.
    #[must_use]
    pub fn device(client_id: &str, device_id: &str) -> Self {
        Self(digest(&[b"device", client_id.as_bytes(), device_id.as_bytes()]))
    }
}

impl fmt::Debug for MailboxKey {
    /// Writes the first four bytes only: enough to tell mailboxes apart in logs, and less that could be linked to a
    /// client.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = self.0;
        write!(f, "MailboxKey({a:02x}{b:02x}{c:02x}{d:02x}…)")
    }
}

/// Identifies a message for deduplication: 62 bits of the SHA-256 of its sender, recipient and message id.
///
/// Every node computes the same key, and every [`BlobId`] contains it, so the id of a blob is enough to find its
/// message. In a mailbox of a million messages the chance that any two collide is 1 in ten million.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageKey([u8; 8]);

impl MessageKey {
    /// The key of the message that the connection with routing id `sender` sends to `recipient` as `message_id`.
    #[must_use]
    pub fn of(sender: &str, recipient: &str, message_id: &str) -> Self {
        Self::of_parts(&[b"message", sender.as_bytes(), recipient.as_bytes(), message_id.as_bytes()])
    }

    /// The key of this message among those of one user, so that others who give the same names cannot displace it.
    #[must_use]
    pub fn of_user(self, user: SenderKey) -> Self {
        Self::of_parts(&[b"user's message", &user.0, &self.0])
    }

    /// The key of this message if it has these contents, so that other contents under the same id are no repeat.
    #[must_use]
    pub fn of_contents(self, contents: &[u8]) -> Self {
        Self::of_parts(&[b"message with contents", &self.0, contents])
    }

    fn of_parts(parts: &[&[u8]]) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = digest(parts);
        Self([a & 0x3f, b, c, d, e, f, g, h])
    }

    /// Reads a key; `None` unless the two highest bits are zero.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 8]) -> Option<Self> {
        (bytes[0] & 0xc0 == 0).then_some(Self(bytes))
    }

    /// The bytes of the key; the two highest bits are zero.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 8] {
        self.0
    }
}

/// Identifies the sender whose quota in the mailbox a blob counts against: the hash of an identity or an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SenderKey(pub [u8; 16]);

/// The position of a blob in its mailbox: by rank, then in storage order. Delivery cursors are such positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BlobPosition {
    /// 0 for blobs; the version for device sync.
    pub rank: u64,
    /// Larger for every blob that the store adds.
    pub id: BlobId,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn mailboxes_of_different_kinds_or_parts_differ() {
        let keys = [
            MailboxKey::blobs("ab"),
            MailboxKey::blobs("a"),
            MailboxKey::device("a", "b"),
            MailboxKey::device("ab", ""),
            MailboxKey::device("", "ab"),
        ];
        for (i, key) in keys.iter().enumerate() {
            assert_eq!(keys.iter().position(|other| other == key), Some(i));
        }
    }

    #[test]
    fn a_message_key_depends_on_sender_recipient_and_id() {
        let key = MessageKey::of("sender", "recipient", "id");
        assert_eq!(key, MessageKey::of("sender", "recipient", "id"));
        for other in [("sendex", "recipient", "id"), ("sender", "recipienx", "id"), ("senderr", "ecipient", "id")] {
            assert_ne!(key, MessageKey::of(other.0, other.1, other.2));
        }
    }

    proptest! {
        #[test]
        fn a_message_key_has_62_bits(sender: String, id: String) {
            let key = MessageKey::of(&sender, "recipient", &id);
            prop_assert_eq!(MessageKey::from_bytes(key.to_bytes()), Some(key));
            prop_assert_eq!(MessageKey::from_bytes([0x40, 0, 0, 0, 0, 0, 0, 0]), None);
        }
    }
}
