//! Verifies a store that no process has open: reads every byte against the checksums that RocksDB wrote with it,
//! decodes every entry, and compares the counts with the entries that they count. It changes nothing.

use std::path::Path;

use bytes::Bytes;

use super::codec::{decode_expiry, decode_record};
use super::{RocksOptions, open};
use crate::StoreError;
use crate::mailboxes::Audit;
use crate::stage::{Family, Scan};

/// Entries or bytes after which progress is reported, whichever comes first.
const REPORT_INTERVAL: (u64, u64) = (4096, 4 << 20);

/// Most problems that are reported.
pub const MAX_DAMAGE: usize = 20;

/// The block cache can be small, because everything is read once.
const CACHE_BYTES: usize = 4 << 20;

/// The number of entries in a family, as RocksDB estimates.
const ESTIMATED_ENTRIES: &str = "rocksdb.estimate-num-keys";

/// The result of verifying a store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verification {
    /// The first 20 problems, one line each.
    pub damage: Vec<String>,
    /// Entries read.
    pub entries: u64,
    /// Entries in the store, as RocksDB estimates.
    pub expected: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// Records among them.
    pub records: u64,
    /// Blobs.
    pub blobs: u64,
    /// Mailboxes that hold blobs.
    pub mailboxes: u64,
}

impl Verification {
    fn add(&mut self, damage: String) {
        if self.damage.len() < MAX_DAMAGE {
            self.damage.push(damage);
        }
    }
}

/// Reads the whole store in `path`. `report` gets the progress, and returns whether to continue. It blocks.
///
/// # Errors
/// [`StoreError::NotAStore`], [`StoreError::Open`], and [`StoreError::Stopped`] if `report` returns false. Damage to an
/// existing store is reported in [`Verification`].
pub fn verify(path: &Path, mut report: impl FnMut(&Verification) -> bool) -> Result<Verification, StoreError> {
    let mut found = Verification::default();
    let own = RocksOptions { block_cache_bytes: CACHE_BYTES, ..RocksOptions::DEFAULT };
    let database = match open::open_read_only(path, &own) {
        Ok(database) => database,
        Err(StoreError::Corrupt { detail, .. }) => {
            found.add(detail);
            return Ok(found);
        }
        Err(error @ (StoreError::WrongFormat { .. } | StoreError::LogMissing { .. })) => {
            found.add(error.to_string());
            return Ok(found);
        }
        Err(error) => return Err(error),
    };
    found.expected = Family::ALL.iter().map(|family| database.number_of(*family, ESTIMATED_ENTRIES).unwrap_or(0)).sum();
    let mut audit = Audit::default();
    let mut reported = (0, 0);
    for family in Family::ALL {
        let before = found.entries;
        let read = database.scan(*family, &[], None, &mut |key, value| {
            found.entries += 1;
            found.bytes += (key.len() + value.len()) as u64;
            if let Err(error) = check_entry(&mut audit, *family, key, value) {
                found.add(format!("{}: {error}", family.name()));
            }
            found.records += u64::from(*family == Family::Records);
            (found.blobs, found.mailboxes) = (audit.blobs, audit.mailboxes);
            if found.entries - reported.0 >= REPORT_INTERVAL.0 || found.bytes - reported.1 >= REPORT_INTERVAL.1 {
                reported = (found.entries, found.bytes);
                if !report(&found) {
                    return Err(StoreError::Stopped);
                }
            }
            Ok(true)
        });
        match read {
            Ok(()) => {}
            Err(StoreError::Stopped) => return Err(StoreError::Stopped),
            // For sorted files RocksDB names the damaged file; for a blob file it only says where it looked.
            Err(StoreError::Read { detail }) => {
                found.add(format!("{}, behind {} entries: {detail}", family.name(), found.entries - before));
            }
            Err(error) => found.add(format!("{}: {error}", family.name())),
        }
    }
    if found.damage.is_empty() {
        audit.mismatches().into_iter().for_each(|line| found.add(line));
    }
    Ok(found)
}

fn check_entry(audit: &mut Audit, family: Family, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    match family {
        Family::Records => decode_record(Bytes::copy_from_slice(value)).map(drop),
        Family::RecordsByExpiry => decode_expiry(key).map(drop),
        _ => audit.read_entry(family, key, value),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::{Mailboxes, Moment, NewBlob, Put, Record, Records, RocksStore};
    use waystation_domain::clock::Millis;
    use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};

    const NOW: Millis = Millis(1_000);

    /// A store with a record, two small blobs and a large one; and a copy of it.
    async fn stores() -> (TempDir, RocksStore, std::path::PathBuf) {
        let directory = TempDir::new().unwrap();
        let store = RocksStore::open(&directory.path().join("store")).unwrap();
        Records::put(&store, "k".into(), Record::lasting("v"), NOW).await.unwrap();
        for (id, bytes) in [("1", 10), ("2", 20), ("3", 4096)] {
            let mailbox = MailboxKey::blobs(id);
            let blob = NewBlob {
                mailbox,
                message: MessageKey::of("s", id, id),
                rank: 0,
                from: SenderKey([1; 16]),
                header: Bytes::new(),
                receipt: Bytes::new(),
                body: vec![7; bytes].into(),
                lifetime: None,
            };
            let at = Moment { now: NOW, horizon: Millis(0) };
            assert!(matches!(Mailboxes::put(&store, blob, Quota::UNLIMITED, at).await, Ok(Put::Stored(_))));
        }
        let copy = directory.path().join("copy");
        store.checkpoint(copy.clone()).await.unwrap();
        (directory, store, copy)
    }

    fn files(path: &Path, suffix: &str) -> Vec<std::path::PathBuf> {
        let all = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        all.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect()
    }

    /// Flips a byte of a file. The file is replaced, because it is a hard link to the store's and only the copy may
    /// change.
    fn damage(path: &Path, at: usize) {
        let mut bytes = fs::read(path).unwrap();
        bytes[at] ^= 0xff;
        fs::remove_file(path).unwrap();
        fs::write(path, bytes).unwrap();
    }

    #[tokio::test]
    async fn a_backup_verifies_and_does_not_change_with_the_store() {
        let (_directory, store, copy) = stores().await;
        Records::put(&store, "later".into(), Record::lasting("v"), NOW).await.unwrap();
        let found = verify(&copy, |_| true).unwrap();
        assert_eq!((found.damage.as_slice(), found.records, found.blobs, found.mailboxes), (&[][..], 1, 3, 3));
        assert!(found.bytes > 4096 && found.entries >= 4 && found.expected > 0, "{found:?}");
        let opened = RocksStore::open(&copy).unwrap();
        assert!(
            Records::get(&opened, b"k", NOW).await.unwrap().is_some()
                && Records::get(&opened, b"later", NOW).await.unwrap().is_none()
        );
        assert_eq!(opened.usage().await.unwrap().blobs, 3);
    }

    #[tokio::test]
    async fn damage_is_reported_with_its_location() {
        for (suffix, at, reported) in [(".sst", 2, ".sst"), (".blob", 1000, "blobs, behind ")] {
            let (_directory, store, copy) = stores().await;
            for file in files(&copy, suffix) {
                damage(&file, at);
            }
            let found = verify(&copy, |_| true).unwrap();
            assert!(!found.damage.is_empty(), "{suffix}");
            assert!(found.damage.iter().any(|line| line.contains(reported)), "{:?}", found.damage);
            drop(store);
        }
    }

    #[tokio::test]
    async fn a_missing_file_is_damage_and_a_missing_store_an_error() {
        let (directory, _store, copy) = stores().await;
        let missing = files(&copy, ".sst").remove(0);
        fs::remove_file(&missing).unwrap();
        let found = verify(&copy, |_| true).unwrap();
        let name = missing.file_name().unwrap().to_str().unwrap();
        assert!(found.damage.iter().any(|line| line.contains(name)), "{:?}", found.damage);
        let elsewhere = directory.path().join("elsewhere");
        assert!(verify(&elsewhere, |_| true).is_err() && !elsewhere.exists());
    }

    #[tokio::test]
    async fn wrong_counts_are_damage() {
        let (_directory, _store, copy) = stores().await;
        let database = open::open(&copy, &RocksOptions::DEFAULT).unwrap();
        let ages = database.rocks().cf_handle(Family::BlobsByAge.name()).unwrap();
        let first = database.rocks().iterator_cf(ages, rocksdb::IteratorMode::Start).next().unwrap().unwrap().0;
        database.rocks().delete_cf(ages, first).unwrap();
        drop(database);
        let found = verify(&copy, |_| true).unwrap();
        assert_eq!(found.damage, ["blobs in the order by age: 2, where 3 are right"]);
    }
}
