//! Another directory appears under the name of an open store.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::logs::{blobs, fill};
use super::put;
use crate::{RocksStore, StoreError};

fn contents(path: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(path).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap())).collect()
}

#[tokio::test]
async fn a_store_that_appears_under_the_name_is_left_untouched_even_by_a_flush_that_nobody_has_checked() {
    let root = TempDir::new().unwrap();
    let [name, other, former] = ["store", "other", "former"].map(|name| root.path().join(name));
    fill(&RocksStore::open(&other).unwrap(), 0..30, 1_000).await;
    let (store, before) = (RocksStore::open(&name).unwrap(), contents(&other));
    fill(&store, 100..105, 1_000).await;
    fs::rename(&name, &former).unwrap();
    fs::rename(&other, &name).unwrap();

    // RocksDB begins flushes and compactions by itself, at any moment.
    store.compact().await.unwrap();
    let refused = put(&store, 105, vec![1]).await.unwrap_err();
    assert!(matches!(&refused, StoreError::Replaced { detail } if detail.starts_with(name.to_str().unwrap())));
    store.check_logs().await;
    store.mark_synced().await;
    store.make_room().await;
    drop(store);
    assert!(contents(&name) == before);
    assert_eq!((blobs(&name).await, blobs(&former).await), (30, 5));
}

#[tokio::test]
async fn a_store_whose_directory_is_deleted_confirms_no_more_blobs() {
    let root = TempDir::new().unwrap();
    let name = root.path().join("store");
    let store = RocksStore::open(&name).unwrap();
    fs::remove_dir_all(&name).unwrap();
    assert!(matches!(put(&store, 0, vec![1]).await, Err(StoreError::Replaced { .. })));
    drop(store);
    assert!(!name.exists());
}

#[tokio::test]
async fn errors_show_the_name_of_the_directory() {
    let root = TempDir::new().unwrap();
    drop(RocksStore::open(root.path()).unwrap());
    fs::write(root.path().join("CURRENT"), "MANIFEST-000999\n").unwrap();
    let error = RocksStore::open(root.path()).err().unwrap().to_string();
    assert!(error.contains(root.path().join("MANIFEST-000999").to_str().unwrap()), "{error}");
}
