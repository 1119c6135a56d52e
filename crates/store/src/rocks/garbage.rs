//! Frees the disk space of deleted blobs.
//!
//! RocksDB deletes a blob file once compaction has removed the last entry that refers to it. Until then, the deleted
//! blobs in the file are *garbage*. RocksDB could move the live blobs of the oldest files in every compaction, but it
//! would do so however little garbage they have, and write a waiting blob again and again. So its own compactions move
//! nothing, and files are rewritten here when [that pays](super::blob_files).
//!
//! A rewrite deletes the old files only at its end. On a disk without room for both it would fail again and again, and
//! take the space that acknowledgments need meanwhile. It therefore goes in steps that fit.

use std::os::unix::fs::MetadataExt;

use rocksdb::{BottommostLevelCompaction, CompactOptions};

use super::blob_files::{BlobFile, step, up_to_last_garbage, worth_rewriting};
use super::database::Database;
use crate::StoreError;
use crate::stage::Family;

/// Bytes of live blobs that one step moves. They are on the disk twice meanwhile, and other compactions wait.
const STEP_BYTES: u64 = 128 << 20;

/// While the disk has room, garbage is ignored below the size of all blob files divided by this. Looking for it takes
/// work that grows with the store.
const NEGLIGIBLE: u64 = 16;

/// RocksDB's option for the part of the blob files, the oldest first, whose live blobs a compaction moves.
const MOVED: &str = "blob_garbage_collection_age_cutoff";

/// The end of a blob file's name.
pub(super) const BLOB_FILE: &str = ".blob";

pub(super) const BUFFERED_BYTES: &str = "rocksdb.cur-size-all-mem-tables";

pub(super) const SORTED_BYTES: &str = "rocksdb.live-sst-files-size";

pub(super) const GARBAGE_BYTES: &str = "rocksdb.live-blob-file-garbage-size";

const BLOB_FILE_BYTES: &str = "rocksdb.live-blob-file-size";

/// Numbers that are not zero if compaction has yet to see some deletions.
const DELETIONS: [&str; 3] =
    ["rocksdb.num-deletes-active-mem-table", "rocksdb.num-deletes-imm-mem-tables", "rocksdb.num-files-at-level0"];

/// The state of the store's disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Disk {
    pub(super) free: u64,
    pub(super) reserve: u64,
    /// Whether new blobs are refused, or soon will be. Any garbage is worth a rewrite then.
    pub(super) is_short: bool,
}

impl Database {
    /// Rewrites some of the oldest blob files, if that pays and they fit into half of the free space. Returns whether
    /// any were rewritten, in which case another step may be due.
    pub(super) fn collect_garbage(&self, disk: Disk) -> Result<bool, StoreError> {
        // If the lock is taken, a full compaction is running, which frees all garbage.
        let Some(_rewriting) = self.rewriting.try_lock() else { return Ok(false) };
        let ignored = if disk.is_short { 0 } else { self.number_of(Family::Blobs, BLOB_FILE_BYTES)? / NEGLIGIBLE };
        if self.number_of(Family::Blobs, GARBAGE_BYTES)? <= ignored {
            return Ok(false);
        }
        let (files, sorted) = (self.blob_files()?, self.number_of(Family::Blobs, SORTED_BYTES)?);
        let wanted = if disk.is_short { up_to_last_garbage(&files) } else { worth_rewriting(&files, sorted) };
        let Some(oldest) = wanted.first() else { return Ok(false) };
        // A file that a backup shares stays on the disk, so its copy must not use up the reserve.
        let room = disk.free.saturating_sub(if self.is_shared(oldest) { disk.reserve } else { 0 }) / 2;
        // Each step also copies the sorted files, into the other half. Steps grow with them, to bound that overhead.
        let count = step(wanted, room, STEP_BYTES.max(sorted));
        if count == 0 || sorted > room {
            return Ok(false);
        }
        self.rewrite_oldest(count, files.len())?;
        Ok(self.blob_files()?.first().is_none_or(|file| file.number != oldest.number))
    }

    fn is_shared(&self, file: &BlobFile) -> bool {
        let path = self.rocks().path().join(format!("{:06}{BLOB_FILE}", file.number));
        path.metadata().is_ok_and(|file| file.nlink() > 1)
    }

    /// Moves the live blobs out of the oldest `count` of `all` blob files. The caller holds [`Database::rewriting`].
    pub(super) fn rewrite_oldest(&self, count: usize, all: usize) -> Result<(), StoreError> {
        // RocksDB rounds the number of files down.
        let part = ((count as f64 + 0.5) / all as f64).min(1.0);
        let rewritten = self.set_moved(part).and_then(|()| self.compact_levels(Family::Blobs));
        // RocksDB applies options even if it fails to save them, so they are reset after an error too.
        rewritten.and(self.set_moved(0.0))
    }

    fn set_moved(&self, part: f64) -> Result<(), StoreError> {
        // An automatic compaction would apply the same part to the files that are the oldest after the rewrite.
        let (moved, is_manual) = (part.to_string(), (part > 0.0).to_string());
        let options = [(MOVED, moved.as_str()), ("disable_auto_compactions", is_manual.as_str())];
        let set = self.rocks().set_options_cf(self.handle(Family::Blobs)?, &options);
        set.map_err(|error| StoreError::Write { detail: self.directory.name_in(error.as_ref()) })
    }

    /// Rewrites all sorted files of a family.
    pub(super) fn compact_levels(&self, family: Family) -> Result<(), StoreError> {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.rocks().compact_range_cf_opt(self.handle(family)?, None::<&[u8]>, None::<&[u8]>, &options);
        Ok(())
    }

    /// Whether [`Database::compact_deleted`] would find more garbage than it writes. RocksDB takes a deleted blob for
    /// live until then, which shows as a difference to the `stored` bytes that the mailboxes count. During a full
    /// compaction the garbage is left to that.
    pub(super) fn has_unseen_garbage(&self, stored: u64, write_buffer_bytes: u64) -> Result<bool, StoreError> {
        let number = |property| self.number_of(Family::Blobs, property);
        let all = number(BLOB_FILE_BYTES)?;
        let unseen = all.saturating_sub(number(GARBAGE_BYTES)?).saturating_sub(stored);
        let written = write_buffer_bytes + number(SORTED_BYTES)?;
        Ok(unseen > written.max(all / NEGLIGIBLE) && !self.rewriting.is_locked())
    }

    /// Compacts the blobs if some have been deleted: by itself, RocksDB may do so only after many thousand more
    /// changes. First it flushes all write buffers. Does nothing if all of that does not fit into half of `free`.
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
