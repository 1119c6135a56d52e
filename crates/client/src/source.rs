//! Where the bytes of an outgoing message or file come from.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use parking_lot::Mutex;

/// Contents that are read chunk by chunk, and perhaps more than once.
pub trait Source: Send + Sync {
    /// Returns the number of bytes.
    fn size(&self) -> u64;

    /// Returns exactly these bytes, which lie within the size.
    ///
    /// # Errors
    /// If they cannot be read, or are no longer the same.
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes>;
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
}
