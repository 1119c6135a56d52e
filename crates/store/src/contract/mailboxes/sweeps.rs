//! Tests of promises about sweeps.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tempfile::TempDir;

use super::promises::{ALL, NOW, TOMBSTONE_TTL, expiring, numbered, read_all, stored};
use super::{Backend, at, mailbox, message};
use crate::{Mailboxes, MessageState, Sweep};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{Quota, Usage};

pub(super) async fn a_deep_mailbox_is_swept_and_purged_in_steps<B: Backend>() {
    const BLOBS: usize = 1_500;
    let directory = TempDir::new().unwrap();
    let store: Arc<dyn Mailboxes> = B::open(directory.path()).await;
    let fill = async |name: &str| {
        for first in (0..BLOBS).step_by(20) {
            // So few puts that none waits for room in the queue, so they are stored in this order.
            join_all(
                (first..first + 20).map(|id| store.put(numbered(name, id), Quota::UNLIMITED, at(NOW + id as u64))),
            )
            .await;
        }
    };
    fill("swept").await;
    fill("purged").await;
    // The clocks for the second mailbox were behind, so its ids share the last milliseconds of the first.
    let last = read_all(&*store, "purged", ALL, at(NOW)).await.last().unwrap().time().0;
    let horizon = NOW + 499;
    assert_eq!(store.sweep(expiring(last, horizon), 300).await.unwrap(), Sweep { blobs: 300, tombstones: 0 });
    assert_eq!(read_all(&*store, "swept", ALL, expiring(last, horizon)).await.len(), BLOBS - 500);
    assert_eq!(store.sweep(expiring(last, horizon), 300).await.unwrap(), Sweep { blobs: 200, tombstones: 0 });
    assert_eq!(store.mailbox_usage(mailbox("swept")).await.unwrap().blobs, BLOBS as u64 - 500);

    let later = expiring(last + 1, horizon);
    assert_eq!(store.purge(mailbox("purged"), Millis(last), later, TOMBSTONE_TTL).await.unwrap(), BLOBS as u64);
    assert_eq!(store.mailbox_usage(mailbox("purged")).await.unwrap(), Usage::default());
    assert_eq!(
        store.message_states(mailbox("purged"), vec![message(7)], later).await.unwrap(),
        [MessageState::Tombstone]
    );
    let over = expiring(last + 1 + TOMBSTONE_TTL.as_millis() as u64, horizon);
    assert_eq!(store.sweep(over, usize::MAX).await.unwrap(), Sweep { blobs: 0, tombstones: BLOBS });
    assert_eq!(store.usage().await.unwrap().blobs, BLOBS as u64 - 500);
}

pub(super) async fn a_tombstone_that_expires_before_one_that_was_swept_is_swept_too<B: Backend>() {
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    for id in 0..3 {
        stored(&*store, numbered("m", id), NOW).await;
    }
    let ack = async |ids: [usize; 2], ttl| {
        store.ack(mailbox("m"), ids.map(message).to_vec(), at(NOW), Duration::from_millis(ttl)).await.unwrap();
    };
    ack([0, 1], 9).await;
    assert_eq!(store.sweep(at(NOW + 9), 1).await.unwrap(), Sweep { blobs: 0, tombstones: 1 });
    ack([2, 2], 5).await;
    assert_eq!(store.sweep(at(NOW + 9), 10).await.unwrap(), Sweep { blobs: 0, tombstones: 2 });
}

pub(super) async fn a_blob_expires_in_time_although_the_clock_was_years_ahead_before<B: Backend>() {
    /// Also the lifetime of a blob that is stored at this time.
    const DAY: u64 = 86_400_000;
    let directory = TempDir::new().unwrap();
    let store = B::open(directory.path()).await;
    let first = stored(&*store, numbered("m", 1), 3650 * DAY).await;
    assert_eq!(store.sweep(expiring(DAY, 1), usize::MAX).await.unwrap(), Sweep::default());
    let second = stored(&*store, numbered("m", 2), DAY).await;
    assert_eq!(store.last_time().await.unwrap(), second.time());
    assert_eq!(read_all(&*store, "m", ALL, at(2 * DAY - 1)).await, [first, second]);
    assert_eq!(read_all(&*store, "m", ALL, at(2 * DAY)).await, [first]);
    assert_eq!(store.sweep(at(2 * DAY), usize::MAX).await.unwrap(), Sweep { blobs: 1, tombstones: 0 });
}
