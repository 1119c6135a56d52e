//! Errors of the store. Each message says what to do about it.

use std::path::PathBuf;

use thiserror::Error;

use waystation_platform::directory::Directory;

/// Why a store could not be opened, or why an operation failed.
///
/// It can be cloned because one failed write is reported to every caller whose change was in it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StoreError {
    /// A key longer than [`MAX_KEY_BYTES`](super::MAX_KEY_BYTES).
    #[error("the key has {bytes} bytes; use at most {max}")]
    KeyTooLong {
        /// Its length.
        bytes: usize,
        /// The longest allowed.
        max: usize,
    },
    /// A value longer than [`MAX_VALUE_BYTES`](super::MAX_VALUE_BYTES).
    #[error("the value has {bytes} bytes; use at most {max}")]
    ValueTooLarge {
        /// Its length.
        bytes: usize,
        /// The longest allowed.
        max: usize,
    },
    /// A part of a blob larger than its bound.
    #[error("the {part} of the blob has {bytes} bytes; use at most {max}")]
    BlobTooLarge {
        /// Which part.
        part: &'static str,
        /// Its length.
        bytes: usize,
        /// The longest allowed.
        max: usize,
    },
    /// A call with more than [`MAX_MESSAGES`](super::MAX_MESSAGES) messages.
    #[error("the call names {messages} messages; split it to at most {max}")]
    TooManyMessages {
        /// How many it has.
        messages: usize,
        /// The most allowed.
        max: usize,
    },
    /// A call with more than [`MAX_PAGE_BLOBS`](super::MAX_PAGE_BLOBS) mailboxes.
    #[error("the call names {mailboxes} mailboxes; split it to at most {max}")]
    TooManyMailboxes {
        /// How many it has.
        mailboxes: usize,
        /// The most allowed.
        max: usize,
    },
    /// A change of more than [`MAX_CHANGE_WRITES`](super::MAX_CHANGE_WRITES) writes or
    /// [`MAX_CHANGE_BYTES`](super::MAX_CHANGE_BYTES) bytes.
    #[error("the change has {writes} writes and {bytes} bytes; split it to at most {max_writes} and {max_bytes}")]
    ChangeTooLarge {
        /// How many writes it has.
        writes: usize,
        /// The bytes of their keys and values.
        bytes: usize,
        /// The most writes allowed.
        max_writes: usize,
        /// The most bytes allowed.
        max_bytes: usize,
    },
    /// The backend has no room for the change; nothing of it was kept.
    #[error("the store is full at {max_bytes} bytes; delete records, wait for some to expire, or give it more room")]
    Full {
        /// Its limit.
        max_bytes: usize,
    },
    /// A client's record was refused, because it would use the disk space that is kept in reserve.
    #[error("less than RELAY_DISK_RESERVE_BYTES is free on the disk")]
    DiskFull,
    /// Another process (or another part of this one) has the directory open.
    #[error(
        "{path} is in use by another process; stop that process, or choose another data directory with RELAY_DATA_DIR"
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The files are damaged. They were not changed.
    #[error("{path} is damaged ({detail}); restore it from a backup, or move it away to start with an empty store")]
    Corrupt {
        /// The directory.
        path: PathBuf,
        /// RocksDB's error message.
        detail: String,
    },
    /// Write-ahead logs were deleted, and with them acknowledged changes. The remaining files were not changed.
    #[error(
        "{path} lacks {logs}: another program, such as a job that cleans up, has deleted changes that were acknowledged; put \
         the files back, or restore the store from a backup; to start without these changes, delete the file {list} there"
    )]
    LogMissing {
        /// The directory.
        path: PathBuf,
        /// The names of the logs.
        logs: String,
        /// The file that lists the logs that should be there.
        list: &'static str,
    },
    /// The directory holds something that is not a store.
    #[error("{path} holds {found}, but no store; choose an empty directory, or restore the store from a backup")]
    NotAStore {
        /// The directory.
        path: PathBuf,
        /// A file that does not belong to a store.
        found: String,
    },
    /// The directory was written in another format.
    #[error(
        "{path} has store format {found}, but this release reads format {supported}; run the release that wrote it"
    )]
    WrongFormat {
        /// The directory.
        path: PathBuf,
        /// The format that it has.
        found: String,
        /// The format that this program reads.
        supported: u32,
    },
    /// The directory cannot be opened for another reason.
    #[error(
        "cannot open the store in {path}: {detail}; {}",
        advice(detail, "check that the directory is writable and its disk has room")
    )]
    Open {
        /// The directory.
        path: PathBuf,
        /// The system's error message.
        detail: String,
    },
    /// A read failed.
    #[error("cannot read from the store: {detail}; {}", advice(detail, "check the disk, then restart"))]
    Read {
        /// The backend's error message.
        detail: String,
    },
    /// A write failed. The change may or may not be found later.
    #[error("cannot write to the store: {detail}; {}", advice(detail, DISK))]
    Write {
        /// The backend's error message.
        detail: String,
    },
    /// An earlier write failed, and the store has not yet recovered from it. This change was not applied.
    #[error("the store waits until it can write again: {detail}; {}", advice(detail, DISK))]
    Failing {
        /// Why the earlier write failed.
        detail: String,
    },
    /// The store's name no longer leads to its directory, so it accepts no more changes.
    #[error("{detail}")]
    Replaced {
        /// The directory, and what to do.
        detail: String,
    },
    /// PostgreSQL cannot be used, or a call to it has failed. A change may or may not be found later.
    #[error("cannot use PostgreSQL: {detail}")]
    Postgres {
        /// The cause, and what to do. It never holds the password.
        detail: String,
    },
    /// The store is closing, or its committing thread has ended.
    #[error("the store has stopped; restart the node")]
    Stopped,
}

impl StoreError {
    /// Whether a read has failed because a part of a file is damaged.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Read { detail } if is_damage(detail))
    }

    /// Makes an error from opening a store show the name of its directory.
    pub(crate) fn with_name_of(mut self, directory: &Directory) -> Self {
        if let Self::Corrupt { detail, .. }
        | Self::Open { detail, .. }
        | Self::Read { detail }
        | Self::Write { detail } = &mut self
        {
            *detail = directory.name_in(detail);
        }
        if let Self::Locked { path }
        | Self::Corrupt { path, .. }
        | Self::LogMissing { path, .. }
        | Self::NotAStore { path, .. }
        | Self::WrongFormat { path, .. }
        | Self::Open { path, .. } = &mut self
        {
            *path = directory.to_path_buf();
        }
        self
    }
}

/// Whether RocksDB's message `detail` is about a damaged part of a file: its checksum is wrong, or the disk cannot read
/// it. Another attempt would fail too.
pub(super) fn is_damage(detail: &str) -> bool {
    detail.starts_with("Corruption") || detail.contains("While pread")
}

/// The advice for most failed writes.
const DISK: &str = "check that the disk is healthy and has room";

/// The advice for the error that the system describes as `detail`: `usual`, unless the disk is not the cause.
fn advice(detail: &str, usual: &'static str) -> &'static str {
    // The C library's text for EMFILE and ENFILE, which RocksDB passes on.
    if detail.contains("Too many open files") {
        "raise the limit of open files (ulimit -n, LimitNOFILE=), or lower RELAY_MAX_CONNECTIONS"
    } else {
        usual
    }
}
