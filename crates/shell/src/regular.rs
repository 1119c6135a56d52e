//! Reads a regular file for `send`, and makes sure that all its chunks belong to one version.
//!
//! A file may grow while it is sent, as a log does. Its size and times then no longer tell whether it was also changed
//! in place, as a database is. Its blocks are therefore hashed when it is opened, and compared once it has grown.

use std::fs::{File, Metadata};
use std::hash::BuildHasher;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use foldhash::quality::RandomState;

use waystation_client::advanced::Source;
use waystation_domain::digest;
use waystation_platform::file;

/// The bytes that one hash covers. The hashes of a file of 4 GiB then take half a megabyte.
const BLOCK_BYTES: u64 = 64 * 1024;

/// A regular file, up to the size that it had when it was opened.
pub(super) struct Regular {
    file: File,
    pub(super) metadata: Metadata,
    /// The hash only has to notice accidents, so it is a fast one.
    hasher: RandomState,
    hashes: OnceLock<io::Result<Vec<u64>>>,
}

impl Regular {
    /// Hashes the file before it returns.
    pub(super) fn new(file: File, metadata: Metadata) -> Self {
        let regular = Self::unhashed(file, metadata);
        regular.hashes();
        regular
    }

    /// For a file of any size, whose hashing must delay neither a signal nor the news that it is too large.
    pub(super) fn in_background(file: File, metadata: Metadata) -> io::Result<Arc<Self>> {
        let regular = Arc::new(Self::unhashed(file, metadata));
        let copy = regular.clone();
        std::thread::Builder::new().spawn(move || _ = copy.hashes())?;
        Ok(regular)
    }

    fn unhashed(file: File, metadata: Metadata) -> Self {
        Self { file, metadata, hasher: RandomState::default(), hashes: OnceLock::new() }
    }

    /// Whether the file is longer than it was.
    pub(super) fn has_grown(&self) -> bool {
        self.file.metadata().is_ok_and(|now| now.len() > self.metadata.len())
    }

    /// Returns bytes as they were when the file was opened, or fails.
    fn read_at(&self, offset: u64, most: u64) -> io::Result<Vec<u8>> {
        let (hashes, size) = (self.hashes(), self.metadata.len());
        let (start, end) = (offset.min(size), (offset + most).min(size));
        let read = self.read_range(start..end);
        if !self.is_modified()? {
            return read;
        }
        let Some(hashes) = hashes.filter(|_| self.has_grown()) else { return Err(changed()) };
        let first = start / BLOCK_BYTES;
        let mut blocks = self.read_range(first * BLOCK_BYTES..end.next_multiple_of(BLOCK_BYTES).min(size))?;
        let mut pairs = blocks.chunks(BLOCK_BYTES as usize).zip(&hashes[first as usize..]);
        if pairs.any(|(block, hash)| self.hasher.hash_one(block) != *hash) {
            return Err(changed());
        }
        blocks.truncate((end - first * BLOCK_BYTES) as usize);
        Ok(blocks.split_off((start % BLOCK_BYTES) as usize))
    }

    /// Waits for the hashes. There are none if the file could not be read, or was changed in place meanwhile.
    fn hashes(&self) -> Option<&[u64]> {
        let hash_all = || {
            let hashes = self.hash_blocks()?;
            if self.is_modified()? && self.hash_blocks()? != hashes { Err(changed()) } else { Ok(hashes) }
        };
        self.hashes.get_or_init(hash_all).as_deref().ok()
    }

    fn hash_blocks(&self) -> io::Result<Vec<u64>> {
        let size = self.metadata.len();
        let hash = |start: u64| Ok(self.hasher.hash_one(&self.read_range(start..size.min(start + BLOCK_BYTES))?[..]));
        (0..size).step_by(BLOCK_BYTES as usize).map(hash).collect()
    }

    fn is_modified(&self) -> io::Result<bool> {
        let now = self.file.metadata()?;
        Ok(now.len() != self.metadata.len() || now.modified()? != self.metadata.modified()?)
    }

    fn read_range(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut data, range.start).map(|()| data)
    }
}

fn changed() -> io::Error {
    io::Error::other("the file has changed while it was being sent")
}

impl Source for Regular {
    fn size(&self) -> u64 {
        self.metadata.len()
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.read_at(offset, length as u64).map(Bytes::from)
    }

    fn version(&self) -> io::Result<[u8; 32]> {
        Ok(digest(&[file::version(&self.metadata).as_bytes()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_has_grown_yields_its_old_bytes_or_fails() {
        let (file, size) = (tempfile::tempfile().unwrap(), 3 * BLOCK_BYTES + 10);
        let old = Vec::from_iter((0..size).map(|offset| (offset % 251) as u8));
        file.write_all_at(&old, 0).unwrap();
        let regular = Regular::new(file.try_clone().unwrap(), file.metadata().unwrap());
        file.write_all_at(b"more", size).unwrap();
        let pieces = (0..=size + 50_000).step_by(50_000).flat_map(|offset| regular.read_at(offset, 50_000).unwrap());
        assert!(pieces.eq(old));

        file.write_all_at(&[255], size - 1).unwrap();
        assert!(regular.read_at(1, BLOCK_BYTES).is_ok() && regular.read_at(size - 5, 5).is_err());
    }
}
