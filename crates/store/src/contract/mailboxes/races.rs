//! Tests of promises to concurrent callers. Where nodes can share a store, the callers are on two of them.

use std::time::Duration;

use futures::future::join_all;
use tempfile::TempDir;

use super::promises::{ALL, NOW, TOMBSTONE_TTL, expiring, numbered, read_all, stored};
use super::{Backend, at, mailbox, message};
use crate::{ForwardedBlob, NewBlob, PageLimit, Put};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, Quota, QuotaExceeded, SenderKey, Usage};

pub(super) async fn of_concurrent_puts_of_one_message_one_stores_it<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    let callers = (0..100).map(|caller| {
        let store = stores[caller % 2].clone();
        tokio::spawn(async move { store.put(numbered("m", 1), Quota::UNLIMITED, at(NOW)).await.unwrap() })
    });
    let answers: Vec<_> = join_all(callers).await.into_iter().map(Result::unwrap).collect();
    let ids: Vec<_> =
        answers.iter().filter_map(|put| if let Put::Stored(id) = put { Some(*id) } else { None }).collect();
    assert_eq!(ids.len(), 1);
    assert_eq!(answers.iter().filter(|put| **put == Put::Duplicate(ids[0])).count(), 99);
    assert_eq!(stores[0].mailbox_usage(mailbox("m")).await.unwrap().blobs, 1);
}

pub(super) async fn quotas_hold_for_concurrent_puts<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    let quota = Quota { blobs: Some(50), sender_blobs: Some(20), ..Quota::UNLIMITED };
    let callers = (0..200).map(|id| {
        let store = stores[id / 4 % 2].clone();
        let blob = NewBlob { from: SenderKey([id as u8 % 4; 16]), ..numbered("m", id) };
        tokio::spawn(async move { (id % 4, store.put(blob, quota, at(NOW)).await.unwrap()) })
    });
    let mut of_sender = [0; 4];
    for answer in join_all(callers).await {
        match answer.unwrap() {
            (sender, Put::Stored(_)) => of_sender[sender] += 1,
            (_, Put::Refused(QuotaExceeded::Mailbox | QuotaExceeded::Sender)) => {}
            (_, other) => panic!("{other:?}"),
        }
    }
    assert_eq!(of_sender.iter().sum::<u64>(), 50, "{of_sender:?}");
    assert!(of_sender.iter().all(|blobs| *blobs <= 20), "{of_sender:?}");
}

pub(super) async fn a_message_is_marked_delivered_once<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    stored(&*stores[0], numbered("m", 1), NOW).await;
    let callers = (0..50).map(|caller| {
        let store = stores[caller % 2].clone();
        tokio::spawn(async move { store.mark_delivered(mailbox("m"), vec![message(1)], at(NOW)).await.unwrap() })
    });
    let marked = join_all(callers).await.into_iter().filter(|answer| answer.as_ref().unwrap()[0].is_some()).count();
    assert_eq!(marked, 1);
    if B::DURABLE {
        drop(stores);
        let store = B::open(directory.path()).await;
        assert_eq!(store.mark_delivered(mailbox("m"), vec![message(1)], at(NOW)).await.unwrap(), [None]);
    }
}

pub(super) async fn a_reader_that_continues_after_its_last_position_misses_no_blob<B: Backend>() {
    const BLOBS: usize = 400;
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    let writers = (0..4).map(|writer| {
        let store = stores[writer % 2].clone();
        tokio::spawn(async move {
            for id in (writer..BLOBS).step_by(4) {
                // The callers' clocks differ, and run backwards.
                stored(&*store, numbered("m", id), NOW + 7_000 * writer as u64 - id as u64).await;
            }
        })
    });
    let writers: Vec<_> = writers.collect();
    let reader = {
        let store = stores[0].clone();
        tokio::spawn(async move {
            let (mut seen, mut after): (Vec<BlobPosition>, _) = (Vec::new(), None);
            while seen.len() < BLOBS {
                let limit = PageLimit { blobs: 7, bytes: usize::MAX };
                let page = store.page(mailbox("m"), after, limit, at(NOW)).await.unwrap();
                seen.extend(page.blobs.iter().map(|blob| blob.position));
                after = seen.last().copied();
                tokio::task::yield_now().await;
            }
            seen
        })
    };
    for writer in writers {
        writer.await.unwrap();
    }
    let seen = tokio::time::timeout(Duration::from_secs(60), reader).await.expect("the reader missed a blob").unwrap();
    assert!(seen.is_sorted_by(|a, b| a < b));
}

pub(super) async fn a_purge_also_covers_the_blobs_that_move_away_meanwhile<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    for number in 0..20 {
        let id = stored(&*stores[0], numbered("m", number), NOW).await;
        let moved = vec![ForwardedBlob { mailbox: mailbox("m"), id, remote_id: id }];
        let forward = stores[0].forward(moved, "there".into(), at(NOW));
        let purge = stores[1].purge(mailbox("m"), id.time(), at(NOW), TOMBSTONE_TTL);
        tokio::try_join!(forward, purge).unwrap();
    }
    let entries = stores[0].forwarding_entries(None, None, 100, at(NOW)).await.unwrap();
    assert!(entries.iter().all(|(_, entry)| entry.ack_pending), "{entries:?}");
}

pub(super) async fn puts_to_a_mailbox_are_stored_in_the_order_in_which_they_start<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    // These are several batches, and the clock runs backwards.
    let blobs: Vec<_> = (0..600).map(|id| (numbered("m", id), at(NOW - id as u64))).collect();
    let puts = blobs.iter().map(|(blob, at)| store.put_in_order(blob, Quota::UNLIMITED, *at, Default::default()));
    let mut puts: Vec<_> = puts.map(futures::future::maybe_done).collect();
    for put in &mut puts {
        let _ = futures::poll!(put);
    }
    join_all(puts).await;
    let messages: Vec<_> = read_all(&*store, "m", ALL, at(NOW)).await.iter().map(|id| id.message()).collect();
    assert_eq!(messages, (0..600).map(message).collect::<Vec<_>>());
    // A blob that finds the store full may wait for room, so the next must not overtake it.
    let is_held = std::sync::Arc::default();
    for (id, quota) in [(600, Quota { total_bytes: 1, ..Quota::UNLIMITED }), (601, Quota::UNLIMITED)] {
        assert!(
            store.put_in_order(&numbered("m", id), quota, at(NOW), Clone::clone(&is_held)).await.unwrap().is_none()
        );
    }
    // Nor may short blobs that are on their way already, in the same batch or in a later one.
    let (is_held, quota) = (std::sync::Arc::default(), Quota { bytes: Some(10_000), ..Quota::UNLIMITED });
    let long = NewBlob { body: vec![0; 10_000].into(), ..numbered("full", 0) };
    let blobs: Vec<_> = std::iter::once(long).chain((1..300).map(|id| numbered("full", id))).collect();
    let puts = blobs.iter().map(|blob| store.put_in_order(blob, quota, at(NOW), Clone::clone(&is_held)));
    let mut puts: Vec<_> = puts.map(futures::future::maybe_done).collect();
    for put in &mut puts {
        let _ = futures::poll!(put);
    }
    join_all(puts).await;
    assert!(read_all(&*store, "full", ALL, at(NOW)).await.is_empty());
}

pub(super) async fn counts_stay_right_under_concurrent_changes_of_all_kinds<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    let names = ["a", "b", "c", "d", "e"];
    let quota = Quota { blobs: Some(6), sender_blobs: Some(4), ..Quota::UNLIMITED };
    let callers = (0..24).map(async |caller| {
        let store = &stores[caller % 2];
        for round in 0..40 {
            let (name, id) = (names[(caller / 2 + round * (1 + caller % 3)) % 5], (caller + round * 3) % 10);
            let (at, ttl) = (expiring(NOW + round as u64, NOW + round as u64 - 8), Duration::from_millis(2));
            let blob = NewBlob { from: SenderKey([caller as u8 % 3; 16]), ..numbered(name, id) };
            let put = store.put(blob, quota, at).await.unwrap();
            match ((caller + round) % 8, put) {
                (0 | 1, _) => drop(store.ack(mailbox(name), vec![message(id)], at, ttl).await.unwrap()),
                (2, _) => drop(store.mark_delivered(mailbox(name), vec![message(id)], at).await.unwrap()),
                (3, _) => drop(store.sweep(at, 5).await.unwrap()),
                (4, _) => drop(store.purge(mailbox(name), Millis(at.now.0 - 4), at, ttl).await.unwrap()),
                (5, Put::Stored(id) | Put::Duplicate(id)) => {
                    let blobs = names.map(|name| ForwardedBlob { mailbox: mailbox(name), id, remote_id: id });
                    store.forward(blobs.to_vec(), "there".into(), at).await.unwrap();
                }
                (6, _) => {
                    let messages = names.iter().rev().map(|name| (mailbox(name), message(id))).collect();
                    store.end_forwarding(messages, at, ttl).await.unwrap();
                }
                _ => {}
            }
        }
    });
    join_all(callers).await;
    let mut total = Usage::default();
    for name in names {
        let blobs = read_all(&*stores[0], name, ALL, at(0)).await.len() as u64;
        let usage = stores[1].mailbox_usage(mailbox(name)).await.unwrap();
        assert!(usage.blobs == blobs && blobs <= 6, "{name} has {blobs} blobs, and counts {usage:?}");
        total = Usage { blobs: total.blobs + usage.blobs, bytes: total.bytes + usage.bytes };
    }
    assert_eq!(stores[0].usage().await.unwrap(), total);
}

pub(super) async fn concurrent_sweeps_delete_everything_once<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let stores = B::open_twice(directory.path()).await;
    let names: Vec<_> = (0..700).map(|number| format!("m{}", number % 9)).collect();
    join_all(names.iter().enumerate().map(|(id, name)| stored(&*stores[0], numbered(name, id), NOW))).await;
    let ack = |id: usize| stores[1].ack(mailbox(&names[id]), vec![message(id)], at(NOW), TOMBSTONE_TTL);
    join_all((0..300).map(ack)).await;
    let sweeps = join_all(stores.iter().map(|store| store.sweep(expiring(9 * NOW, 2 * NOW), usize::MAX))).await;
    let swept =
        sweeps.into_iter().map(Result::unwrap).fold((0, 0), |sum, of| (sum.0 + of.blobs, sum.1 + of.tombstones));
    assert_eq!(swept, (400, 300));
    assert_eq!(stores[0].usage().await.unwrap(), Usage::default());
}
