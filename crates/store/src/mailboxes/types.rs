//! The arguments and results of the calls of [`Mailboxes`](super::Mailboxes).

use std::time::Duration;

use bytes::Bytes;

use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, QuotaExceeded, SenderKey, Usage};

/// The time of a call, and which blobs have expired by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The time of the call.
    pub now: Millis,
    /// Blobs stored at or before this time have expired.
    pub horizon: Millis,
}

impl Moment {
    /// Whether a blob stored at `time` has expired.
    #[must_use]
    pub fn is_expired(&self, time: Millis) -> bool {
        time <= self.horizon
    }

    /// Whether a blob has expired, by its age or at an expiry time of its `own`.
    pub(crate) fn is_blob_expired(&self, id: BlobId, own: Option<Millis>) -> bool {
        self.is_expired(id.time()) || own.is_some_and(|own| own <= self.now)
    }

    /// When a blob stored at `time` expires, if the horizon keeps its distance from the time.
    #[must_use]
    pub fn expiry_of(&self, time: Millis) -> Millis {
        time.plus(self.lifetime())
    }

    /// How long blobs live.
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        self.now.since(self.horizon)
    }
}

/// A blob to store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewBlob {
    /// The recipient's mailbox.
    pub mailbox: MailboxKey,
    /// The message that it carries.
    pub message: MessageKey,
    /// Sorts the mailbox before the order of storing does: see [`BlobPosition`].
    pub rank: u64,
    /// The sender whose share of the mailbox it counts against.
    pub from: SenderKey,
    /// Data for the recipient, at most [`MAX_HEADER_BYTES`](super::MAX_HEADER_BYTES). The store does not
    /// interpret it.
    pub header: Bytes,
    /// Data for notifying the sender, at most [`MAX_RECEIPT_BYTES`](super::MAX_RECEIPT_BYTES). The store does not
    /// interpret it.
    pub receipt: Bytes,
    /// The content, at most [`MAX_BODY_BYTES`](super::MAX_BODY_BYTES).
    pub body: Bytes,
    /// The lifetime that its sender has asked for. No blob outlives [`Moment::lifetime`].
    pub lifetime: Option<Duration>,
}

/// The result of a put that met no error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Put {
    /// It is stored.
    Stored(BlobId),
    /// The message is stored already, under this id.
    Duplicate(BlobId),
    /// The message was acknowledged or purged, and its tombstone has not expired.
    Tombstone,
    /// Nothing is stored, because a quota or the disk is full.
    Refused(QuotaExceeded),
}

impl Put {
    /// Whether the blob was refused because its mailbox, or its sender's share of that, is full.
    #[must_use]
    pub fn lacks_room_in_mailbox(&self) -> bool {
        matches!(self, Self::Refused(QuotaExceeded::Mailbox | QuotaExceeded::Sender))
    }
}

/// A blob that waits for its recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBlob {
    /// Its position in the mailbox; the id tells when it was stored, and its message.
    pub position: BlobPosition,
    /// The header that it was put with.
    pub header: Bytes,
    /// The body that it was put with.
    pub body: Bytes,
}

/// Limits of a page. A page holds at least one blob if there is one, however large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageLimit {
    /// At most this many blobs, and at most [`MAX_PAGE_BLOBS`](super::MAX_PAGE_BLOBS).
    pub blobs: usize,
    /// The page ends with the blob that brings headers and bodies to this many bytes, or to
    /// [`MAX_PAGE_BLOB_BYTES`](super::MAX_PAGE_BLOB_BYTES).
    pub bytes: usize,
}

/// A part of a mailbox, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The blobs.
    pub blobs: Vec<StoredBlob>,
    /// Whether more blobs follow. A full page of an attachment may say so although it is the last.
    pub more: bool,
}

/// The effect of an acknowledgment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Acked {
    /// It deleted a blob.
    Blob {
        /// The position that the blob had.
        position: BlobPosition,
        /// Whether it was marked as delivered.
        delivered: bool,
        /// The receipt that the blob was put with.
        receipt: Bytes,
    },
    /// The blob was moved to another store. The acknowledgment is kept until
    /// [`Mailboxes::end_forwarding`](super::Mailboxes::end_forwarding).
    Forwarded {
        /// Where the blob was moved to.
        destination: Bytes,
    },
}

/// The state of a message in a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageState {
    /// There is no live entry.
    Absent,
    /// Its blob is stored at that position.
    Live(BlobPosition),
    /// Its blob was moved to another store, and no acknowledgment is known.
    Forwarded,
    /// It was acknowledged or purged, and its tombstone has not expired.
    Tombstone,
}

/// How much a sweep deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sweep {
    /// Expired blobs.
    pub blobs: usize,
    /// Tombstones and forwarding entries.
    pub tombstones: usize,
}

/// How much some of the mailboxes hold, including expired blobs that are not swept yet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UsagePage {
    /// The mailboxes of this part; there may be none.
    pub mailboxes: Vec<(MailboxKey, Usage)>,
    /// For each of them, a time since which it has not been empty. It may be zero if a blob had an expiry of its own.
    pub filled_since: Vec<Millis>,
    /// Where the next part begins; `None` after the last.
    pub next: Option<UsageCursor>,
}

/// Some of the mailboxes that have tombstones or forwarding entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TombstonePage {
    /// The mailboxes of this part. One may appear several times.
    pub mailboxes: Vec<MailboxKey>,
    /// Where the next part begins; `None` after the last.
    pub next: Option<UsageCursor>,
}

/// A position in a list of mailboxes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageCursor(pub Bytes);
