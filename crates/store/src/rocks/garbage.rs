//! Frees the disk space of deleted blobs.
//!
//! RocksDB deletes a blob file once compaction has removed the last entry that refers to it. Compaction also moves the
//! live blobs of the oldest files to new ones, and deletes the old files only at its end. On a disk without room for
//! both it would fail again and again, and take the space that acknowledgments need meanwhile.

use super::database::Database;
use super::wal_list::numbered_files;
use crate::StoreError;
use crate::stage::Family;

/// Largest part of the blob files, the oldest first, whose live blobs one compaction moves.
const MAX_MOVED: f64 = 0.5;

/// RocksDB's option for that part.
const MOVED: &str = "blob_garbage_collection_age_cutoff";

/// The end of a blob file's name.
pub(super) const BLOB_FILE: &str = ".blob";

pub(super) const BUFFERED_BYTES: &str = "rocksdb.cur-size-all-mem-tables";

pub(super) const SORTED_BYTES: &str = "rocksdb.live-sst-files-size";

/// Numbers that are not zero if compaction has yet to see some deletions.
const DELETIONS: [&str; 3] =
    ["rocksdb.num-deletes-active-mem-table", "rocksdb.num-deletes-imm-mem-tables", "rocksdb.num-files-at-level0"];

impl Database {
    /// Lets compaction move as many blobs as fit into half of the `free` bytes of the disk.
    pub(super) fn limit_moves(&self, free: u64) -> Result<(), StoreError> {
        let files = numbered_files(self.rocks().path(), BLOB_FILE);
        let files = files.map_err(|error| StoreError::Read { detail: error.to_string() })?;
        let moved = part_to_move(free / 2, &files.into_values().collect::<Vec<_>>());
        // If the lock is taken, a full compaction is running, which sets this option itself.
        self.moved_part.try_lock().map_or(Ok(()), |mut current| self.set_moved(&mut current, moved))
    }

    pub(super) fn set_moved(&self, current: &mut f64, moved: f64) -> Result<(), StoreError> {
        if *current != moved {
            let set = self.rocks().set_options_cf(self.handle(Family::Blobs)?, &[(MOVED, moved.to_string().as_str())]);
            set.map_err(|error| StoreError::Write { detail: error.to_string() })?;
            *current = moved;
        }
        Ok(())
    }

    /// Compacts the blobs if some have been deleted: by itself, RocksDB may do so only after many thousand more
    /// changes. First it flushes all write buffers. Does nothing if all of that does not fit into the other half.
    pub(super) fn compact_deleted(&self, free: u64) -> Result<(), StoreError> {
        let mut has_deletions = false;
        for name in DELETIONS {
            has_deletions |= self.number_of(Family::Blobs, name)? > 0;
        }
        // Old sorted files are deleted once the new ones are complete.
        let mut needed = self.number_of(Family::Blobs, SORTED_BYTES)?;
        for family in Family::ALL {
            needed += self.number_of(*family, BUFFERED_BYTES)?;
        }
        if has_deletions && needed <= free / 2 {
            // This also lets RocksDB delete its write-ahead logs.
            self.flush()?;
            self.rocks().compact_range_cf(self.handle(Family::Blobs)?, None::<&[u8]>, None::<&[u8]>);
        }
        Ok(())
    }

    pub(super) fn number_of(&self, family: Family, property: &str) -> Result<u64, StoreError> {
        let value = self.rocks().property_int_value_cf(self.handle(family)?, property);
        Ok(value.map_err(|error| StoreError::Read { detail: error.to_string() })?.unwrap_or(0))
    }
}

/// Returns the part of the blob files whose live blobs may be moved if this many bytes have room. `sizes`: of all blob
/// files, the oldest first.
fn part_to_move(room: u64, sizes: &[u64]) -> f64 {
    let sums = sizes.iter().scan(0_u64, |sum, size| {
        *sum = sum.saturating_add(*size);
        Some(*sum)
    });
    let fitting = sums.take_while(|sum| *sum <= room).count();
    let mut part = if fitting > 0 { MAX_MOVED } else { 0.0 };
    // RocksDB rounds the product down. In steps of two the part seldom changes, and each change is written to disk.
    while (part * sizes.len() as f64) as usize > fitting {
        part /= 2.0;
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_blobs_are_moved_than_fit() {
        let equal = [16; 100];
        let mut old_are_large = equal;
        old_are_large[..10].fill(64);
        for (room, sizes, moved) in [
            (10_000, &equal, 50),
            (600, &equal, 25),
            (100, &equal, 6),
            (16, &equal, 1),
            (15, &equal, 0),
            (600, &old_are_large, 6),
            (100, &old_are_large, 1),
        ] {
            assert_eq!((part_to_move(room, sizes) * sizes.len() as f64) as usize, moved, "{room} {sizes:?}");
        }
    }
}
