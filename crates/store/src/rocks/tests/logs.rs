//! Write-ahead logs that another program deletes, and logs that RocksDB deletes itself.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rocksdb::{DBWithThreadMode, WaitForCompactOptions};
use tempfile::TempDir;

use super::{page, put};
use crate::rocks::database::{Database, Rocks};
use crate::rocks::open::CURRENT;
use crate::rocks::options::options;
use crate::rocks::verify::verify;
use crate::rocks::wal_list;
use crate::stage::Family;
use crate::{Put, RocksOptions, RocksStore, StoreError};
use waystation_observe::metrics::StoreMetrics;

/// With these options RocksDB begins a new log every few blobs.
const SMALL: RocksOptions = RocksOptions { write_buffer_bytes: 1 << 20, ..RocksOptions::DEFAULT };

pub(super) async fn fill(store: &RocksStore, ids: std::ops::Range<usize>, body_bytes: usize) {
    for id in ids {
        assert!(matches!(put(store, id, vec![id as u8; body_bytes]).await, Ok(Put::Stored(_))));
    }
}

pub(super) async fn blobs(path: &Path) -> usize {
    page(&RocksStore::open(path).unwrap()).await.unwrap().blobs.len()
}

pub(super) fn logs(path: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> = files.filter(|path| path.extension().is_some_and(|found| found == "log")).collect();
    logs.sort();
    logs
}

fn delete_logs(path: &Path) {
    logs(path).iter().for_each(|log| fs::remove_file(log).unwrap());
}

/// Copies the files that `kill -9` leaves of an open, idle store.
pub(super) fn killed(store: &Path) -> TempDir {
    let left = TempDir::new_in(store.parent().unwrap()).unwrap();
    for entry in fs::read_dir(store).unwrap().map(Result::unwrap) {
        let to = left.path().join(entry.file_name());
        match entry.file_name().to_str().unwrap() {
            "LOCK" => {}
            // `CURRENT` must be the same file, not a copy.
            CURRENT => fs::hard_link(entry.path(), to).unwrap(),
            _ => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
    left
}

/// Waits until RocksDB writes and deletes no more files by itself.
pub(super) fn wait_until_idle(store: &RocksStore) {
    let database = store.engine.database().unwrap();
    database.rocks().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
}

pub(super) fn flush(store: &RocksStore, family: Family) {
    let database = store.engine.database().unwrap();
    database.rocks().flush_cf(database.rocks().cf_handle(family.name()).unwrap()).unwrap();
}

#[tokio::test]
async fn an_open_store_loses_nothing_when_its_logs_are_deleted() {
    for noticed_by in ["a write", "a look", "its end"] {
        let directory = TempDir::new().unwrap();
        let (path, metrics) = (directory.path().join("store"), StoreMetrics::default());
        let store = RocksStore::open_with(&path, RocksOptions::DEFAULT, metrics.clone()).unwrap();
        fill(&store, 0..3, 100).await;
        flush(&store, Family::Usage);
        fill(&store, 3..6, 100).await;
        assert_eq!(logs(&path).len(), 2);
        delete_logs(&path);
        let (expected, left) = match noticed_by {
            "a write" => {
                fill(&store, 6..7, 100).await;
                (7, killed(&path))
            }
            "a look" => {
                store.check_logs().await;
                (6, killed(&path))
            }
            _ => {
                drop(store);
                (6, killed(&path))
            }
        };
        assert_eq!(metrics.deleted_logs.get(), 2, "{noticed_by}");
        assert_eq!(blobs(left.path()).await, expected, "{noticed_by}");
    }
}

#[tokio::test]
async fn a_store_without_a_needed_log_is_rejected_unchanged() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = RocksStore::open(&path).unwrap();
    fill(&store, 0..3, 100).await;
    flush(&store, Family::Usage);
    fill(&store, 3..6, 100).await;
    for deleted in [0..1, 1..2, 0..2] {
        let left = killed(&path);
        let deleted = logs(left.path()).drain(deleted).map(|log| (fs::read(&log).unwrap(), log)).collect::<Vec<_>>();
        deleted.iter().for_each(|(_, log)| fs::remove_file(log).unwrap());
        let refused = RocksStore::open(left.path()).err().unwrap();
        assert!(matches!(refused, StoreError::LogMissing { .. }), "{refused:?}");
        let found = verify(left.path(), |_| true).unwrap().damage;
        for (bytes, log) in deleted {
            let name = log.file_name().unwrap().to_str().unwrap();
            assert!(refused.to_string().contains(name) && found[0].contains(name), "{refused}, {found:?}");
            fs::write(log, bytes).unwrap();
        }
        assert_eq!(blobs(left.path()).await, 6);
    }
}

#[tokio::test]
async fn a_store_without_its_log_list_opens_without_the_lost_changes() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = RocksStore::open(&path).unwrap();
    fill(&store, 0..3, 100).await;
    store.engine.database().unwrap().flush().unwrap();
    fill(&store, 3..6, 100).await;
    let left = killed(&path);
    delete_logs(left.path());
    let Err(StoreError::LogMissing { list, .. }) = RocksStore::open(left.path()) else { panic!("nothing is missed") };
    fs::remove_file(left.path().join(list)).unwrap();
    assert_eq!(blobs(left.path()).await, 3);
    assert_eq!(verify(left.path(), |_| true).unwrap().damage, Vec::<String>::new());
}

/// After a crash, the list may be any earlier version.
#[tokio::test]
async fn logs_that_rocksdb_deleted_itself_are_not_missed() {
    const BLOBS: usize = 400;
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = RocksStore::open_with(&path, SMALL, StoreMetrics::default()).unwrap();
    let mut lists = BTreeSet::new();
    for id in 0..BLOBS {
        fill(&store, id..id + 1, 5_000).await;
        lists.insert(fs::read_to_string(path.join(wal_list::FILE)).unwrap());
    }
    let named: BTreeSet<_> = lists.iter().flat_map(|list| list.lines().skip(1)).collect();
    store.engine.database().unwrap().flush().unwrap();
    // RocksDB deletes the logs in the background.
    let deleted = async {
        while named.iter().filter(|log| path.join(log).exists()).count() > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), deleted).await.unwrap();
    assert!(named.len() > 5, "only {named:?} were ever in use");
    wait_until_idle(&store);
    for list in [lists.first(), lists.iter().nth(lists.len() / 2), lists.last()].into_iter().flatten() {
        let left = killed(&path);
        fs::write(left.path().join(wal_list::FILE), list).unwrap();
        assert_eq!(blobs(left.path()).await, BLOBS, "{list}");
    }
}

#[tokio::test]
async fn a_backup_opens_in_any_directory() {
    let directory = TempDir::new().unwrap();
    let (path, copy) = (directory.path().join("store"), directory.path().join("copy"));
    let store = RocksStore::open(&path).unwrap();
    fill(&store, 0..3, 100).await;
    store.checkpoint(copy.clone()).await.unwrap();
    fill(&store, 3..6, 100).await;
    drop(store);
    assert!(!copy.join(wal_list::FILE).exists());
    for entry in fs::read_dir(&path).unwrap().map(Result::unwrap) {
        if entry.file_name() != wal_list::FILE {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    for entry in fs::read_dir(&copy).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), path.join(entry.file_name())).unwrap();
    }
    assert_eq!(blobs(&path).await, 3);
    assert_eq!(blobs(&copy).await, 3);
}

/// Opens the store like older versions of the relay, which used RocksDB's list of logs instead of this one.
pub(super) fn older_version(path: &Path) -> Database {
    let found = Rocks::list_cf(&rocksdb::Options::default(), path).unwrap();
    let (mut database, families) = options(&found, &SMALL).unwrap();
    database.set_track_and_verify_wals_in_manifest(true);
    Database::new(DBWithThreadMode::open_cf_descriptors(&database, path, families).unwrap())
}

#[tokio::test]
async fn an_older_version_may_use_the_store_meanwhile() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    for round in 0..3 {
        let store = RocksStore::open_with(&path, SMALL, StoreMetrics::default()).unwrap();
        fill(&store, round * 50..(round + 1) * 50, 5_000).await;
        wait_until_idle(&store);
        let left = killed(&path);
        drop(store);
        for path in [left.path(), &path] {
            let older = older_version(path);
            let done = older.rocks().cf_handle(Family::RecordsByExpiry.name()).unwrap();
            for _ in 0..3 {
                older.rocks().put_cf(done, [0; 9], []).unwrap();
                older.flush().unwrap();
            }
            older.rocks().delete_cf(done, [0; 9]).unwrap();
            drop(older);
            assert_eq!(blobs(path).await, (round + 1) * 50);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_flush_ends_although_other_flushes_are_queued_and_nothing_more_is_written() {
    let directory = TempDir::new().unwrap();
    let store = RocksStore::open_with(directory.path(), RocksOptions::DEFAULT, StoreMetrics::default()).unwrap();
    for round in 0..40 {
        let (ended, flushes) = std::sync::mpsc::channel();
        for id in 4 * round..4 * (round + 1) {
            assert!(matches!(put(&store, id, vec![1; 100]).await, Ok(Put::Stored(_))));
            let (engine, ended) = (store.engine.clone(), ended.clone());
            std::thread::spawn(move || ended.send(engine.database().unwrap().flush()));
        }
        for _ in 0..4 {
            let Ok(flushed) = flushes.recv_timeout(Duration::from_secs(120)) else {
                // Closing the store would wait for the flush too.
                std::mem::forget(store);
                panic!("a flush hangs in round {round}");
            };
            flushed.unwrap();
        }
    }
}
