//! Tests of promises that random scripts of one caller do not cover, or that deserve a test with a name.

use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use super::model::transfer_blob;
use super::{Backend, at, blob, mailbox, message};
use crate::{
    Acked, CopyState, ForwardedBlob, Import, MAX_BODY_BYTES, MAX_HEADER_BYTES, MAX_MESSAGES, MAX_RECEIPT_BYTES,
    MAX_USAGE_ENTRIES, Mailboxes, MessageState, Moment, NewBlob, PageLimit, Put, SWEEP_STEP, StoreError, Summary,
    Sweep, TransferBlob,
};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{
    BLOB_OVERHEAD_BYTES, BlobId, BlobPosition, Quota, QuotaExceeded, SenderKey, Stamp, Usage,
};

pub(super) const NOW: u64 = 1_000;
pub(super) const TOMBSTONE_TTL: Duration = Duration::from_millis(500);
pub(super) const ALL: PageLimit = PageLimit { blobs: usize::MAX, bytes: usize::MAX };

/// The time `now`, when all blobs stored at or before `horizon` have expired.
pub(super) fn expiring(now: u64, horizon: u64) -> Moment {
    Moment { now: Millis(now), horizon: Millis(horizon) }
}

pub(super) fn numbered(mailbox_name: &str, id: usize) -> NewBlob {
    blob(mailbox(mailbox_name), message(id), 1, 0, Bytes::from(id.to_string()))
}

pub(super) async fn stored(store: &dyn Mailboxes, blob: NewBlob, now: u64) -> BlobId {
    match store.put(blob, Quota::UNLIMITED, at(now)).await.unwrap() {
        Put::Stored(id) => id,
        other => panic!("not stored but {other:?}"),
    }
}

/// The ids of all blobs in a mailbox, read in pages of `limit`.
pub(super) async fn read_all(store: &dyn Mailboxes, name: &str, limit: PageLimit, at: Moment) -> Vec<BlobId> {
    let (mut ids, mut after) = (Vec::new(), None);
    loop {
        let page = store.page(mailbox(name), after, limit, at).await.unwrap();
        ids.extend(page.blobs.iter().map(|blob| blob.position.id));
        after = page.blobs.last().map(|blob| blob.position).or(after);
        if !page.more {
            return ids;
        }
    }
}

pub(super) async fn expired_blobs_make_room_in_a_full_mailbox<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let quota = Quota { blobs: Some(3), sender_bytes: Some(10 * BLOB_OVERHEAD_BYTES), ..Quota::UNLIMITED };
    for id in 0..3 {
        stored(&*store, numbered("m", id), NOW + id as u64).await;
    }
    let put = async |id, horizon| store.put(numbered("m", id), quota, expiring(NOW + 10, horizon)).await.unwrap();
    assert_eq!(put(3, NOW - 1).await, Put::Refused(QuotaExceeded::Mailbox));
    assert!(matches!(put(3, NOW).await, Put::Stored(_)), "one had expired");
    assert_eq!(put(4, NOW).await, Put::Refused(QuotaExceeded::Mailbox));
    assert!(matches!(put(4, NOW + 1).await, Put::Stored(_)), "another had expired");
    assert_eq!(store.mailbox_usage(mailbox("m")).await.unwrap().blobs, 3);
}

pub(super) async fn expired_blobs_make_no_room_while_the_clock_may_be_ahead<B: Backend>() {
    const DAY: u64 = 86_400_000;
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let quota = Quota { blobs: Some(1), ..Quota::UNLIMITED };
    stored(&*store, numbered("m", 1), NOW).await;
    let put = async |now| store.put(numbered("m", 2), quota, expiring(now, NOW)).await.unwrap();
    store.set_clock_check(None);
    assert_eq!(put(NOW + 1).await, Put::Refused(QuotaExceeded::Mailbox), "it is in doubt");
    store.set_clock_check(Some(Millis(NOW)));
    assert_eq!(put(NOW + DAY).await, Put::Refused(QuotaExceeded::Mailbox), "it has jumped");
    assert!(matches!(put(NOW + 1).await, Put::Stored(_)));
}

pub(super) async fn a_blob_ends_with_its_lifetime_and_then_makes_room<B: Backend>() {
    const HOUR: u64 = 3_600_000;
    const START: u64 = 100 * HOUR;
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let mut ids = Vec::new();
    for (id, millis) in [u64::MAX, 2 * HOUR, 10].into_iter().enumerate() {
        let blob = NewBlob { lifetime: Some(Duration::from_millis(millis)), ..numbered("m", id) };
        ids.push(stored(&*store, blob, START).await);
    }
    assert_eq!(read_all(&*store, "m", ALL, at(START + 9)).await, ids);
    assert_eq!(read_all(&*store, "m", ALL, at(START + 10)).await, ids[..2]);
    assert_eq!(read_all(&*store, "m", ALL, expiring(START + 10, START)).await, []);

    let quota = Quota { sender_blobs: Some(3), ..Quota::UNLIMITED };
    let fits = async |id, now| matches!(store.put(numbered("m", id), quota, at(now)).await.unwrap(), Put::Stored(_));
    store.set_clock_check(None);
    assert!(!fits(3, START + 9).await && fits(3, START + 10).await);
    assert!(!fits(4, START + 2 * HOUR).await, "a doubtful clock must not end a long lifetime");
    store.set_clock_check(Some(Millis(START + 2 * HOUR)));
    assert!(fits(4, START + 2 * HOUR).await && !fits(5, START + 2 * HOUR).await);
}

pub(super) async fn ids_grow_over_a_restart_even_if_the_clock_steps_back<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let mut store = B::open(directory.path()).await;
    let first = stored(&*store, numbered("m", 1), NOW).await;
    store.ack(mailbox("m"), vec![message(1)], at(NOW), TOMBSTONE_TTL).await.unwrap();
    if B::DURABLE {
        drop(store);
        store = B::open(directory.path()).await;
    }
    let second = stored(&*store, numbered("m", 2), 1).await;
    assert!(second > first, "{second} came after {first}");
}

pub(super) async fn blobs_that_come_after_the_time_was_closed_have_a_later_one<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let first = stored(&*store, numbered("m", 1), NOW).await;
    assert_eq!(store.close_time().await.unwrap(), first.time());
    assert!(stored(&*store, numbered("m", 2), 1).await.time() > first.time());
}

pub(super) async fn a_message_counts_as_new_after_its_tombstone_expires<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let id = stored(&*store, numbered("m", 1), NOW).await;
    let acked = store.ack(mailbox("m"), vec![message(1), message(2)], at(NOW), TOMBSTONE_TTL).await.unwrap();
    assert!(
        matches!(&acked[..], [Some(Acked::Blob { position, .. }), None] if *position == BlobPosition { rank: 0, id })
    );
    assert_eq!(store.usage().await.unwrap(), Usage::default());
    let end = NOW + TOMBSTONE_TTL.as_millis() as u64;
    assert_eq!(store.put(numbered("m", 1), Quota::UNLIMITED, at(end - 1)).await.unwrap(), Put::Tombstone);
    let again = stored(&*store, numbered("m", 1), end).await;
    assert!(again > id);
    // The tombstone that the new blob replaced must neither delete the blob nor be counted.
    assert_eq!(store.sweep(at(end + 1), 10).await.unwrap(), Sweep::default());
    assert_eq!(
        store.message_states(mailbox("m"), vec![message(1)], at(end + 1)).await.unwrap(),
        [MessageState::Live(BlobPosition { rank: 0, id: again })]
    );
}

pub(super) async fn a_purge_of_a_forwarded_blob_is_pending_until_forwarding_ends<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    for id in [1, 2] {
        let id = stored(&*store, numbered("m", id), NOW + id as u64).await;
        let blobs = vec![ForwardedBlob { mailbox: mailbox("m"), id, remote_id: id }];
        store.forward(blobs, "there".into(), expiring(NOW + 2, 0)).await.unwrap();
    }
    // The second blob was stored after this time.
    assert_eq!(store.purge(mailbox("m"), Millis(NOW + 1), expiring(NOW + 2, 0), TOMBSTONE_TTL).await.unwrap(), 0);
    let pending = async || {
        let entries = store.forwarding_entries(None, None, 10, expiring(NOW + 2, 0)).await.unwrap();
        let mut pending: Vec<_> =
            entries.into_iter().map(|(_, entry)| (entry.id.time().0 - NOW, entry.ack_pending)).collect();
        pending.sort_unstable();
        pending
    };
    assert_eq!(pending().await, [(1, true), (2, false)]);
    let states = store.message_states(mailbox("m"), vec![message(1), message(2)], expiring(NOW + 2, 0)).await.unwrap();
    assert_eq!(states, [MessageState::Tombstone, MessageState::Forwarded]);
    assert_eq!(
        store.end_forwarding(vec![(mailbox("m"), message(1))], expiring(NOW + 2, 0), TOMBSTONE_TTL).await.unwrap(),
        1
    );
    assert_eq!(pending().await, [(2, false)]);
}

pub(super) async fn a_page_holds_at_least_one_blob_however_large<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    for id in 0..3 {
        let body = vec![id as u8; 100_000].into();
        stored(&*store, NewBlob { body, ..numbered("m", id) }, NOW).await;
    }
    let limit = PageLimit { blobs: 10, bytes: 1 };
    let page = store.page(mailbox("m"), None, limit, at(NOW)).await.unwrap();
    assert_eq!((page.blobs.len(), page.more), (1, true));
    assert_eq!(read_all(&*store, "m", limit, at(NOW)).await.len(), 3);
    let page = store.page(mailbox("m"), None, PageLimit { blobs: 10, bytes: 150_000 }, at(NOW)).await.unwrap();
    assert_eq!((page.blobs.len(), page.more), (2, true));
}

pub(super) async fn oversized_parts_of_a_blob_are_rejected_by_name<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let bytes = |length: usize| Bytes::from(vec![0; length]);
    let largest = NewBlob {
        header: bytes(MAX_HEADER_BYTES),
        receipt: bytes(MAX_RECEIPT_BYTES),
        body: bytes(MAX_BODY_BYTES),
        ..numbered("m", 1)
    };
    let too_large = [
        ("header", NewBlob { header: bytes(MAX_HEADER_BYTES + 1), ..largest.clone() }),
        ("receipt", NewBlob { receipt: bytes(MAX_RECEIPT_BYTES + 1), ..largest.clone() }),
        ("body", NewBlob { body: bytes(MAX_BODY_BYTES + 1), ..largest.clone() }),
    ];
    for (name, blob) in too_large {
        let refused = store.put(blob, Quota::UNLIMITED, at(NOW)).await;
        assert!(matches!(refused, Err(StoreError::BlobTooLarge { part, .. }) if part == name), "{name}");
    }
    let id = stored(&*store, largest.clone(), NOW).await;
    let got = store.get(mailbox("m"), BlobPosition { rank: 0, id }, at(NOW)).await.unwrap().unwrap();
    assert!(got.body == largest.body && got.header == largest.header);
    let many = vec![message(1); MAX_MESSAGES + 1];
    assert!(matches!(
        store.ack(mailbox("m"), many, at(NOW), TOMBSTONE_TTL).await,
        Err(StoreError::TooManyMessages { .. })
    ));
}

pub(super) async fn ranks_and_expiries_keep_their_order_up_to_the_largest_number<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let ranks = [0, u64::MAX / 2, u64::MAX / 2 + 1, u64::MAX];
    let mut ids = Vec::new();
    for (id, rank) in ranks.into_iter().enumerate().rev() {
        ids.insert(0, stored(&*store, NewBlob { rank, ..numbered("m", id) }, NOW).await);
    }
    assert_eq!(read_all(&*store, "m", PageLimit { blobs: 1, ..ALL }, at(NOW)).await, ids);
    assert_eq!(read_all(&*store, "m", ALL, expiring(u64::MAX, u64::MAX)).await, []);
    assert_eq!(store.purge(mailbox("m"), Millis(u64::MAX), at(NOW), Duration::MAX).await.unwrap(), 4);
    assert_eq!(store.sweep(expiring(u64::MAX - 1, u64::MAX - 1), usize::MAX).await.unwrap(), Sweep::default());
}

pub(super) async fn usage_pages_list_every_mailbox_once<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let names: Vec<_> = (0..MAX_USAGE_ENTRIES + 3).map(|number| number.to_string()).collect();
    futures::future::join_all(names.iter().map(|name| stored(&*store, numbered(name, 1), NOW))).await;
    let first = store.usage_page(None).await.unwrap();
    let second = store.usage_page(Some(first.next.unwrap())).await.unwrap();
    let usage = Usage::default().plus(BLOB_OVERHEAD_BYTES + 1);
    let mut expected: Vec<_> = names.iter().map(|name| (mailbox(name), usage)).collect();
    expected.sort_by_key(|(mailbox, _)| *mailbox);
    assert!([first.mailboxes, second.mailboxes].concat() == expected && second.next.is_none());
}

pub(super) async fn tombstone_pages_list_the_mailboxes_with_tombstones<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let names: Vec<_> = (0..MAX_USAGE_ENTRIES + 3).map(|number| number.to_string()).collect();
    futures::future::join_all(names.iter().map(|name| stored(&*store, numbered(name, 1), NOW))).await;
    let acks = names[1..].iter().map(|name| store.ack(mailbox(name), vec![message(1)], at(NOW), TOMBSTONE_TTL));
    futures::future::try_join_all(acks).await.unwrap();
    let first = store.tombstone_page(None).await.unwrap();
    let second = store.tombstone_page(Some(first.next.unwrap())).await.unwrap();
    let mut listed = [first.mailboxes, second.mailboxes].concat();
    let mut expected: Vec<_> = names[1..].iter().map(|name| mailbox(name)).collect();
    listed.sort();
    expected.sort();
    assert!(listed == expected && second.next.is_none());
}

/// A blob from another store, stored there at `time`.
fn from_other_store(mailbox_name: &str, id: usize, time: u64, expires: Option<u64>) -> TransferBlob {
    let remote_id = BlobId::new(Stamp::new(time << 12).unwrap(), message(id));
    transfer_blob(numbered(mailbox_name, id), remote_id, 1, expires.map(Millis))
}

pub(super) async fn blobs_with_equal_ids_or_stamps_are_all_swept<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let of_one_stamp = (0..SWEEP_STEP + 9).map(|id| from_other_store("m", id, NOW, None));
    // Another store chooses the ids of its blobs.
    let of_one_id = (0..SWEEP_STEP + 9).map(|n| from_other_store(&format!("n{n}"), 0, NOW, None));
    let all: Vec<_> = of_one_stamp.chain(of_one_id).collect();
    for blob in &all {
        assert_eq!(store.import(blob.clone(), Quota::UNLIMITED, at(NOW)).await.unwrap(), Import::Stored);
    }
    let (mut read, mut after) = (0, None);
    loop {
        let part = store.oldest(after, 1, PageLimit { blobs: 7, bytes: usize::MAX }, at(NOW)).await.unwrap();
        (read, after) = (read + part.blobs.len(), part.next);
        if after.is_none() {
            break;
        }
    }
    assert_eq!(read, all.len());
    // Acknowledging one blob deletes nothing of the others.
    store.ack(mailbox("n0"), vec![message(0)], at(NOW), Duration::ZERO).await.unwrap();
    let swept = store.sweep(expiring(2 * NOW, NOW), usize::MAX).await.unwrap();
    assert_eq!(swept, Sweep { blobs: all.len() - 1, tombstones: 0 });
    assert_eq!(store.usage().await.unwrap(), Usage::default());
}

pub(super) async fn a_blob_older_than_a_swept_one_is_not_imported<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let import = async |time, horizon| {
        let blob = from_other_store("m", 1, time, None);
        store.import(blob, Quota::UNLIMITED, expiring(NOW, horizon)).await.unwrap()
    };
    // An import after a sweep that found nothing does not hold up the next sweep.
    assert_eq!(store.sweep(at(NOW), 1).await.unwrap(), Sweep::default());
    assert_eq!(import(2, 0).await, Import::Stored);
    assert_eq!(import(4, 2).await, Import::Stored);
    assert_eq!(store.sweep(expiring(NOW, 4), 1).await.unwrap(), Sweep { blobs: 1, tombstones: 0 });
    assert_eq!(import(2, 0).await, Import::Expired, "the clock has stepped back");
}

pub(super) async fn an_expiry_is_not_extended_within_the_tolerance<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let mut store = B::open(directory.path()).await;
    // Blobs live for ten seconds; a thousandth of that is ten milliseconds.
    let (time, at) = (20_000, expiring(20_001, 10_001));
    let blob = |expires| TransferBlob { body: vec![7; 5_000].into(), ..from_other_store("m", 1, time, Some(expires)) };
    let id = blob(time).position.id;
    assert_eq!(store.import(blob(time + 100), Quota::UNLIMITED, at).await.unwrap(), Import::Stored);
    if B::DURABLE {
        drop(store);
        store = B::open(directory.path()).await;
    }
    for _ in 0..3 {
        let again = store.import(blob(time + 110), Quota::UNLIMITED, at).await.unwrap();
        assert_eq!(again, Import::ExpiresEarlier(id, Millis(time + 100)));
    }
    assert_eq!(store.import(blob(time + 111), Quota::UNLIMITED, at).await.unwrap(), Import::Duplicate(id));
    let states = store.copy_states(vec![(mailbox("m"), message(1))], at).await.unwrap();
    assert_eq!(states, [CopyState::Live(id, Millis(time + 111))]);
}

pub(super) async fn a_repeated_import_extends_the_expiry_as_far_as_allowed<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let mut store = B::open(directory.path()).await;
    // Blobs stored at `NOW` live for 500 ms.
    let at = |now: u64| expiring(now, now - 500);
    let import = async |store: &dyn Mailboxes, time, expires| {
        let blob = TransferBlob { body: vec![7; 5_000].into(), ..from_other_store("m", 1, time, expires) };
        store.import(blob, Quota::UNLIMITED, at(NOW + 10)).await.unwrap()
    };
    let id = from_other_store("m", 1, NOW, None).position.id;
    assert_eq!(import(&*store, NOW, Some(NOW + 100)).await, Import::Stored);
    assert_eq!(import(&*store, NOW, Some(NOW + 50)).await, Import::Duplicate(id), "it does not end sooner");
    assert_eq!(import(&*store, NOW, Some(NOW + 200)).await, Import::Duplicate(id));
    if B::DURABLE {
        drop(store);
        store = B::open(directory.path()).await;
    }
    let states =
        async |store: &dyn Mailboxes, now| store.copy_states(vec![(mailbox("m"), message(1))], at(now)).await.unwrap();
    assert_eq!(states(&*store, NOW + 199).await, [CopyState::Live(id, Millis(NOW + 200))]);
    assert_eq!(store.sweep(at(NOW + 199), usize::MAX).await.unwrap(), Sweep::default());
    assert_eq!(read_all(&*store, "m", ALL, at(NOW + 199)).await, [id]);
    assert_eq!(read_all(&*store, "m", ALL, at(NOW + 200)).await, []);
    // A copy that was stored later in the other store expires later than this one can. The result says so, and the copy
    // here lives as long as it can.
    assert_eq!(import(&*store, NOW + 5, None).await, Import::ExpiresEarlier(id, Millis(NOW + 500)));
    assert_eq!(states(&*store, NOW + 499).await, [CopyState::Live(id, Millis(NOW + 500))]);
    assert_eq!(store.sweep(at(NOW + 499), usize::MAX).await.unwrap(), Sweep::default());
    assert_eq!(read_all(&*store, "m", ALL, at(NOW + 499)).await, [id]);
    assert_eq!(store.sweep(at(NOW + 500), usize::MAX).await.unwrap(), Sweep { blobs: 1, tombstones: 0 });
}

pub(super) async fn a_summary_counts_what_has_not_expired<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let (store, sender) = (B::open(directory.path()).await, SenderKey([2; 16]));
    for id in 0..5 {
        let (from, lifetime) = (SenderKey([id as u8; 16]), (id == 4).then_some(Duration::from_millis(10)));
        stored(&*store, NewBlob { from, lifetime, ..numbered("m", id) }, NOW + 10 * id as u64).await;
    }
    stored(&*store, numbered("other", 0), NOW + 50).await;
    let later = expiring(NOW + 100, NOW);
    store.ack(mailbox("m"), vec![message(1)], later, TOMBSTONE_TTL).await.unwrap();
    store.mark_delivered(mailbox("m"), vec![message(3)], later).await.unwrap();

    let summary = async |limit, at| store.summary(mailbox("m"), vec![sender], limit, at).await.unwrap();
    let (waiting, oldest) = (Usage { blobs: 2, bytes: 2 * (BLOB_OVERHEAD_BYTES + 1) }, Some(Millis(NOW + 20)));
    let expected = Summary { waiting, oldest, delivered: 1, of_senders: 1, tombstones: 1, is_partial: false };
    assert_eq!(summary(100, later).await, expected);
    assert_eq!(summary(100, expiring(2 * NOW, NOW)).await, Summary { tombstones: 0, ..expected });
    assert!(summary(2, later).await.is_partial);
    let mut filled_since = store.usage_page(None).await.unwrap().filled_since;
    filled_since.sort();
    assert!(matches!(filled_since[..], [Millis(0 | NOW), other] if other == Millis(NOW + 50)), "{filled_since:?}");
}
