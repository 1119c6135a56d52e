//! Lists the blob files with their garbage, and chooses those that are worth rewriting.
//!
//! RocksDB can rewrite only the oldest files, so the garbage in a file is freed at the price of moving the live blobs
//! of all files before it, too.

use super::database::Database;
use crate::StoreError;
use crate::stage::Family;

/// A description of all files of a family. RocksDB's C interface has no other source for the garbage in each.
const FILES: &str = "rocksdb.sstables";

/// Most bytes that are written to free one byte while the disk has room. Garbage can thus grow to half the size of the
/// live data.
const MAX_WRITTEN_PER_FREED: i128 = 2;

/// A blob file that RocksDB still refers to.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlobFile {
    pub(super) number: u64,
    pub(super) bytes: u64,
    /// The bytes of the blobs whose deletion a compaction has seen.
    pub(super) garbage: u64,
}

impl BlobFile {
    fn parse(line: &str) -> Option<Self> {
        let field = |name| line.split(' ').skip_while(|word| *word != name).nth(1)?.parse().ok();
        Some(Self {
            number: field("blob_file_number:")?,
            bytes: field("total_blob_bytes:")?,
            garbage: field("garbage_blob_bytes:")?,
        })
    }

    fn live(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage)
    }
}

impl Database {
    /// Returns the blob files, the oldest first.
    pub(super) fn blob_files(&self) -> Result<Vec<BlobFile>, StoreError> {
        let text = self.rocks().property_value_cf(self.handle(Family::Blobs)?, FILES);
        let text = text.map_err(|error| StoreError::Read { detail: error.to_string() })?;
        Ok(text.unwrap_or_default().lines().filter_map(BlobFile::parse).collect())
    }
}

/// Returns the oldest files, as many as it pays best to rewrite. A rewrite also copies `sorted_bytes` of sorted files.
pub(super) fn worth_rewriting(files: &[BlobFile], sorted_bytes: u64) -> &[BlobFile] {
    let gains = files.iter().scan(-i128::from(sorted_bytes), |gain, file| {
        *gain += i128::from(file.garbage) * MAX_WRITTEN_PER_FREED - i128::from(file.live());
        Some(*gain)
    });
    let best = gains.zip(1..).filter(|(gain, _)| *gain > 0).max();
    &files[..best.map_or(0, |(_, count)| count)]
}

/// Returns the files that must be rewritten to free all garbage.
pub(super) fn up_to_last_garbage(files: &[BlobFile]) -> &[BlobFile] {
    &files[..files.iter().rposition(|file| file.garbage > 0).map_or(0, |last| last + 1)]
}

/// Returns how many of these files one step rewrites. They fit into `room` as a whole, and the step ends with the file
/// that brings their live blobs to `step_bytes`.
pub(super) fn step(files: &[BlobFile], room: u64, step_bytes: u64) -> usize {
    let (mut bytes, mut live) = (0, 0);
    let fitting = files.iter().take_while(|file| {
        let is_full = live >= step_bytes;
        bytes += file.bytes;
        live += file.live();
        !is_full && bytes <= room
    });
    fitting.count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files of 100 bytes with this much garbage.
    fn files(garbage: &[u64]) -> Vec<BlobFile> {
        garbage.iter().zip(1..).map(|(garbage, number)| BlobFile { number, bytes: 100, garbage: *garbage }).collect()
    }

    #[test]
    fn files_are_rewritten_only_if_that_frees_half_as_much_as_it_writes() {
        for (garbage, sorted_bytes, rewritten) in [
            ([33, 33, 33, 33], 0, 0),
            ([34, 34, 34, 34], 0, 4),
            ([90, 10, 10, 10], 0, 1),
            ([0, 90, 90, 0], 0, 3),
            ([0, 0, 0, 90], 0, 0),
            ([90, 0, 0, 0], 1000, 0),
        ] {
            assert_eq!(worth_rewriting(&files(&garbage), sorted_bytes).len(), rewritten, "{garbage:?}");
        }
    }

    #[test]
    fn no_more_blobs_are_moved_than_fit() {
        for (room, step_bytes, rewritten) in [(400, 999, 4), (399, 999, 3), (99, 999, 0), (400, 100, 2), (400, 1, 1)] {
            assert_eq!(step(&files(&[50; 4]), room, step_bytes), rewritten, "{room} {step_bytes}");
        }
    }
}
