//! Where the bytes of an outgoing message or file come from.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use parking_lot::Mutex;

use waystation_domain::digest;
use waystation_platform::file;

/// The bytes that are read at once to hash the contents.
const BLOCK_BYTES: u64 = 1 << 20;

/// Contents that are read chunk by chunk, and perhaps more than once.
pub trait Source: Send + Sync {
    /// Returns the number of bytes.
    fn size(&self) -> u64;

    /// Returns exactly these bytes, which lie within the size.
    ///
    /// # Errors
    /// If they cannot be read, or are no longer the same.
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes>;

    /// Returns a hash that changes with the contents, by which a checkpoint recognises them. By default it reads them.
    ///
    /// # Errors
    /// Like [`Source::read`].
    fn version(&self) -> io::Result<[u8; 32]> {
        let size = self.size();
        (0..size).step_by(BLOCK_BYTES as usize).try_fold([0; 32], |hash, offset| {
            let block = self.read(offset, BLOCK_BYTES.min(size - offset) as usize)?;
            Ok(digest(&[&hash, &block]))
        })
    }
}

impl Source for Bytes {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        Ok(self.slice(offset as usize..offset as usize + length))
    }
}

/// A file that must stay as it is, so that no recipient gets a mixture of two versions.
pub(super) struct Unchanging {
    file: Mutex<File>,
    metadata: Metadata,
}

impl Unchanging {
    pub(super) fn new(file: File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
        }
        Ok(Self { file: file.into(), metadata })
    }
}

impl Source for Unchanging {
    fn size(&self) -> u64 {
        self.metadata.len()
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let (mut file, mut data) = (self.file.lock(), vec![0; length]);
        let read = file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_exact(&mut data));
        let now = file.metadata()?;
        if (now.len(), now.modified().ok()) != (self.metadata.len(), self.metadata.modified().ok()) {
            return Err(io::Error::other("the file has changed while it was being sent"));
        }
        read.map(|()| data.into())
    }

    fn version(&self) -> io::Result<[u8; 32]> {
        Ok(digest(&[file::version(&self.metadata).as_bytes()]))
    }
}
