//! When the space of deleted blobs returns, and which live blobs are written again for it.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use tempfile::TempDir;

use super::logs::{flush, wait_until_idle};
use super::{AT, mailbox, message, page, put};
use crate::rocks::garbage::BLOB_FILE;
use crate::rocks::wal_list::numbered_files;
use crate::stage::Family;
use crate::{Mailboxes, Put, RocksOptions, RocksStore};
use waystation_observe::metrics::StoreMetrics;

const BLOB_BYTES: usize = 50_000;

/// A store with four blob files of ten blobs each.
pub(in crate::rocks) async fn filled() -> (TempDir, RocksStore) {
    let directory = TempDir::new().unwrap();
    let store = RocksStore::open(directory.path()).unwrap();
    for id in 0..40 {
        assert!(matches!(put(&store, id, vec![id as u8; BLOB_BYTES]).await, Ok(Put::Stored(_))));
        if id % 10 == 9 {
            flush(&store, Family::Blobs);
        }
    }
    wait_until_idle(&store);
    (directory, store)
}

async fn delete(store: &RocksStore, ids: impl IntoIterator<Item = usize>) {
    store.ack(mailbox(), ids.into_iter().map(message).collect(), AT, Duration::from_secs(1)).await.unwrap();
}

/// Deletes blobs, and runs the compaction that further writes would cause.
pub(in crate::rocks) async fn make_garbage(store: &RocksStore, ids: impl IntoIterator<Item = usize>) {
    delete(store, ids).await;
    let database = store.engine.database().unwrap();
    database.rocks().compact_range_cf(database.handle(Family::Blobs).unwrap(), None::<&[u8]>, None::<&[u8]>);
}

fn files(store: &RocksStore) -> BTreeMap<u64, u64> {
    wait_until_idle(store);
    numbered_files(store.path(), BLOB_FILE).unwrap()
}

/// Lets the store make room. Returns the number of blobs in each file then, with the deleted ones, the oldest first.
pub(in crate::rocks) async fn make_room(store: &RocksStore) -> Vec<u64> {
    store.make_room().await;
    files(store).into_values().map(|bytes| bytes / BLOB_BYTES as u64).collect()
}

fn reopen(store: RocksStore, options: RocksOptions) -> RocksStore {
    let path = store.directory().to_path_buf();
    drop(store);
    RocksStore::open_with(&path, options, StoreMetrics::default()).unwrap()
}

#[tokio::test]
async fn waiting_blobs_are_not_written_again_for_little_garbage() {
    let (_directory, store) = filled().await;
    let before = files(&store);
    for first in 0..3 {
        make_garbage(&store, (first..40).step_by(10)).await;
        store.make_room().await;
        assert_eq!(files(&store), before);
    }
}

#[tokio::test]
async fn files_with_much_garbage_are_rewritten_and_later_ones_are_left_alone() {
    let (_directory, store) = filled().await;
    make_garbage(&store, 3..16).await;
    assert_eq!(make_room(&store).await, [10, 10, 7]);
    make_garbage(&store, [20]).await;
    assert_eq!(make_room(&store).await, [10, 10, 7]);
    let bodies = page(&store).await.unwrap().blobs.into_iter().map(|blob| blob.body);
    assert!(bodies.eq((0..3).chain(16..20).chain(21..40).map(|id| vec![id; BLOB_BYTES])));
}

#[tokio::test]
async fn the_space_of_many_deleted_blobs_returns_without_further_writes() {
    let (_directory, store) = filled().await;
    let store = reopen(store, RocksOptions { write_buffer_bytes: 1 << 20, ..RocksOptions::DEFAULT });
    delete(&store, 10..40).await;
    assert_eq!(make_room(&store).await, [10]);
}

#[tokio::test]
async fn a_full_disk_gets_even_little_garbage_back_unless_a_backup_shares_the_files() {
    for (is_shared, left) in [(false, &[10, 10, 19][..]), (true, &[10; 4])] {
        let ((_directory, store), backup) = (filled().await, TempDir::new().unwrap());
        let store = reopen(store, RocksOptions { reserve_bytes: u64::MAX, ..RocksOptions::DEFAULT });
        for name in files(&store).keys().filter(|_| is_shared).map(|number| format!("{number:06}{BLOB_FILE}")) {
            fs::hard_link(store.path().join(&name), backup.path().join(&name)).unwrap();
        }
        delete(&store, [15]).await;
        assert_eq!(make_room(&store).await, left);
    }
}
