use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use super::*;
use crate::backend::{Backend, Outcome, Size};
use crate::mailboxes::calls::deletion_size;
use crate::mailboxes::counts::set_oldest;
use crate::mailboxes::{expiry, moves};
use crate::stage::{SeekingVisit, Stage};
use crate::{Import, Mailboxes, MemoryMailboxes, NewBlob, Put, RocksStore, TransferBlob};
use waystation_domain::mailbox::{Quota, SenderKey, Stamp};

fn empty_blob(mailbox: MailboxKey, message: MessageKey, rank: u64, sender: u8) -> NewBlob {
    let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
    NewBlob { mailbox, message, rank, from: SenderKey([sender; 16]), header, receipt, body, lifetime: None }
}

/// Calls `begins` with the key at which a scan begins, and `meanwhile` before each of its entries is visited.
struct Watched<'a> {
    database: &'a dyn Scan,
    begins: &'a dyn Fn(&[u8]),
    meanwhile: &'a dyn Fn(),
}

impl Lookup for Watched<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.database.get(family, key)
    }
}

impl Scan for Watched<'_> {
    fn scan_with_seeks(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError> {
        (self.begins)(from);
        self.database.scan_with_seeks(family, from, upper_bound, &mut |key, value| {
            (self.meanwhile)();
            visit(key, value)
        })
    }
}

#[tokio::test]
async fn a_page_is_a_snapshot_even_if_it_skips_expired_blobs() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(RocksStore::open(directory.path()).unwrap());
    let mailbox = MailboxKey::blobs("m");
    let blob = move |rank: u64| empty_blob(mailbox, MessageKey::of("sender", "m", &rank.to_string()), rank, 0);
    let (early, late) =
        (Moment { now: Millis(1), horizon: Millis(0) }, Moment { now: Millis(100), horizon: Millis(50) });
    for (rank, at) in [(1, early), (2, late)] {
        assert!(matches!(store.put(blob(rank), Quota::UNLIMITED, at).await, Ok(Put::Stored(_))));
    }
    let limit = PageLimit { blobs: 10, bytes: usize::MAX };
    let ranks = |page: Page| page.blobs.iter().map(|blob| blob.position.rank).collect::<Vec<_>>();
    let writer = store.clone();
    let read = store.read(move |database| {
        let meanwhile = || {
            let put = Handle::current().block_on(writer.put(blob(3), Quota::UNLIMITED, late));
            assert!(matches!(put, Ok(Put::Stored(_) | Put::Duplicate(_))));
        };
        page(&Watched { database, begins: &|_| (), meanwhile: &meanwhile }, mailbox, None, limit, late)
    });
    assert_eq!(ranks(read.await.unwrap()), [2]);
    assert_eq!(ranks(store.page(mailbox, None, limit, late).await.unwrap()), [2, 3]);
}

const TEN: PageLimit = PageLimit { blobs: 10, bytes: usize::MAX };

fn at(now: u64) -> Moment {
    Moment { now: Millis(now), horizon: Millis(0) }
}

async fn put_at(store: &RocksStore, mailbox: MailboxKey, now: u64) -> (MessageKey, BlobPosition) {
    let message = MessageKey::of("sender", "m", &now.to_string());
    let put = store.put(empty_blob(mailbox, message, 0, 0), Quota::UNLIMITED, at(now)).await;
    let Ok(Put::Stored(id)) = put else { panic!("{put:?}") };
    (message, BlobPosition { rank: 0, id })
}

#[tokio::test]
async fn a_visit_does_not_scan_what_the_mailbox_held_before_it_was_last_empty() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mailbox) = (RocksStore::open(directory.path()).unwrap(), MailboxKey::blobs("m"));
    let (message, deleted) = put_at(&store, mailbox, 10).await;
    store.ack(mailbox, vec![message], at(10), Duration::from_secs(60)).await.unwrap();
    let visit = async |may_scan: bool| {
        let deleted = blob_key(mailbox, deleted);
        let begins = move |from: &[u8]| assert!(may_scan && from > &deleted[..], "this would step over deleted blobs");
        let read = store.read(move |database| {
            page(&Watched { database, begins: &begins, meanwhile: &|| () }, mailbox, None, TEN, at(20))
        });
        Vec::from_iter(read.await.unwrap().blobs.iter().map(|blob| blob.position))
    };
    assert_eq!(visit(false).await, []);
    let (_, new) = put_at(&store, mailbox, 20).await;
    assert_eq!(visit(true).await, [new]);
}

#[tokio::test]
async fn a_wrong_time_of_the_oldest_blob_hides_none() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mailbox) = (RocksStore::open(directory.path()).unwrap(), MailboxKey::blobs("m"));
    put_at(&store, mailbox, 10).await;
    put_at(&store, mailbox, 20).await;
    let misdate = move |stage: &mut Stage<'_>| set_oldest(stage, mailbox, Millis(20)).map(Outcome::Commit);
    store.commit(deletion_size(1), misdate).await.unwrap();
    assert_eq!(store.page(mailbox, None, TEN, at(20)).await.unwrap().blobs.len(), 2);
}

#[tokio::test]
async fn usage_pages_have_every_mailbox_once_and_no_senders() {
    let store = MemoryMailboxes::new();
    let at = Moment { now: Millis(1), horizon: Millis(0) };
    let mut expected = Vec::new();
    for n in 0..5u8 {
        let mailbox = MailboxKey::blobs(&n.to_string());
        for sender in 0..=n {
            let message = MessageKey::of(&sender.to_string(), &n.to_string(), "1");
            let put = store.put(empty_blob(mailbox, message, 0, sender), Quota::UNLIMITED, at).await;
            assert!(matches!(put, Ok(Put::Stored(_))));
        }
        expected.push((mailbox, Usage { blobs: u64::from(n) + 1, bytes: (u64::from(n) + 1) * 512 }));
    }
    expected.sort_by_key(|(mailbox, _)| *mailbox);
    for max_scanned in [1, 2, 100] {
        let (mut found, mut from) = (Vec::new(), None);
        loop {
            let part = store.read(move |database| usage_page(database, from, max_scanned)).await.unwrap();
            found.extend(part.mailboxes);
            from = part.next;
            if from.is_none() {
                break;
            }
        }
        assert_eq!(found, expected, "in parts of {max_scanned}");
    }
}

#[tokio::test]
async fn a_blob_whose_expiry_is_extended_after_a_sweep_has_listed_it_stays() {
    let (store, mailbox) = (MemoryMailboxes::new(), MailboxKey::blobs("m"));
    let at = |now| Moment { now: Millis(now), horizon: Millis(0) };
    let id = BlobId::new(Stamp::new(50 << 12).unwrap(), MessageKey::of("sender", "m", "1"));
    let import = |expires| {
        let NewBlob { from, header, receipt, body, .. } = empty_blob(mailbox, id.message(), 0, 0);
        let (position, expires) = (BlobPosition { rank: 0, id }, Some(Millis(expires)));
        let (delivered, hops) = (false, 1);
        let blob = TransferBlob { mailbox, position, from, delivered, hops, expires, header, receipt, body };
        store.import(blob, Quota::UNLIMITED, at(100))
    };
    assert_eq!(import(101).await, Ok(Import::Stored));
    let listed = store.read(move |database| moves::expired_early(database, None, 10, at(101))).await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(import(140).await, Ok(Import::Duplicate(id)));
    let size = Size { writes: 1, bytes: 0 };
    let deleted = store.commit(size, move |stage| expiry::delete_expired_early(stage, &listed)).await;
    assert_eq!(deleted, Ok(0));
}

#[tokio::test]
async fn tombstones_above_the_maximum_are_deleted_before_they_expire() {
    let (store, mailbox) = (MemoryMailboxes::new(), MailboxKey::blobs("m"));
    let message = |id: u64| MessageKey::of("sender", "m", &id.to_string());
    for id in 1..=5 {
        let at = Moment { now: Millis(id), horizon: Millis(0) };
        let put = store.put(empty_blob(mailbox, message(id), 0, 0), Quota::UNLIMITED, at).await;
        assert!(matches!(put, Ok(Put::Stored(_))));
        store.ack(mailbox, vec![message(id)], at, Duration::from_secs(1)).await.unwrap();
    }
    let expired = |max_tombstones, limit| {
        store.read(move |database| expired_tombstones(database, None, Millis(5), limit, max_tombstones))
    };
    assert_eq!(expired(5, 10).await.unwrap(), []);
    let first = (1..=2).map(|id| (Millis(1_000 + id), mailbox, message(id))).collect::<Vec<_>>();
    assert_eq!(expired(3, 10).await.unwrap(), first);
    assert_eq!(expired(0, 2).await.unwrap(), first);
}
