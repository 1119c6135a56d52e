//! The open RocksDB: lookups, scans, and synced writes of many changes.

use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DBWithThreadMode, FlushOptions, ReadOptions, SingleThreaded, WriteBatch};

use super::options::synced;
use crate::StoreError;
use crate::error::is_damage;
use crate::stage::{Changes, Family, Lookup, Next, Scan, SeekingVisit};
use waystation_platform::directory::Directory;

/// RocksDB with a fixed set of column families.
pub(super) type Rocks = DBWithThreadMode<SingleThreaded>;

/// An open database.
pub(super) struct Database {
    rocks: Rocks,
    /// RocksDB's paths lead through this directory, so it is declared, and thereby closed, after RocksDB.
    pub(super) directory: Directory,
    /// Held while blob files are rewritten, because that changes options of the whole family.
    pub(super) rewriting: Mutex<()>,
    /// The first corruption error that a read or a compaction has returned.
    pub(super) damage: OnceLock<String>,
}

impl Database {
    /// Wraps a RocksDB that was opened with [`options`](super::options::options).
    pub(super) fn new(rocks: Rocks) -> Self {
        Self { directory: rocks.path().into(), rocks, rewriting: Mutex::new(()), damage: OnceLock::new() }
    }

    /// RocksDB itself.
    pub(super) fn rocks(&self) -> &Rocks {
        &self.rocks
    }

    /// Writes all changes or none. They are durable when it returns `Ok`.
    ///
    /// The bytes of a blob are copied here into the batch, by RocksDB into the log's buffer and a memtable, and by the
    /// system into its cache. They were copied once before, to be encoded behind the header.
    pub(super) fn write(&self, changes: &Changes) -> Result<(), StoreError> {
        let mut batch = WriteBatch::with_capacity_bytes(changes.batch_bytes());
        let mut handles = [None; Family::ALL.len()];
        for (family, key, value) in changes.iter() {
            let handle = match handles[family as usize] {
                Some(handle) => handle,
                None => *handles[family as usize].insert(self.handle(family)?),
            };
            match value {
                Some(value) => batch.put_cf(handle, key, value.as_slice()),
                None => batch.delete_cf(handle, key),
            }
        }
        self.rocks.write_opt(batch, &synced()).map_err(|error| StoreError::Write { detail: self.describe(&error) })
    }

    /// Number of the oldest write-ahead log that RocksDB still needs, by its manifest: changes in older logs are in
    /// sorted files. `u64::MAX`, so that no log is needed, if RocksDB does not say.
    pub(super) fn oldest_wal(&self) -> u64 {
        let number = self.rocks.property_int_value(rocksdb::properties::MIN_LOG_NUMBER_TO_KEEP);
        number.ok().flatten().unwrap_or(u64::MAX)
    }

    /// Flushes everything that is only in write buffers and logs to sorted files.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        // RocksDB's default family has the format marker.
        let names = Family::ALL.iter().map(|family| family.name()).chain([rocksdb::DEFAULT_COLUMN_FAMILY_NAME]);
        let handles: Vec<_> = names.filter_map(|name| self.rocks.cf_handle(name)).collect();
        let flushed = self.rocks.flush_cfs_opt(&handles, &FlushOptions::default());
        flushed.map_err(|error| StoreError::Write { detail: self.directory.name_in(error.as_ref()) })
    }

    /// Like [`Scan::scan_with_seeks`]. The blocks that it reads from disk are kept only if it `fills_cache`.
    pub(super) fn iterate(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        fills_cache: bool,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError> {
        let mut options = ReadOptions::default();
        options.fill_cache(fills_cache);
        self.iterate_with(options, family, from, upper_bound, visit)
    }

    /// The same with these options.
    pub(super) fn iterate_with(
        &self,
        mut options: ReadOptions,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError> {
        if let Some(upper_bound) = upper_bound {
            options.set_iterate_upper_bound(upper_bound);
        }
        // An iterator reads from a snapshot of its own, which a seek keeps.
        let mut entries = self.rocks.raw_iterator_cf_opt(self.handle(family)?, options);
        entries.seek(from);
        while let Some((key, value)) = entries.item() {
            match visit(key, value)? {
                Next::Entry => entries.next(),
                Next::Seek(key) => entries.seek(key),
                Next::End => return Ok(()),
            }
        }
        // Without this check, a failed read would look like the end.
        entries.status().map_err(|error| self.read_error(&error))
    }

    /// Returns the text of a RocksDB error, and saves it in `damage` if it is the first that reports corruption.
    fn describe(&self, error: &rocksdb::Error) -> String {
        let detail = self.directory.name_in(error.as_ref());
        if is_damage(&detail) {
            self.damage.get_or_init(|| detail.clone());
        }
        detail
    }

    fn read_error(&self, error: &rocksdb::Error) -> StoreError {
        StoreError::Read { detail: self.describe(error) }
    }

    pub(super) fn handle(&self, family: Family) -> Result<&ColumnFamily, StoreError> {
        let missing = || StoreError::Read { detail: format!("column family {} is missing", family.name()) };
        self.rocks.cf_handle(family.name()).ok_or_else(missing)
    }
}

impl Lookup for Database {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.rocks.get_cf(self.handle(family)?, key).map_err(|error| self.read_error(&error))?.map(Bytes::from))
    }
}

impl Scan for Database {
    fn scan_with_seeks(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError> {
        self.iterate(family, from, upper_bound, true, visit)
    }
}
