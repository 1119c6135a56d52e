//! Tests that the store detects and reports truncated files, which RocksDB itself opens without complaint.

use std::fs::{self, OpenOptions};
use std::path::Path;

use tempfile::TempDir;

use super::logs::{blobs, fill, flush, killed, logs, older_version, wait_until_idle};
use crate::rocks::{MANIFEST, current_manifest, wal_list};
use crate::stage::Family;
use crate::{Opening, RocksStore};

fn cut_in_half(file: &Path) {
    OpenOptions::new().write(true).open(file).unwrap().set_len(file.metadata().unwrap().len() / 2).unwrap();
}

fn damage(path: &Path) -> Option<String> {
    RocksStore::open(path).unwrap().damage()
}

/// An open store with three blobs in each of two logs.
async fn with_two_logs(path: &Path) -> RocksStore {
    let store = RocksStore::open(path).unwrap();
    fill(&store, 0..3, 100).await;
    flush(&store, Family::Usage);
    fill(&store, 3..6, 100).await;
    store
}

#[tokio::test]
async fn a_log_that_is_cut_after_a_stop_or_a_kill_is_damage() {
    for (is_killed, log) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("store");
        let store = with_two_logs(&path).await;
        match is_killed {
            true => store.mark_synced().await,
            false => drop(store),
        }
        assert_eq!(damage(killed(&path).path()), None);
        let left = killed(&path);
        let log = &logs(left.path())[log];
        cut_in_half(log);
        let found = damage(left.path()).unwrap_or_default();
        assert!(found.contains(log.file_name().unwrap().to_str().unwrap()), "killed: {is_killed}, {log:?}: {found}");
    }
}

#[tokio::test]
async fn a_log_that_ends_in_zeros_or_was_given_up_is_damage() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    drop(with_two_logs(&path).await);

    let left = killed(&path);
    let log = &logs(left.path())[1];
    fs::write(log, vec![0; fs::read(log).unwrap().len()]).unwrap();
    assert!(damage(left.path()).is_some());

    let left = killed(&path);
    fs::remove_file(&logs(left.path())[0]).unwrap();
    fs::remove_file(left.path().join(wal_list::FILE)).unwrap();
    assert!(damage(left.path()).is_some());
}

#[tokio::test]
async fn a_manifest_that_has_lost_a_flush_is_damage() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = RocksStore::open(&path).unwrap();
    let manifest = path.join(format!("{MANIFEST}{:06}", current_manifest(&path).unwrap()));
    fill(&store, 0..3, 100).await;
    let before = manifest.metadata().unwrap().len();
    store.engine.database().unwrap().flush().unwrap();
    fill(&store, 3..6, 100).await;
    wait_until_idle(&store);
    drop(store);
    OpenOptions::new().write(true).open(&manifest).unwrap().set_len(before).unwrap();
    assert!(damage(&path).unwrap().contains(MANIFEST));
}

#[tokio::test]
async fn a_write_that_a_crash_has_torn_is_no_damage() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = with_two_logs(&path).await;
    store.mark_synced().await;
    let left = killed(&path);
    let synced = logs(&path)[1].metadata().unwrap().len() as usize;
    fill(&store, 6..7, 100).await;
    fs::write(&logs(left.path())[1], &fs::read(&logs(&path)[1]).unwrap()[..synced + 20]).unwrap();
    assert_eq!(damage(left.path()), None);
}

#[tokio::test]
async fn damage_outlasts_restarts_until_it_is_reported() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    drop(with_two_logs(&path).await);
    cut_in_half(&logs(&path)[1]);
    assert!(damage(&path).is_some() && damage(&path).is_some());
    RocksStore::open(&path).unwrap().forget_damage();
    assert_eq!(damage(&path), None);
}

#[tokio::test]
async fn an_open_store_loses_nothing_when_its_log_is_cut() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    let store = with_two_logs(&path).await;
    cut_in_half(&logs(&path)[1]);
    drop(store);
    assert_eq!((damage(&path), blobs(&path).await), (None, 6));
}

#[tokio::test]
async fn an_earlier_release_may_use_the_store_meanwhile() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("store");
    assert_eq!(with_two_logs(&path).await.opening(), Opening::Created);
    drop(older_version(&path));
    for expected in [Opening::UsedByEarlierRelease, Opening::Continued] {
        let store = RocksStore::open(&path).unwrap();
        assert_eq!((store.opening(), store.damage()), (expected, None));
    }
}
