//! A replaced store gives up all that is not damaged.

use std::fs;
use std::path::{Path, PathBuf};

use futures::future::try_join_all;
use tempfile::TempDir;

use super::{AT, message, put};
use crate::stage::Family;
use crate::{Mailboxes, PageLimit, ReplacedStore, RocksStore};
use waystation_domain::mailbox::MessageKey;

/// Enough blobs for several blocks in each sorted file.
const FLUSHED: usize = 1000;

/// A closed store with many blobs in its sorted files and two in its log, and the sorted file of `family`.
async fn store(family: Family) -> (TempDir, PathBuf) {
    let directory = TempDir::new().unwrap();
    let store = RocksStore::open(directory.path()).unwrap();
    drop(try_join_all((0..FLUSHED).map(|id| put(&store, id, vec![1; 100]))).await.unwrap());
    let database = store.engine.database().unwrap();
    database.flush().unwrap();
    let files = database.rocks().live_files().unwrap();
    let file = files.iter().find(|file| file.column_family_name == family.name()).unwrap();
    let file = directory.path().join(file.name.trim_start_matches('/'));
    for id in [FLUSHED, FLUSHED + 1] {
        // Each is larger than a block of the log, within which damage affects all entries.
        let _ = put(&store, id, vec![2; 40_000]).await.unwrap();
    }
    (directory, file)
}

fn flip_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.len() / 3;
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Returns the messages of all blobs that can be read, and checks that the damage is reported.
async fn salvaged(directory: &TempDir) -> Vec<MessageKey> {
    let store = ReplacedStore::open(directory.path()).unwrap();
    let mut messages = Vec::new();
    let mut after = None;
    loop {
        let page = store.oldest(after, 0, PageLimit { blobs: 256, bytes: usize::MAX }, AT).await.unwrap();
        messages.extend(page.blobs.iter().map(|blob| blob.position.id.message()));
        after = page.next;
        if after.is_none() {
            assert!(store.damage().is_some() && !store.has_failed());
            return messages;
        }
    }
}

#[tokio::test]
async fn a_damaged_block_costs_only_its_own_entries() {
    for family in [Family::BlobsByAge, Family::Messages, Family::Blobs] {
        let (directory, file) = store(family).await;
        flip_bit(&file);
        let messages = salvaged(&directory).await;
        assert!((FLUSHED * 3 / 4..FLUSHED).contains(&messages.len()), "{family:?}: {}", messages.len());
        assert!(messages.ends_with(&[message(FLUSHED), message(FLUSHED + 1)]), "{family:?}");
    }
}

#[tokio::test]
async fn the_log_is_read_although_a_sorted_file_is_missing_or_cut_short() {
    for family in [Family::BlobsByAge, Family::Messages, Family::Blobs] {
        let (directory, file) = store(family).await;
        fs::write(&file, "cut").unwrap();
        assert_eq!(salvaged(&directory).await, [message(FLUSHED), message(FLUSHED + 1)], "{family:?}");
        fs::remove_file(file).unwrap();
        assert_eq!(salvaged(&directory).await, [message(FLUSHED), message(FLUSHED + 1)], "{family:?}");
    }
}

#[tokio::test]
async fn a_damaged_entry_of_the_log_does_not_hide_the_later_ones() {
    let (directory, _) = store(Family::Blobs).await;
    let files = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
    flip_bit(&files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap());
    let messages = salvaged(&directory).await;
    assert_eq!((messages.len(), messages.last()), (FLUSHED + 1, Some(&message(FLUSHED + 1))));
}
