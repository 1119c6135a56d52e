//! Places an attachment in a store, as the blobs of a mailbox of its own. This layout is on disk.
//!
//! | rank | blob |
//! |---|---|
//! | 1 to [`MAX_CHUNKS`] | the *chunks* of the encrypted file |
//! | [`MANIFEST_RANK`] | the *manifest*, which lists the recipients and marks the upload as finished |
//! | [`RELEASE_RANK`] | an empty *release* for each recipient that has fetched or declined the file |

use super::{MailboxKey, MessageKey};
use crate::digest;

/// Maximum number of chunks in an attachment.
pub const MAX_CHUNKS: u64 = 1 << 24;

/// The rank of the manifest. It follows the chunks, so that one page reads it and all releases.
pub const MANIFEST_RANK: u64 = MAX_CHUNKS + 1;

/// The rank of all releases.
pub const RELEASE_RANK: u64 = MANIFEST_RANK + 1;

const MARK: &[u8; 8] = b"attached";

/// A short hash of a user's public key, by which a store finds what belongs to that user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerHash(pub [u8; 8]);

impl OwnerHash {
    /// The hash of this public key.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        let digest = digest(&[b"owner", key]);
        Self(std::array::from_fn(|at| digest[at]))
    }
}

impl MailboxKey {
    /// The mailbox of an attachment. No client can open it, and only `owner` can write to it.
    ///
    /// The second half of the key is a hash of the owner and a constant. The list of a store's mailboxes therefore
    /// tells which of them are attachments, and whose, wherever their blobs have been moved or restored.
    #[must_use]
    pub fn attachment(owner: &[u8; 32], id: &[u8; 32]) -> Self {
        let mut key = digest(&[b"attachment", owner, id]);
        key[16..24].copy_from_slice(&OwnerHash::of(owner).0);
        key[24..].copy_from_slice(MARK);
        Self(key)
    }

    /// Whether this is the mailbox of an attachment.
    #[must_use]
    pub fn is_attachment(&self) -> bool {
        self.0.ends_with(MARK)
    }

    /// The user who has uploaded the attachment, or `None` if this is another kind of mailbox.
    #[must_use]
    pub fn uploader(&self) -> Option<OwnerHash> {
        self.is_attachment().then(|| OwnerHash(std::array::from_fn(|at| self.0[16 + at])))
    }
}

impl MessageKey {
    /// The key of the chunk or manifest with this rank. It is the same on every node, so a repeat is a duplicate.
    #[must_use]
    pub fn of_rank(attachment: MailboxKey, rank: u64) -> Self {
        Self::of_parts(&[b"rank", &attachment.0, &rank.to_be_bytes()])
    }

    /// The key of a recipient's release, which also stands for the recipient in the manifest.
    #[must_use]
    pub fn of_release(attachment: MailboxKey, recipient: &[u8; 32]) -> Self {
        Self::of_parts(&[b"release", &attachment.0, recipient])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_an_attachment_tells_its_owner() {
        let key = MailboxKey::attachment(&[1; 32], &[2; 32]);
        assert_eq!(key.uploader(), Some(OwnerHash::of(&[1; 32])));
        assert_ne!(key.uploader(), Some(OwnerHash::of(&[2; 32])));
        assert_ne!(key, MailboxKey::attachment(&[1; 32], &[3; 32]));
        assert!(!MailboxKey::blobs("attached").is_attachment());
    }
}
