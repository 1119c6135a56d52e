//! The types and limits of [`Mailboxes`], and its rules for the two key-value backends, memory and RocksDB. PostgreSQL
//! shares the types and limits, but has the rules in SQL. The contract is in [`super`].
//!
//! | file | holds |
//! |---|---|
//! | `types` | the arguments and results of calls |
//! | `layout` | encoding of keys and values |
//! | `changes`, `expiry` | the writes for puts, acknowledgments and purges; the writes for sweeps |
//! | `counts` | blobs and bytes in all, by mailbox and by sender |
//! | `tails` | caches the newest stamp of each recently written mailbox |
//! | `reads` | pages, counts, and the lists that purges and sweeps delete |
//! | `reclaim` | deletes the expired blobs of a full mailbox |
//! | `senders` | reads how much each sender has stored |
//! | `summary` | sums up one mailbox for an operator |
//! | `damage` | reads past damaged blobs |
//! | `entries` | encoding of the entry of a message: live, tombstone or forwarding entry |
//! | `moves` | blobs that move from one store to another |
//! | `imported_entries` | tombstones and forwarding entries that come from another store |
//! | `calls` | implements [`Mailboxes`] for memory and RocksDB |
//! | `limits` | checks the arguments of calls against the limits, and the clock against the ids |
//! | `check` | consistency check, for verifying a backup |

mod calls;
mod changes;
mod check;
mod counts;
mod damage;
mod entries;
mod expiry;
mod imported_entries;
mod layout;
mod limits;
mod moves;
mod reads;
mod reclaim;
mod senders;
mod summary;
mod tails;
#[cfg(any(test, feature = "testing"))]
mod testing;
mod types;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::StoreError;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey, Quota, SenderKey, Usage};

pub use calls::{MAX_SWEEP_STEP, SWEEP_STEP};
pub(super) use check::Audit;
pub use entries::ForwardingEntry;
pub(super) use limits::{check_destination, check_mailboxes, check_messages, check_sizes, is_clock_behind, own_expiry};
pub use moves::{
    AgeCursor, CopyState, ForwardResult, ForwardedBlob, Import, MAX_DESTINATION_BYTES, OldestPage, TransferBlob,
};
pub use senders::{SenderPage, SentPage};
pub use summary::Summary;
pub use tails::Tail;
pub(super) use tails::Tails;
pub use types::{
    Acked, MessageState, Moment, NewBlob, Page, PageLimit, Put, StoredBlob, Sweep, TombstonePage, UsageCursor,
    UsagePage,
};

/// Largest body, in bytes.
pub const MAX_BODY_BYTES: usize = 16 << 20;

/// Largest header, in bytes: the data that the recipient gets besides the body.
pub const MAX_HEADER_BYTES: usize = 1024;

/// Largest receipt, in bytes: the data needed to notify the sender of the delivery.
pub const MAX_RECEIPT_BYTES: usize = 512;

/// Most messages in one call, so that one call does not delay the changes of others for long.
pub const MAX_MESSAGES: usize = 256;

/// Most blobs in one page.
pub const MAX_PAGE_BLOBS: usize = 1024;

/// A page ends with the blob that brings it to this many bytes, at most.
pub const MAX_PAGE_BLOB_BYTES: usize = 16 << 20;

/// Most tombstones and forwarding entries; above it, a sweep deletes the oldest before they expire. They take a few
/// hundred MiB of disk.
pub const MAX_TOMBSTONES: u64 = 4 << 20;

/// Most counts that one call of [`Mailboxes::usage_page`] reads.
pub const MAX_USAGE_ENTRIES: usize = 4096;

/// Blobs by mailbox, in order. The contract that every backend keeps is in [`super`].
#[async_trait]
pub trait Mailboxes: Send + Sync {
    /// Stores a blob, unless its message is known or `quota` has no room.
    async fn put(&self, blob: NewBlob, quota: Quota, at: Moment) -> Result<Put, StoreError>;

    /// Like [`Mailboxes::put`], for a caller that has several puts in progress and needs their blobs in order. If
    /// the blob has no room, it sets `is_held` instead of refusing it. While that is set, it stores nothing and returns
    /// `None`: the caller repeats such puts with [`Mailboxes::put`], which lets expired blobs make room. It does that
    /// one after the other, perhaps with another quota, and then clears `is_held`. A put that fails after its first
    /// poll sets the flag too, before any later put to its mailbox is stored.
    ///
    /// For a blob that it has stored, it also returns the former tail of the mailbox, if that is known without a read.
    async fn put_in_order(
        &self,
        blob: &NewBlob,
        quota: Quota,
        at: Moment,
        is_held: Arc<AtomicBool>,
    ) -> Result<Option<(Put, Option<Tail>)>, StoreError>;

    /// Returns the blobs of a mailbox after a position (`None`: from the front), without damaged ones.
    async fn page(
        &self,
        mailbox: MailboxKey,
        after: Option<BlobPosition>,
        limit: PageLimit,
        at: Moment,
    ) -> Result<Page, StoreError>;

    /// Returns the blob at a position, unless it is damaged.
    async fn get(
        &self,
        mailbox: MailboxKey,
        position: BlobPosition,
        at: Moment,
    ) -> Result<Option<StoredBlob>, StoreError>;

    /// Deletes the blobs of these messages (at most [`MAX_MESSAGES`]), and writes a tombstone that lasts
    /// `tombstone_ttl` for each message that had one. Returns for each message what that changed.
    async fn ack(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<Vec<Option<Acked>>, StoreError>;

    /// Returns the state of each of these messages (at most [`MAX_MESSAGES`]).
    async fn message_states(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
    ) -> Result<Vec<MessageState>, StoreError>;

    /// Marks the blobs of these messages (at most [`MAX_MESSAGES`]) as delivered. Returns the receipt of each that was
    /// not marked before, so each message's receipt is returned once, also after a restart.
    async fn mark_delivered(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
    ) -> Result<Vec<Option<Bytes>>, StoreError>;

    /// Deletes all blobs of a mailbox that were there before the call and were stored at or before `until`, and writes
    /// a tombstone that lasts `tombstone_ttl` for each. Returns how many were deleted that had not expired. For a blob
    /// that was moved to another store, an acknowledgment is kept until [`Mailboxes::end_forwarding`].
    ///
    /// Works in steps: after an error, some of the blobs may be deleted.
    async fn purge(
        &self,
        mailbox: MailboxKey,
        until: Millis,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<u64, StoreError>;

    /// Returns how much a mailbox holds, including expired blobs that are not swept yet.
    async fn mailbox_usage(&self, mailbox: MailboxKey) -> Result<Usage, StoreError>;

    /// Returns how much each of these senders has in a mailbox, in their order, including expired blobs that are not
    /// swept yet.
    async fn sender_usage(&self, mailbox: MailboxKey, senders: Vec<SenderKey>) -> Result<Vec<Usage>, StoreError>;

    /// Returns those of these mailboxes (at most [`MAX_PAGE_BLOBS`]) that hold blobs, in their order and in one read.
    /// Expired blobs count until they are swept.
    async fn with_blobs(&self, mailboxes: Vec<MailboxKey>) -> Result<Vec<MailboxKey>, StoreError>;

    /// Returns how much all mailboxes hold, including expired blobs that are not swept yet.
    async fn usage(&self) -> Result<Usage, StoreError>;

    /// Returns the time in the last id that a blob got. It is ahead of the clock if that was set back.
    async fn last_time(&self) -> Result<Millis, StoreError>;

    /// Returns the same time, and gives all later blobs a later one.
    async fn close_time(&self) -> Result<Millis, StoreError>;

    /// Returns a part of the counts of all mailboxes, after reading at most [`MAX_USAGE_ENTRIES`] counts of mailboxes
    /// and senders. A mailbox that is not empty from the first call to the last is returned exactly once, whatever
    /// others appear or go.
    async fn usage_page(&self, from: Option<UsageCursor>) -> Result<UsagePage, StoreError>;

    /// Like [`Mailboxes::usage_page`], for the counts of each sender in each mailbox.
    async fn sender_page(&self, from: Option<UsageCursor>) -> Result<SenderPage, StoreError>;

    /// Returns the blobs of one sender among the next [`MAX_MESSAGES`] messages of a mailbox, expired ones included.
    async fn sent_by(
        &self,
        mailbox: MailboxKey,
        sender: SenderKey,
        after: Option<MessageKey>,
    ) -> Result<SentPage, StoreError>;

    /// Sums up a mailbox, and the blobs of `senders` in it. Reads at most `limit` blobs and as many tombstones, and no
    /// bodies.
    async fn summary(
        &self,
        mailbox: MailboxKey,
        senders: Vec<SenderKey>,
        limit: usize,
        at: Moment,
    ) -> Result<Summary, StoreError>;

    /// Returns the free disk space above the reserve, or `None` if the store has no local disk.
    fn spare_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns a part of the mailboxes with tombstones or forwarding entries, expired ones included, after reading at
    /// most [`MAX_USAGE_ENTRIES`] of these. No entry is missed that stays as it is from the first call to the last.
    async fn tombstone_page(&self, from: Option<UsageCursor>) -> Result<TombstonePage, StoreError>;

    /// Deletes at most `limit` entries: expired blobs, the oldest first, then tombstones and forwarding entries that
    /// have expired. A sum below `limit` means that nothing is left to sweep. Do not call it before the clock is right:
    /// it also compares the clock with the ids of blobs, to find out whether that was set back.
    ///
    /// Works in [steps](Mailboxes::sweep_step): after an error, some may be deleted. A caller that sweeps one step at
    /// a time, and then pauses for a few times as long as the step took, does not slow others down noticeably.
    async fn sweep(&self, at: Moment, limit: usize) -> Result<Sweep, StoreError>;

    /// The `limit` at which a sweep takes one step. It is larger where each step costs round trips.
    fn sweep_step(&self) -> usize {
        SWEEP_STEP
    }

    /// Records when the callers' clock last agreed with other nodes' clocks; `None` means that it disagrees. While it
    /// disagrees, or if it has jumped ahead since, a put makes room by deleting only short-lived blobs, and the store's
    /// expired records are kept too. Until the first call, the clock is trusted.
    fn set_clock_check(&self, agreed: Option<Millis>);

    /// Returns the oldest blobs after a cursor, with all their data, that were moved at most `hops` times, without
    /// damaged ones. A part may be empty although more blobs follow.
    async fn oldest(
        &self,
        after: Option<AgeCursor>,
        hops: u8,
        limit: PageLimit,
        at: Moment,
    ) -> Result<OldestPage, StoreError>;

    /// Returns the blob at a position with all its data, unless it is damaged.
    async fn get_for_transfer(
        &self,
        mailbox: MailboxKey,
        position: BlobPosition,
        at: Moment,
    ) -> Result<Option<TransferBlob>, StoreError>;

    /// Stores a blob that comes from another store, at the position that it had there, unless its message is known, it
    /// has expired, or `quota` has no room. If the message is stored already and would expire earlier, the stored
    /// copy's expiry is extended as far as its age allows.
    async fn import(&self, blob: TransferBlob, quota: Quota, at: Moment) -> Result<Import, StoreError>;

    /// Returns what is stored for each of these messages (at most [`MAX_MESSAGES`]).
    async fn copy_states(
        &self,
        messages: Vec<(MailboxKey, MessageKey)>,
        at: Moment,
    ) -> Result<Vec<CopyState>, StoreError>;

    /// Deletes blobs (at most [`MAX_MESSAGES`]) that another store holds too, and writes a forwarding entry for each
    /// that lasts until the blob expires: all in one write. `destination` names the other store, in at most
    /// [`MAX_DESTINATION_BYTES`].
    async fn forward(
        &self,
        blobs: Vec<ForwardedBlob>,
        destination: Bytes,
        at: Moment,
    ) -> Result<Vec<ForwardResult>, StoreError>;

    /// Replaces the forwarding entries of these messages (at most [`MAX_MESSAGES`]) by tombstones that last
    /// `tombstone_ttl`. To be called once the other store knows that the messages were acknowledged or purged. Returns
    /// how many entries there were.
    async fn end_forwarding(
        &self,
        messages: Vec<(MailboxKey, MessageKey)>,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<usize, StoreError>;

    /// Returns at most `limit` live forwarding entries of one mailbox or of all, in the order of mailboxes, after a
    /// message. Only an empty answer is the end: a part may hold fewer than `limit` although more follow.
    async fn forwarding_entries(
        &self,
        of: Option<MailboxKey>,
        after: Option<(MailboxKey, MessageKey)>,
        limit: usize,
        at: Moment,
    ) -> Result<Vec<(MailboxKey, ForwardingEntry)>, StoreError>;

    /// Returns at most `limit` live tombstones with their expiry, after one of them, in an order of the backend's own.
    /// Only an empty answer is the end.
    async fn tombstones(
        &self,
        after: Option<(MailboxKey, MessageKey, Millis)>,
        limit: usize,
        at: Moment,
    ) -> Result<Vec<(MailboxKey, MessageKey, Millis)>, StoreError>;

    /// Imports tombstones (at most [`MAX_MESSAGES`]) with their expiry. Each deletes a stored blob of its message, and
    /// is noted as an acknowledgment in a forwarding entry. A repetition is harmless.
    async fn import_tombstones(
        &self,
        tombstones: Vec<(MailboxKey, MessageKey, Millis)>,
        at: Moment,
    ) -> Result<(), StoreError>;

    /// Imports forwarding entries (at most [`MAX_MESSAGES`]). One with a pending acknowledgment replaces a stored blob
    /// of its message by a tombstone; any other yields to a blob, tombstone or entry that is there. A repetition is
    /// harmless.
    async fn import_forwarding_entries(
        &self,
        entries: Vec<(MailboxKey, ForwardingEntry)>,
        at: Moment,
    ) -> Result<(), StoreError>;
}
