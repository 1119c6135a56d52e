//! A file that arrives in pieces, in any order and over several runs.
//!
//! Behind the room for its contents, the file lists the ranges that are on disk, as pairs of 64-bit offsets. A range is
//! listed only after its bytes are synced. Once they cover the contents, the list is cut off, so a file of exactly the
//! right size is whole. A lock keeps two commands that share a folder from writing at once.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use bytes::Buf;

/// The size of an entry in the list. Entries are aligned, so that none spans two sectors.
const ENTRY_BYTES: u64 = 16;

/// The most entries. A piece that continues an entry needs no new one.
const MAX_RANGES: usize = 16_384;

pub(super) struct Partial {
    file: File,
    size: u64,
    ranges: Vec<Range<u64>>,
}

impl Partial {
    /// Reads the list in a file from [`lock`], or begins one if the file is new.
    pub(super) fn new(file: File, size: u64) -> io::Result<Self> {
        let (length, list_at) = (file.metadata()?.len(), size.next_multiple_of(ENTRY_BYTES));
        if length == size {
            return Ok(Self { file, size, ranges: std::iter::once(0..size).collect() });
        }
        if length < size {
            file.set_len(list_at + ENTRY_BYTES)?;
        }
        let mut list = vec![0; length.saturating_sub(list_at).min(ENTRY_BYTES * MAX_RANGES as u64) as usize];
        file.read_exact_at(&mut list, list_at)?;
        let entries = list.as_chunks::<{ ENTRY_BYTES as usize }>().0.iter().map(|entry| entry.as_slice());
        let ranges = entries.map(|mut it| it.get_u64()..it.get_u64()).collect();
        Ok(Self { file, size, ranges })
    }

    /// Returns the number of bytes before the first gap.
    pub(super) fn received(&self) -> u64 {
        let mut ranges = self.ranges.clone();
        ranges.sort_by_key(|range| range.start);
        ranges.iter().fold(0, |end, range| if range.start <= end { end.max(range.end) } else { end })
    }

    pub(super) fn is_whole(&self) -> bool {
        self.received() == self.size
    }

    pub(super) fn has_room(&self) -> bool {
        self.ranges.len() < MAX_RANGES
    }

    /// Writes bytes, which count only once their range is passed to [`Partial::commit`].
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    /// Makes a written range durable.
    pub(super) fn commit(&mut self, new: Range<u64>) -> io::Result<()> {
        self.file.sync_data()?;
        let touching = self.ranges.iter().position(|old| old.start <= new.end && new.start <= old.end);
        let index = touching.unwrap_or(self.ranges.len());
        self.ranges.extend(touching.is_none().then(|| new.clone()));
        let Range { start, end } = &mut self.ranges[index];
        (*start, *end) = (new.start.min(*start), new.end.max(*end));
        let entry = [*start, *end].map(u64::to_be_bytes).concat();
        match self.is_whole() {
            true => self.file.set_len(self.size)?,
            false => self.write(self.size.next_multiple_of(ENTRY_BYTES) + index as u64 * ENTRY_BYTES, &entry)?,
        }
        self.file.sync_data()
    }
}

/// Opens or creates a private file, and locks it. Returns `None` if another process has the lock and `waits` is false,
/// or if that process has moved or deleted the file meanwhile.
pub(super) fn lock(path: &Path, waits: bool) -> io::Result<Option<File>> {
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) if waits => file.lock()?,
        Err(TryLockError::WouldBlock) => return Ok(None),
        // Some network file systems have no locks, and a single command needs none.
        Ok(()) | Err(TryLockError::Error(_)) => {}
    }
    let inode = file.metadata()?.ino();
    Ok(path.metadata().is_ok_and(|now| now.ino() == inode).then_some(file))
}

/// Deletes a file if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Whether a file has not been written for this long.
pub(super) fn is_older(path: &Path, age: Duration) -> bool {
    path.metadata().and_then(|found| found.modified()).is_ok_and(|time| time.elapsed().is_ok_and(|idle| idle > age))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_file_is_whole_exactly_when_its_committed_pieces_cover_it(
            pieces in prop::collection::vec((0..20_usize, 1..12_usize, any::<bool>()), 60),
        ) {
            let (file, mut covered) = (waystation_platform::unnamed_file()?, [false; 20]);
            let reopen = || Partial::new(file.try_clone()?, 20);
            for (start, length, is_killed) in pieces {
                let (mut partial, end) = (reopen()?, 20.min(start + length));
                partial.write(start as u64, &b"abcdefghijklmnopqrst"[start..end])?;
                if !is_killed {
                    partial.commit(start as u64..end as u64)?;
                    covered[start..end].fill(true);
                }
                prop_assert_eq!(reopen()?.is_whole(), covered == [true; 20]);
            }
            prop_assert!(covered != [true; 20] || io::read_to_string(&file)? == "abcdefghijklmnopqrst");
        }
    }

    #[test]
    fn the_list_of_ranges_is_bounded() {
        let file = waystation_platform::unnamed_file().unwrap();
        for (entries, has_room) in [(MAX_RANGES - 1, true), (MAX_RANGES, false)] {
            file.set_len(32 + entries as u64 * ENTRY_BYTES).unwrap();
            assert_eq!(Partial::new(file.try_clone().unwrap(), 32).unwrap().has_room(), has_room);
        }
    }
}
