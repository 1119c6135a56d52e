//! Carries a node's ledger of the cluster's stores through a backup, so that a cluster which is rebuilt from backups
//! misses the stores that were left out.
//!
//! The ledger is text: a heading with the cluster's id, and lines that each begin with the id of a node. The node
//! merges lines about the same thing, so two ledgers can simply be joined. The copy lies among the files of the store,
//! because release 0.6.0 refuses an archive with an unknown file at its top.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::list::is_absent;
use super::{BackupError, at};
use crate::data_dir::{KNOWN_STORES, STORE};
use waystation_domain::ids::NodeId;
use waystation_platform::file;

/// Copies the ledger of `node` into its backup. Its lines about itself stay behind, or a backup that is restored under
/// another id would miss itself.
///
/// # Errors
/// The system's error.
pub fn copy_known_stores(data_dir: &Path, node: &NodeId, backup: &Path) -> io::Result<()> {
    let ledger = read(&data_dir.join(KNOWN_STORES))?;
    let Some((heading, lines)) = ledger.split_once('\n') else { return Ok(()) };
    let is_of_others = |line: &&str| line.split(' ').next() != Some(node.as_str());
    let of_others: String = lines.split_inclusive('\n').filter(is_of_others).collect();
    if of_others.is_empty() { Ok(()) } else { write(&backup.join(STORE), &format!("{heading}\n{of_others}")) }
}

/// Adds the ledger of a restored backup to that of the data directory. It replaces one of another cluster.
pub(super) fn add_restored(data_dir: &Path) -> Result<(), BackupError> {
    let copy = copy_in(data_dir);
    let restored = read(&copy).map_err(at(&copy))?;
    let Some((heading, _)) = restored.split_once('\n') else { return Ok(()) };
    // The node takes a ledger that it cannot read for an empty one too.
    let present = read(&data_dir.join(KNOWN_STORES)).unwrap_or_default();
    let lines = present.strip_prefix(&format!("{heading}\n")).unwrap_or_default();
    write(data_dir, &format!("{restored}{lines}")).map_err(at(data_dir))
}

/// The path of the copy in a backup.
pub(super) fn copy_in(backup: &Path) -> PathBuf {
    backup.join(STORE).join(KNOWN_STORES)
}

fn read(path: &Path) -> io::Result<String> {
    match fs::read(path) {
        Err(error) if is_absent(&error) => Ok(String::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes?).into_owned()),
    }
}

fn write(folder: &Path, text: &str) -> io::Result<()> {
    file::write_private(folder, KNOWN_STORES, &format!(".{KNOWN_STORES}"), text.as_bytes())
}
