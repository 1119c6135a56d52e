//! Compacts the whole store, so that no file still contains the data of a deleted blob or record.
//!
//! RocksDB normally leaves deleted data in its files for an indefinite time. Here, a flush first makes the write-ahead
//! logs obsolete, and a compaction of all levels removes deleted entries from the SST files. The live blobs are then
//! moved out of the old blob files. That happens in steps, which fit into the free disk space and do not block other
//! compactions for long.

use std::collections::BTreeMap;

use super::database::Database;
use super::garbage::{BLOB_FILE, BUFFERED_BYTES, GARBAGE_BYTES, SORTED_BYTES};
use super::reserve::free_bytes;
use super::wal_list::numbered_files;
use crate::StoreError;
use crate::stage::Family;

/// Maximum bytes of blob files that one step rewrites.
const STEP_BYTES: u64 = 1 << 30;

const BACKGROUND_ERRORS: &str = "rocksdb.background-errors";

/// The compaction fails after this many consecutive steps that did not remove the oldest blob file. A few are
/// tolerated, because a read or a backup keeps old files alive for a while.
const MAX_IDLE_STEPS: usize = 3;

impl Database {
    /// Removes from the files all data that was deleted before the call. Fails if the disk has too little free space.
    pub(super) fn compact_fully(&self) -> Result<(), StoreError> {
        let _rewriting = self.rewriting.lock();
        let sum = |property| Family::ALL.iter().map(|family| self.number_of(*family, property)).sum::<Result<u64, _>>();
        if sum(BUFFERED_BYTES)? + sum(SORTED_BYTES)? > self.usable_bytes()? {
            return Err(no_room());
        }
        self.flush()?;
        let errors = self.number_of(Family::Blobs, BACKGROUND_ERRORS)?;
        Family::ALL.iter().try_for_each(|family| self.compact_levels(*family))?;
        let last_old = self.blob_files_on_disk()?.into_keys().next_back().unwrap_or(0);
        let mut idle_steps = 0;
        while self.number_of(Family::Blobs, GARBAGE_BYTES)? > 0 {
            let files = self.blob_files_on_disk()?;
            let Some((oldest, _)) = files.range(..=last_old).next() else { break };
            let room = self.usable_bytes()?.min(STEP_BYTES);
            let fitting = files
                .range(..=last_old)
                .scan(room, |room, (_, bytes)| room.checked_sub(*bytes).map(|left| *room = left))
                .count();
            if fitting == 0 {
                return Err(no_room());
            }
            self.rewrite_oldest(fitting, files.len())?;
            idle_steps = if self.blob_files_on_disk()?.contains_key(oldest) { idle_steps + 1 } else { 0 };
            if idle_steps == MAX_IDLE_STEPS {
                return Err(failed("an old blob file is still in use"));
            }
        }
        // The C interface does not return the status of a compaction.
        if self.number_of(Family::Blobs, BACKGROUND_ERRORS)? > errors {
            Err(failed("RocksDB has logged an error"))
        } else {
            Ok(())
        }
    }

    /// Returns the size of each blob file, by file number.
    fn blob_files_on_disk(&self) -> Result<BTreeMap<u64, u64>, StoreError> {
        numbered_files(self.rocks().path(), BLOB_FILE).map_err(failed)
    }

    /// Returns the disk space that the compaction may use: half of the free space, which leaves the rest for clients'
    /// writes.
    fn usable_bytes(&self) -> Result<u64, StoreError> {
        Ok(free_bytes(self.rocks().path()).map_err(failed)? / 2)
    }
}

pub(super) fn failed(cause: impl std::fmt::Display) -> StoreError {
    StoreError::Write { detail: format!("cannot compact: {cause}") }
}

fn no_room() -> StoreError {
    failed("the disk has too little free space")
}
