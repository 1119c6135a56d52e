//! Caches the stamp of the newest blob in recently written mailboxes, so that a put can report the *tail* of its
//! mailbox, meaning what came before the new blob, without a read.
//!
//! A *stamp* is the number that orders the blobs of one store. If a recipient's node has read the store up to the
//! tail's stamp, it has missed no blob, and can deliver the new one directly. The cache is a fixed array, and a
//! collision only makes a tail unknown.

use std::sync::Arc;

use parking_lot::Mutex;

use waystation_domain::mailbox::{MailboxKey, Stamp, Usage};

/// The number of cache slots. Collisions rarely matter, because most mailboxes are soon empty again, and the tail of an
/// empty mailbox is known without the cache.
const SLOTS: usize = 4096;

/// The state of a mailbox just before a new blob was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tail {
    /// An upper bound on the stamps of the earlier blobs. It is zero if the mailbox was empty.
    pub stamp: Stamp,
    /// The number and total size of the earlier blobs.
    pub usage: Usage,
}

/// The mailbox and the stamp of the last put in a slot.
type Slot = Option<(MailboxKey, Stamp)>;

/// The cache of one store, which clones share. Only the store's single writer updates it, while it builds a batch of
/// changes, so the cache sees puts in the store's order.
#[derive(Debug, Clone)]
pub struct Tails(Arc<Mutex<Vec<Slot>>>);

impl Default for Tails {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(vec![None; SLOTS])))
    }
}

impl Tails {
    /// Records a put with this `stamp` into a mailbox whose `usage` before it is given. Returns the mailbox's previous
    /// tail, if known. If the write later fails, the cached stamp is still a valid upper bound.
    pub(super) fn append(&self, mailbox: MailboxKey, usage: Usage, stamp: Stamp) -> Option<Tail> {
        let last = self.0.lock()[slot_of(mailbox)].replace((mailbox, stamp));
        if usage.blobs == 0 {
            return Some(Tail::default());
        }
        last.filter(|(of, _)| *of == mailbox).map(|(_, stamp)| Tail { stamp, usage })
    }

    /// Forgets the tail of a mailbox. Call this when a blob is imported, because its stamp comes from another store and
    /// may be later than the cached one.
    pub(super) fn forget(&self, mailbox: MailboxKey) {
        self.0.lock()[slot_of(mailbox)] = None;
    }
}

/// Keys of mailboxes are hashes, so their first bytes are evenly distributed.
fn slot_of(MailboxKey([first, second, ..]): MailboxKey) -> usize {
    usize::from(u16::from_le_bytes([first, second])) % SLOTS
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::{Import, Mailboxes, MemoryMailboxes, Moment, NewBlob, Put};
    use waystation_domain::clock::Millis;
    use waystation_domain::mailbox::{BlobId, BlobPosition, MessageKey, Quota, SenderKey};

    const AT: Moment = Moment { now: Millis(1_000), horizon: Millis(0) };
    const MAILBOX: MailboxKey = MailboxKey([0; 32]);

    /// Returns the id of the new blob, and the stamp of the tail before it.
    async fn put(store: &MemoryMailboxes, mailbox: MailboxKey, id: &str) -> (BlobId, Option<Stamp>) {
        let (message, [header, receipt, body]) = (MessageKey::of("s", "r", id), <[Bytes; 3]>::default());
        let blob =
            NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
        match store.put_in_order(&blob, Quota::UNLIMITED, AT, Arc::default()).await {
            Ok(Some((Put::Stored(id), tail))) => (id, tail.map(|tail| tail.stamp)),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn a_put_names_the_blob_before_it_unless_the_mailbox_was_empty() {
        let store = MemoryMailboxes::new();
        let (first, before_first) = put(&store, MAILBOX, "first").await;
        let (second, before_second) = put(&store, MAILBOX, "second").await;
        assert_eq!((before_first, before_second), (Some(Stamp::default()), Some(first.stamp())));
        store.ack(MAILBOX, vec![first.message(), second.message()], AT, Duration::ZERO).await.unwrap();
        assert_eq!(put(&store, MAILBOX, "third").await.1, Some(Stamp::default()));
    }

    #[tokio::test]
    async fn the_tail_is_unknown_after_an_import_and_after_another_mailbox_has_taken_the_slot() {
        let (store, other_store) = (MemoryMailboxes::new(), MemoryMailboxes::new());
        put(&store, MAILBOX, "first").await;
        let position = BlobPosition { rank: 0, id: put(&other_store, MAILBOX, "moved").await.0 };
        let moved = other_store.get_for_transfer(MAILBOX, position, AT).await.unwrap().unwrap();
        assert_eq!(store.import(moved, Quota::UNLIMITED, AT).await, Ok(Import::Stored));
        assert_eq!(put(&store, MAILBOX, "second").await.1, None);

        let mut neighbour = MAILBOX;
        neighbour.0[31] = 1;
        put(&store, neighbour, "first").await;
        assert_eq!(put(&store, MAILBOX, "third").await.1, None);
    }
}
