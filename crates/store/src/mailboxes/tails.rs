//! Caches the stamp of the newest blob in recently written mailboxes, so that a put can report the *tail* of its
//! mailbox, meaning what came before the new blob, without a read.
//!
//! A *stamp* is the number that orders the blobs of one store. If a recipient's node has read the store up to the
//! tail's stamp, it has missed no blob, and can deliver the new one directly. A tail that has left the cache is
//! unknown, and the recipient's node then has to read the mailbox, which takes several times the work.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use waystation_domain::mailbox::{MailboxKey, Stamp, Usage};
use waystation_runtime::hash::RandomState;

/// The number of mailboxes in one generation before it becomes the older one. Two full generations take 1.3 MB. Most
/// mailboxes are soon empty again, and the tail of an empty mailbox is known without the cache.
const GENERATION_MAILBOXES: usize = 14 << 10;

/// The state of a mailbox just before a new blob was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tail {
    /// An upper bound on the stamps of the earlier blobs. It is zero if the mailbox was empty.
    pub stamp: Stamp,
    /// The number and total size of the earlier blobs.
    pub usage: Usage,
}

/// The cache of one store, which clones share. Only the store's single writer updates it, while it builds a batch of
/// changes, so the cache sees puts in the store's order.
#[derive(Debug, Clone, Default)]
pub struct Tails(Arc<Mutex<[HashMap<MailboxKey, Stamp, RandomState>; 2]>>);

impl Tails {
    /// Records a put with this `stamp` into a mailbox whose `usage` before it is given. Returns the mailbox's previous
    /// tail, if known. If the write later fails, the cached stamp is still a valid upper bound.
    pub(super) fn append(&self, mailbox: MailboxKey, usage: Usage, stamp: Stamp) -> Option<Tail> {
        let [young, old] = &mut *self.0.lock();
        if young.len() >= GENERATION_MAILBOXES {
            std::mem::swap(young, old);
            young.clear();
        }
        let last = young.insert(mailbox, stamp);
        if usage.blobs == 0 {
            return Some(Tail::default());
        }
        last.or_else(|| old.remove(&mailbox)).map(|stamp| Tail { stamp, usage })
    }

    /// Forgets the tail of a mailbox. Call this when a blob is imported, because its stamp comes from another store and
    /// may be later than the cached one.
    pub(super) fn forget(&self, mailbox: MailboxKey) {
        self.0.lock().iter_mut().for_each(|generation| _ = generation.remove(&mailbox));
    }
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
    async fn the_tail_is_unknown_after_an_import() {
        let (store, other_store) = (MemoryMailboxes::new(), MemoryMailboxes::new());
        put(&store, MAILBOX, "first").await;
        let position = BlobPosition { rank: 0, id: put(&other_store, MAILBOX, "moved").await.0 };
        let moved = other_store.get_for_transfer(MAILBOX, position, AT).await.unwrap().unwrap();
        assert_eq!(store.import(moved, Quota::UNLIMITED, AT).await, Ok(Import::Stored));
        assert_eq!(put(&store, MAILBOX, "second").await.1, None);
    }

    #[test]
    fn a_tail_is_kept_for_one_generation_of_other_mailboxes_and_not_for_two() {
        let (tails, usage, stamp) = (Tails::default(), Usage { blobs: 1, bytes: 1 }, Stamp::default());
        let mut others = (0..).map(|number: u32| MailboxKey::blobs(&number.to_string()));
        tails.append(MAILBOX, usage, stamp);
        for (generations, is_known) in [(1, true), (2, false)] {
            others
                .by_ref()
                .take(generations * GENERATION_MAILBOXES)
                .for_each(|other| _ = tails.append(other, usage, stamp));
            assert_eq!(tails.append(MAILBOX, usage, stamp).is_some(), is_known);
        }
    }
}
