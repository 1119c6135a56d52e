//! Remembers which blobs of a mailbox are waiting for a push, so that the push can be skipped if they are all
//! acknowledged in time.
//!
//! A few blobs are listed individually. To bound the memory, a longer burst is remembered only as a range of ids.

use std::ops::RangeInclusive;

use smallvec::SmallVec;

use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MessageKey};

/// Maximum number of messages that are listed individually.
const MAX_LISTED: usize = 32;

/// The value of [`Blobs::expires`] for a blob whose sender has not set a lifetime.
pub const LASTING: Millis = Millis(u64::MAX);

/// A non-empty set of blobs in one mailbox.
#[derive(Debug, Clone)]
pub struct Blobs {
    /// The ids of the first and the last blob. The range may also contain blobs whose senders asked for no push.
    pub range: RangeInclusive<BlobId>,
    /// The message key of each blob, or `None` if there are more than [`MAX_LISTED`].
    pub messages: Option<SmallVec<MessageKey, 2>>,
    /// The latest expiry time among the blobs, by the monotonic clock.
    pub expires: Millis,
}

impl Blobs {
    pub fn one(blob: BlobId, expires: Millis) -> Self {
        Self { range: blob..=blob, messages: Some(SmallVec::from([blob.message()])), expires }
    }

    pub fn union(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        one.into_iter().chain(other).reduce(|one, other| {
            let lists = one.messages.zip(other.messages).filter(|(one, other)| one.len() + other.len() <= MAX_LISTED);
            Self {
                range: *one.range.start().min(other.range.start())..=*one.range.end().max(other.range.end()),
                messages: lists.map(|(one, other)| one.into_iter().chain(other).collect()),
                expires: one.expires.max(other.expires),
            }
        })
    }
}
