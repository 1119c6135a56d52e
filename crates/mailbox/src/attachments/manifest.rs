//! The manifest of an attachment and its form on disk: the sender, the expiry time, and eight bytes for each recipient.

use std::collections::HashSet;

use bytes::Bytes;

use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MessageKey, SenderKey};
use waystation_store::MAX_PAGE_BLOBS;

/// Maximum number of recipients of one attachment.
pub const MAX_RECIPIENTS: usize = 1000;

// One page must hold the manifest and all releases.
const _: () = assert!(MAX_RECIPIENTS < MAX_PAGE_BLOBS);

/// Says for whom an attachment is kept.
#[derive(Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The sender against whom the releases count, so that a purge of that sender leaves nothing.
    pub sender: SenderKey,
    /// The time at which the releases expire with the rest of the attachment.
    pub expires: Millis,
    /// The [keys](MessageKey::of_release) of the releases that the attachment waits for.
    pub recipients: HashSet<MessageKey>,
}

impl Manifest {
    pub fn encode(&self) -> Bytes {
        let recipients = self.recipients.iter().flat_map(|key| key.to_bytes());
        self.sender.0.into_iter().chain(self.expires.0.to_be_bytes()).chain(recipients).collect()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (sender, rest) = bytes.split_first_chunk()?;
        let ([expires, recipients @ ..], []) = rest.as_chunks() else { return None };
        let recipients = recipients.iter().map(|key| MessageKey::from_bytes(*key)).collect::<Option<_>>()?;
        Some(Self { sender: SenderKey(*sender), expires: Millis(u64::from_be_bytes(*expires)), recipients })
    }
}
