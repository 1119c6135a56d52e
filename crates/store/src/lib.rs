//! Storage of a node: records (small values with expiry) and mailboxes (blobs that wait for a recipient), in memory,
//! in RocksDB, or in a PostgreSQL that all nodes share. This page is the contract that every backend keeps.
//!
//! | module | content |
//! |---|---|
//! | `records`, `mailboxes`, `kinds` | the two interfaces, and the kinds of records |
//! | `backend`, `stage` | what RocksDB and the store in memory share, so that their rules are written once |
//! | `rocks`, `postgres`, `memory` | the three backends, which all pass the tests in `contract` |
//! | `data_dir`, `backup` | the files of a node, and making, verifying and restoring backups |
//!
//! # Records
//!
//! [`Records`] holds small values by key, each with an optional expiry time: key bindings, nonces, pairing claims.
//! Callers may rely on this, whichever backend is used:
//!
//! 1. **A record expires exactly at `expires`.** It is live while `now < expires`. From then on no read returns it and
//!    no condition sees it, whether or not it has been swept.
//! 2. **A change is atomic.** [`Records::apply`] does all of its writes or none. They take effect in order: a condition
//!    sees the writes before it in the same change.
//! 3. **Changes are serialized.** Each sees all of every change before it. If many callers ask to put the same key only
//!    if it is new, exactly one succeeds.
//! 4. **Done means durable.** When `apply` returns [`Applied::Done`], a persistent backend has the change on disk.
//!    After [`StoreError::Write`], [`StoreError::Postgres`] or [`StoreError::Stopped`] the change may or may not be
//!    found later; any other error means that none of it was done.
//! 5. **A scan is in key order**, returns live records only, and resumes after any key.
//! 6. **A sweep costs as much as it deletes**, however many records are live: it reads an index ordered by expiry, and
//!    deletes a record only if the record itself still expires at the time in the index.
//! 7. **Everything has a limit**: [`MAX_KEY_BYTES`], [`MAX_VALUE_BYTES`], [`MAX_CHANGE_WRITES`], [`MAX_CHANGE_BYTES`],
//!    [`MAX_PAGE_RECORDS`], [`MAX_PAGE_BYTES`].
//!
//! The caller passes `now`. It should not run backwards: records swept at a later time stay deleted. A store that also
//! has [`Mailboxes`] sweeps none while the time is [in doubt](Mailboxes::set_clock_check).
//!
//! A caller that stops waiting for `apply` (drops its future) does not undo it.
//!
//! # Mailboxes
//!
//! [`Mailboxes`] holds blobs that wait for a recipient. Two kinds of entries outlive a blob: a *tombstone* says that
//! its message was acknowledged or purged, and a *forwarding entry* says which other store the blob was moved to.
//! Callers may rely on this:
//!
//! 1. **Stored means durable.** When `put` returns [`Put::Stored`], a persistent backend has the blob and all its index
//!    entries on disk. The same holds for the results of `ack`, `mark_delivered` and `purge`. After
//!    [`StoreError::Write`], [`StoreError::Postgres`] or [`StoreError::Stopped`] the change may or may not be found
//!    later, but never in part.
//! 2. **A mailbox holds one blob for each message.** While the blob is stored, here or in the store it was moved to,
//!    putting the same message again returns [`Put::Duplicate`]. After the message was acknowledged or purged, `put`
//!    returns [`Put::Tombstone`] until the tombstone expires. After that, or once the blob has expired, the message
//!    counts as new.
//! 3. **A mailbox is sorted by [`BlobPosition`](waystation_domain::mailbox::BlobPosition)**: by rank, then by id. Ids grow
//!    in the order of storing, also over restarts and when the clock runs backwards. So of two blobs of one rank the
//!    later comes second, and a reader that continues after the last position it saw misses no blob that was put. A
//!    blob imported from another store keeps its position, which may be before the reader's. A page shows the mailbox
//!    at one moment.
//! 4. **A blob is there until it expires, and not after.** It has expired if the time in its id is at or before the
//!    caller's horizon, or at an expiry time of its own. It has one if it was put or imported with it, or if the last
//!    sweep found that ids are ahead of the clock, because that was set back. From then on no read returns it, no
//!    acknowledgment or delivery mark finds it, and its message counts as new, whether or not the blob has been swept.
//!    Only counts and quotas include it until it is swept.
//! 5. **Deleted blobs stay deleted**, and free their bytes at once. An acknowledgment deletes the blob of its message
//!    whatever the blob's id.
//! 6. **Quotas are exact**: a blob is refused if and only if storing it would exceed a limit, also when callers put
//!    concurrently. A refused put changes nothing. Before a put is refused because the mailbox or the sender's share of
//!    it is full, blobs in that mailbox that have expired are deleted (those among its first thousand messages).
//!    While the time is [in doubt](Mailboxes::set_clock_check), only those with a lifetime of up to an hour are.
//!    PostgreSQL deletes only the 16 largest with an expiry of their own, and others that share their expiry.
//! 7. **A message is marked delivered once**, also with concurrent callers and after restarts.
//! 8. **Costs do not grow** with the depth of a mailbox or the number of mailboxes: `put`, `ack`, `mark_delivered`,
//!    `message_states`, `mailbox_usage`, `sender_usage` and `usage` look up keys and never scan. `page` costs as much
//!    as it returns, `sweep` as much as it deletes, and `usage_page` reads a bounded part of all counts. Only `purge`,
//!    and a `put` into a full mailbox, read more entries than they change.
//! 9. **Everything has a limit**: [`MAX_BODY_BYTES`], [`MAX_HEADER_BYTES`], [`MAX_RECEIPT_BYTES`], [`MAX_MESSAGES`],
//!    [`MAX_PAGE_BLOBS`], [`MAX_PAGE_BLOB_BYTES`], [`MAX_TOMBSTONES`]; and the quota.
//! 10. **A blob that moves between stores is always in at least one.** `import` returns [`Import::Stored`] once the
//!     blob is as durable as after a put, and [`Import::Duplicate`] if its message is stored here already and expires
//!     no earlier. If the stored copy would expire earlier, its expiry is extended, unless it gains no more than a
//!     thousandth of a blob's lifetime, or the disk has no room to write it again. `forward` deletes the blob in the
//!     old store and writes a forwarding entry, both in one write, and only if the stored blob has the given id. Moving
//!     a blob does not acknowledge its message: only an acknowledgment or a purge does. That is durable when the call
//!     returns, and kept until `end_forwarding` says that the other store knows it too.
//!
//! A caller that stops waiting for a change (drops its future) does not undo it.
//!
//! # Shared stores
//!
//! All of this holds across the processes that have one [`PostgresStore`] open, with three exceptions:
//!
//! * **Ids grow within a mailbox**, and from a put that has returned to any later one. Concurrent puts to different
//!   mailboxes may get equal stamps.
//! * **The quota of the whole store may be passed** by the batches that are in flight. The other quotas are exact.
//! * **A call whose answer is lost is repeated**, and then finds its own change: a put or an import says `Duplicate`,
//!   and the blobs that an acknowledgment, a mark, a purge or a move has changed are not reported. Only
//!   [`Records::apply`] gets the answer of its first run.
//!
//! Puts to one mailbox are stored in the order in which they start, on every backend. Calls of different kinds that are
//! in progress together have no order. While the database is away, every call fails within seconds.
//!
//! # Backends
//!
//! | backend | survives | bound |
//! |---|---|---|
//! | [`MemoryRecords`] | nothing | bytes, given at its start |
//! | [`MemoryMailboxes`] | nothing | the quota that comes with each put |
//! | [`RocksStore`], both contracts | the process and the machine's restart | the disk, less a reserve |
//! | [`PostgresStore`], both contracts | the loss of any node; see [`Durability`] | the quota of each put |
//!
//! For memory and RocksDB the rules of the mailboxes are written once, over key-value pairs with serialized changes
//! (`backend`, `stage`). PostgreSQL has them in SQL. One test suite (`contract`) checks the contract on every backend.

mod backend;
pub mod backup;
mod clock_check;
pub mod data_dir;
mod error;
mod kinds;
mod mailboxes;
mod memory;
mod postgres;
mod records;
mod rocks;
mod stage;
mod sweep_cursor;

#[cfg(test)]
mod contract;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

// A crate that nothing names would not be linked.
use waystation_rocksdb as _;

pub use error::StoreError;
pub use kinds::RecordKind;
pub use mailboxes::{
    Acked, AgeCursor, CopyState, ForwardResult, ForwardedBlob, ForwardingEntry, Import, MAX_BODY_BYTES,
    MAX_DESTINATION_BYTES, MAX_HEADER_BYTES, MAX_MESSAGES, MAX_PAGE_BLOB_BYTES, MAX_PAGE_BLOBS, MAX_RECEIPT_BYTES,
    MAX_SWEEP_STEP, MAX_TOMBSTONES, MAX_USAGE_ENTRIES, Mailboxes, MessageState, Moment, NewBlob, OldestPage, Page,
    PageLimit, Put, SWEEP_STEP, SenderPage, SentPage, StoredBlob, Summary, Sweep, Tail, TombstonePage, TransferBlob,
    UsageCursor, UsagePage,
};
#[cfg(feature = "testing")]
pub use memory::volume;
pub use memory::{MemoryMailboxes, MemoryRecords};
pub use postgres::{
    ConnectError, Connection, Connector, CopyInUse, Durability, LastUse, Neighbours, PostgresStatus, PostgresStore,
    Tenant, reassign_sql, schema_sql,
};
pub use records::{
    Applied, MAX_CHANGE_BYTES, MAX_CHANGE_WRITES, MAX_KEY_BYTES, MAX_PAGE_BYTES, MAX_PAGE_RECORDS, MAX_VALUE_BYTES,
    Record, Records, Write,
};
pub use rocks::{Opening, ReplacedStore, RocksOptions, RocksStore, Verification};
