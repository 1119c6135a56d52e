//! A file that arrives in pieces, in any order and over several runs.
//!
//! Behind the room for its contents, the file lists the ranges that are on disk, as pairs of 64-bit offsets. A range is
//! listed only after its bytes are synced. Once they cover the contents, the list is cut off, so a file of exactly the
//! right size is whole. A lock keeps two processes that share a folder from writing at once.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::time::Duration;

use bytes::Buf;

/// The size of an entry in the list. Entries are aligned, so that none spans two sectors.
const ENTRY_BYTES: u64 = 16;

/// The most entries. A piece that continues an entry needs no new one.
const MAX_RANGES: usize = 16_384;

/// An unfinished file, which knows its missing parts even after a crash.
#[derive(Debug)]
pub struct Partial {
    file: File,
    size: u64,
    ranges: Vec<Range<u64>>,
}

impl Partial {
    /// A file that has not been written for this long is abandoned.
    pub const MAX_IDLE: Duration = Duration::from_secs(30 * 86_400);

    /// Reads the list in a file for `size` bytes, or begins one if the file is new. Lock the file before you write.
    ///
    /// # Errors
    /// If the file cannot be read or extended.
    pub fn new(mut file: File, size: u64) -> io::Result<Self> {
        let length = file.metadata()?.len();
        let list_at = size.next_multiple_of(ENTRY_BYTES);
        if length == size {
            return Ok(Self { file, size, ranges: std::iter::once(0..size).collect() });
        }
        if length < size {
            file.set_len(list_at + ENTRY_BYTES)?;
        }
        let mut list = vec![0; length.saturating_sub(list_at).min(ENTRY_BYTES * MAX_RANGES as u64) as usize];
        file.seek(SeekFrom::Start(list_at))?;
        file.read_exact(&mut list)?;
        let entries = list.as_chunks::<{ ENTRY_BYTES as usize }>().0.iter().map(|entry| entry.as_slice());
        let ranges = entries.map(|mut it| it.get_u64()..it.get_u64()).collect();
        Ok(Self { file, size, ranges })
    }

    /// Returns the number of bytes before the first gap.
    #[must_use]
    pub fn received(&self) -> u64 {
        let mut ranges = self.ranges.clone();
        ranges.sort_by_key(|range| range.start);
        ranges.iter().fold(0, |end, range| if range.start <= end { end.max(range.end) } else { end })
    }

    /// Whether no byte is missing.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.received() == self.size
    }

    /// Whether the list can take another range.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.ranges.len() < MAX_RANGES
    }

    /// Writes bytes, which count only once their range is passed to [`Partial::commit`].
    ///
    /// # Errors
    /// If the disk is full, for example.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.write_all(data)
    }

    /// Makes a written range durable.
    ///
    /// # Errors
    /// If the file cannot be written or synced.
    pub fn commit(&mut self, new: Range<u64>) -> io::Result<()> {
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

    /// Returns a handle that keeps the file locked after this value has been dropped.
    pub(super) fn share_lock(&self) -> io::Result<File> {
        self.file.try_clone()
    }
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
            let file = waystation_platform::unnamed_file()?;
            let mut covered = [false; 20];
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
            (&file).rewind()?;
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
