//! The blobs of one mailbox for which a push is due unless they go, in bounded memory.

use std::ops::RangeInclusive;

use smallvec::{SmallVec, smallvec};

use crate::domain::clock::Millis;
use crate::domain::mailbox::{BlobId, MessageKey};

/// Most messages that are listed one by one.
const MAX_LISTED: usize = 32;

/// The expiry of a blob without a lifetime of its own.
pub const LASTING: Millis = Millis(u64::MAX);

#[derive(Debug, Clone)]
pub struct Blobs {
    /// Spans all of them, but also the quiet blobs that were stored in between.
    pub range: RangeInclusive<BlobId>,
    /// Their messages, or `None` if there are too many.
    pub messages: Option<SmallVec<[MessageKey; 2]>>,
    /// When the last of them expires, by the monotonic clock.
    pub expires: Millis,
}

impl Blobs {
    pub fn one(blob: BlobId, expires: Millis) -> Self {
        Self { range: blob..=blob, messages: Some(smallvec![blob.message()]), expires }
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
