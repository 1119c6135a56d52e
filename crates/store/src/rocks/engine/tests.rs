//! Tests of how the engine recovers from a failed write by reopening the store's files.

use tempfile::TempDir;

use super::*;
use crate::rocks::tests::garbage::{filled, make_garbage, make_room};
use crate::{Record, Records, RocksStore};
use waystation_domain::clock::Millis;
use waystation_observe::metrics::StoreMetrics;

const NOW: Millis = Millis(1_000);
const AT_ONCE: RocksOptions = RocksOptions { retry: Duration::ZERO, ..RocksOptions::DEFAULT };

async fn store_with_one_record(path: &Path, options: RocksOptions) -> RocksStore {
    let store = RocksStore::open_with(path, options, StoreMetrics::default()).unwrap();
    store.put("before".into(), Record::lasting("v"), NOW).await.unwrap();
    store
}

#[tokio::test]
async fn the_files_are_reopened_after_a_failed_write() {
    let directory = TempDir::new().unwrap();
    let store = store_with_one_record(directory.path(), AT_ONCE).await;
    let before = Arc::downgrade(&store.engine.database().unwrap());
    store.engine.health.lock().fail("input/output error".to_owned());
    store.put("after".into(), Record::lasting("v"), NOW).await.unwrap();
    assert!(before.upgrade().is_none(), "the files were not closed");
    for key in ["before", "after"] {
        assert!(store.get(key.as_bytes(), NOW).await.unwrap().is_some(), "{key}");
    }
}

#[tokio::test]
async fn writes_are_refused_and_reads_succeed_until_the_next_attempt() {
    let directory = TempDir::new().unwrap();
    let long_retry = RocksOptions { retry: Duration::from_secs(3600), ..RocksOptions::DEFAULT };
    let store = store_with_one_record(directory.path(), long_retry).await;
    store.engine.health.lock().fail("input/output error".to_owned());
    let refused = store.put("after".into(), Record::lasting("v"), NOW).await;
    assert_eq!(refused, Err(StoreError::Failing { detail: "input/output error".to_owned() }));
    assert!(store.get(b"before", NOW).await.unwrap().is_some());
}

#[tokio::test]
async fn a_store_without_writes_recovers_and_one_whose_write_hangs_is_failing() {
    let directory = TempDir::new().unwrap();
    let store = store_with_one_record(directory.path(), AT_ONCE).await;
    store.engine.health.lock().fail("input/output error".to_owned());
    assert_eq!(store.write_failure().as_deref(), Some("input/output error"));
    store.recover().await;
    assert_eq!(store.write_failure(), None);
    store.engine.health.lock().writing_since = Instant::now().checked_sub(MAX_WRITE);
    assert!(store.write_failure().is_some());
}

#[tokio::test]
async fn compaction_moves_blobs_again_some_time_after_it_has_met_a_damaged_one() {
    let (_directory, store) = filled().await;
    make_garbage(&store, 0..9).await;
    store.engine.health.lock().fail("Corruption: checksum mismatch".to_owned());
    assert_eq!(make_room(&store).await, [10; 4]);
    store.engine.health.lock().next_moves = Instant::now();
    assert_eq!(make_room(&store).await, [10, 10, 10, 1]);
}

#[tokio::test]
async fn a_read_waits_while_the_files_are_reopened() {
    let directory = TempDir::new().unwrap();
    let store = store_with_one_record(directory.path(), AT_ONCE).await;
    store.engine.health.lock().fail("input/output error".to_owned());
    drop(store.engine.database.swap(None));
    assert!(store.get(b"before", NOW).await.unwrap().is_some());
}

#[tokio::test]
async fn reads_fail_while_the_files_cannot_be_reopened() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = store_with_one_record(&path, AT_ONCE).await;
    store.engine.health.lock().fail("input/output error".to_owned());
    drop(store.engine.database.swap(None));
    fs::create_dir(path.join(PROBE)).unwrap();
    assert!(matches!(store.get(b"before", NOW).await, Err(StoreError::Failing { .. })));
    fs::remove_dir(path.join(PROBE)).unwrap();
    assert!(store.get(b"before", NOW).await.unwrap().is_some());
}
