//! Backups as directories of files: each is whole, or refused. All functions block.
//!
//! RocksDB cannot tell a part of a store from a store: it takes a short manifest for an older state, and replays any
//! log that it finds. So a backup lists its files, and whoever uses it compares them first.
//!
//! | file | holds |
//! |---|---|
//! | `list` | the list of a backup's files, with sizes and checksums |
//! | `verify` | checks the files and every entry of a backup |
//! | `restore` | puts a backup in the place of a data directory's content |
//! | `replaced` | finds the replaced stores that the node has yet to merge |
//! | `known_stores` | carries the ledger of the cluster's stores through a backup |
//! | `archive` | writes and reads a backup as a tar stream |
//! | `start` | checks a data directory before a node opens it |
//! | `search` | finds stores that lie where no node opens them |
//! | `space` | measures the disk space that only backups take |

mod archive;
mod known_stores;
mod list;
mod replaced;
mod restore;
mod search;
mod space;
mod start;
mod verify;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub use archive::{verify_archive, write_archive};
pub use known_stores::copy_known_stores;
pub use list::{LIST, write_list};
pub use replaced::{set_merged, unmerged_stores};
pub use restore::{Restored, restore, restore_archive};
pub use search::stores_in;
pub use space::kept_bytes;
pub use start::{FirstStart, accept_copy, check_data_dir};
pub use verify::{Verified, refuse_if_open, verify};

use super::data_dir::STORE;
use super::{StoreError, Verification};

/// The file in a data directory while a restore replaces its content.
const RESTORING: &str = "RESTORING";

/// The beginning of the name of a directory in which a restore has put the former content of a data directory.
pub const REPLACED: &str = "replaced-";

/// The directory of a backup while it is streamed. It is within the store's directory, where hard links work even if
/// that is a mount of its own. A start deletes one that a crash has left.
pub const OUTGOING: &str = ".outgoing";

/// How far the work on a backup has come.
#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// Files are read for their checksums.
    Files {
        /// Bytes read.
        done: u64,
        /// Bytes of all files.
        total: u64,
    },
    /// The entries of the store are read.
    Entries(&'a Verification),
    /// Files are copied.
    Copy {
        /// Bytes copied.
        done: u64,
        /// Bytes of all files.
        total: u64,
    },
}

/// Receives progress, and returns whether to continue.
pub type Report<'a> = dyn FnMut(Progress<'_>) -> bool + 'a;

/// Why a backup or a data directory is not used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The path leads to no backup.
    #[error("{path} is not a backup: there is no directory {path}/{STORE}{}", hint(found.as_deref()))]
    NoBackup {
        /// The path.
        path: PathBuf,
        /// A backup below it.
        found: Option<PathBuf>,
    },
    /// The backup is damaged, and was not restored.
    #[error("{path} is damaged, so nothing was restored; copy it again, or take another backup:{}", lines(damage))]
    Damaged {
        /// The backup.
        path: PathBuf,
        /// The problems.
        damage: Vec<String>,
    },
    /// An archive is incomplete, damaged, or something else.
    #[error("the archive is not a valid backup: {0}")]
    Archive(String),
    /// A backup was copied into the data directory, but not all of it, or over other files.
    #[error(
        "{path} holds a backup that is incomplete, or is mixed with the files of another store; restore the backup \
         with `waystation restore BACKUP`:{}",
        lines(damage)
    )]
    NotWhole {
        /// The data directory.
        path: PathBuf,
        /// The problems.
        damage: Vec<String>,
    },
    /// The data directory has no store in its place, but one nearby.
    #[error(
        "{path} has no directory {STORE}, but there is a store in {found}; restore it with `waystation restore BACKUP`, \
         or correct RELAY_DATA_DIR. To start without its data, make the empty directory {path}/{STORE}"
    )]
    Misplaced {
        /// The data directory.
        path: PathBuf,
        /// The directory with the other store.
        found: PathBuf,
    },
    /// A restore runs, or has not ended.
    #[error("{path} has the file {RESTORING}: a restore has not finished; run `waystation restore BACKUP` again")]
    Interrupted {
        /// The data directory.
        path: PathBuf,
    },
    /// A node, or another restore, uses the directory.
    #[error("{path} is in use by another process; stop the node first")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// A restore cannot replace the content of this data directory.
    #[error("cannot restore into {path}: {reason}")]
    Unsuitable {
        /// The data directory.
        path: PathBuf,
        /// Why, and what to do.
        reason: &'static str,
    },
    /// A file cannot be read or written.
    #[error("{path}: {error}; check the permissions, and that the disk is healthy and has room")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        error: io::Error,
    },
    /// The store cannot be read, or the caller has ended the work.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Whether the directory is a backup, or a part of one.
#[must_use]
pub fn is_backup(path: &Path) -> bool {
    path.join(STORE).is_dir() || path.join(LIST).is_file()
}

/// Whether a node has ever run on the directory, which makes it a data directory.
#[must_use]
pub fn was_opened(path: &Path) -> bool {
    path.join(STORE).join(crate::rocks::LOCK).exists()
}

/// Returns a function that adds `path` to an error of the system.
fn at(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::File { path: path.to_owned(), error }
}

/// Makes the names in a directory durable.
fn sync_directory(path: &Path) -> Result<(), BackupError> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(at(path))
}

fn hint(found: Option<&Path>) -> String {
    found.map(|found| format!("; did you mean {}?", found.display())).unwrap_or_default()
}

/// Formats problems, one a line. Names of files must not move the terminal's cursor.
fn lines(damage: &[String]) -> String {
    damage.iter().flat_map(|line| ["\n  ".to_owned(), line.replace(char::is_control, "?")]).collect()
}

#[cfg(test)]
mod tests;
