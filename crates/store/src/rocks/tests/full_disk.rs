//! A disk that really fills up: a small file system in memory. Mounting one needs root.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::logs::wait_until_idle;
use super::{AT, mailbox, message, page, put};
use crate::{Mailboxes, Put, Record, Records, RocksOptions, RocksStore, StoreError};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::QuotaExceeded;
use waystation_observe::metrics::StoreMetrics;

const DISK: &str = "size=192m";

const OPTIONS: RocksOptions =
    RocksOptions { write_buffer_bytes: 8 << 20, reserve_bytes: 0, retry: Duration::ZERO, ..RocksOptions::DEFAULT };

/// A mounted file system.
struct Disk {
    directory: TempDir,
}

impl Disk {
    fn mount() -> Self {
        let directory = TempDir::new().unwrap();
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", DISK, "tmpfs"]).arg(directory.path()).output().unwrap();
        assert!(mounted.status.success(), "no disk was mounted: {}", String::from_utf8_lossy(&mounted.stderr));
        Self { directory }
    }

    fn store(&self) -> PathBuf {
        self.directory.path().join("store")
    }

    /// Fills the disk, except for `left` bytes.
    fn fill(&self, left: u64) -> PathBuf {
        let filler = self.directory.path().join("filler");
        let mut file = File::create(&filler).unwrap();
        let chunk = vec![0; 1 << 20];
        while free(self.directory.path()) > left + chunk.len() as u64 {
            file.write_all(&chunk).unwrap();
        }
        if left == 0 {
            while file.write_all(&chunk[..4096]).is_ok() {}
        }
        filler
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A lazy unmount, because a failing test may still have files open.
        drop(Command::new("umount").arg("-l").arg(self.directory.path()).status());
    }
}

fn free(path: &Path) -> u64 {
    super::super::reserve::free_bytes(path).unwrap()
}

/// Repeats a put until it is stored, for at most a minute.
async fn put_until_stored(store: &RocksStore, id: usize) {
    let stored = async {
        while !matches!(put(store, id, vec![1; 1000]).await, Ok(Put::Stored(_))) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), stored).await.expect("the store did not recover");
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn only_new_blobs_are_refused_within_the_reserve() {
    let disk = Disk::mount();
    let options = RocksOptions { reserve_bytes: 32 << 20, ..OPTIONS };
    let store = RocksStore::open_with(&disk.store(), options, StoreMetrics::default()).unwrap();
    for id in 0..3 {
        assert!(matches!(put(&store, id, vec![1; 100_000]).await, Ok(Put::Stored(_))));
    }
    drop(store);
    let filler = disk.fill(16 << 20);

    let store = RocksStore::open_with(&disk.store(), options, StoreMetrics::default()).unwrap();
    assert_eq!(put(&store, 3, vec![1; 1000]).await, Ok(Put::Refused(QuotaExceeded::Disk)));
    assert!(matches!(put(&store, 2, vec![1; 1000]).await, Ok(Put::Duplicate(_))));
    assert_eq!(page(&store).await.unwrap().blobs.len(), 3);
    let acked = store.ack(mailbox(), vec![message(0)], AT, Duration::from_secs(1)).await.unwrap();
    assert!(acked[0].is_some());
    assert_eq!(store.purge(mailbox(), Millis(u64::MAX), AT, Duration::from_secs(1)).await, Ok(2));

    fs::remove_file(filler).unwrap();
    put_until_stored(&store, 4).await;
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn acknowledged_blobs_make_room_for_new_ones_on_a_full_disk() {
    const BLOBS: usize = 80;
    let disk = Disk::mount();
    let open = |reserve_bytes| {
        let options = RocksOptions { reserve_bytes, ..OPTIONS };
        RocksStore::open_with(&disk.store(), options, StoreMetrics::default()).unwrap()
    };
    let store = open(0);
    for id in 0..BLOBS {
        assert!(matches!(put(&store, id, vec![1; 1_000_000]).await, Ok(Put::Stored(_))));
    }
    // Deletes the logs.
    store.engine.database().unwrap().flush().unwrap();
    wait_until_idle(&store);
    drop(store);
    disk.fill(32 << 20);

    let store = open(36 << 20);
    assert_eq!(put(&store, BLOBS, vec![1; 1000]).await, Ok(Put::Refused(QuotaExceeded::Disk)));
    // The first makes compaction read all entries. The others leave more live blobs in the oldest files than there is
    // room for.
    let acknowledged: Vec<_> = std::iter::once(0).chain(BLOBS - 30..BLOBS).map(message).collect();
    store.ack(mailbox(), acknowledged, AT, Duration::from_secs(1)).await.unwrap();
    store.make_room().await;
    put_until_stored(&store, BLOBS).await;
    assert_eq!(store.usage().await.unwrap().blobs, 50);
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn the_store_recovers_after_a_full_disk() {
    let disk = Disk::mount();
    let store = RocksStore::open_with(&disk.store(), OPTIONS, StoreMetrics::default()).unwrap();
    for id in 0..50 {
        assert!(matches!(put(&store, id, vec![1; 20_000]).await, Ok(Put::Stored(_))));
    }
    let filler = disk.fill(0);

    // Records may use the reserve. Writes that fit into space that RocksDB has allocated already may still succeed.
    let mut acknowledged = Vec::new();
    let failed = loop {
        let key = format!("k{}", acknowledged.len());
        match Records::put(&store, key.clone().into(), Record::lasting(vec![1; 50_000]), Millis(1)).await {
            Ok(()) => acknowledged.push(key),
            Err(error) => break error,
        }
        assert!(acknowledged.len() < 4_000, "the disk did not fill up");
    };
    assert!(matches!(failed, StoreError::Write { .. }), "{failed:?}");
    let again = Records::put(&store, "more".into(), Record::lasting("v"), Millis(1)).await;
    assert!(matches!(again, Err(StoreError::Write { .. } | StoreError::Failing { .. })), "{again:?}");
    assert_eq!(page(&store).await.unwrap().blobs.len(), 50, "reads did not go on");

    fs::remove_file(filler).unwrap();
    put_until_stored(&store, 50).await;
    assert_eq!(page(&store).await.unwrap().blobs.len(), 51);
    drop(store);
    let store = RocksStore::open_with(&disk.store(), OPTIONS, StoreMetrics::default()).unwrap();
    assert_eq!(page(&store).await.unwrap().blobs.len(), 51);
    for key in acknowledged {
        assert!(Records::get(&store, key.as_bytes(), Millis(1)).await.unwrap().is_some(), "{key} is lost");
    }
}
