//! Keeps track of the stores that restores have replaced, until the node has merged them.
//!
//! All replaced stores count, and not only the last: an operator may restore twice before the node starts.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::{BackupError, REPLACED, at, sync_directory};
use crate::data_dir::STORE;
use crate::rocks::CURRENT;

/// The file in a data directory from the first start on a backup until the replaced stores are merged.
const UNMERGED: &str = "UNMERGED";

/// Records durably that the replaced stores have to be merged, if there are any.
pub(super) fn set_unmerged(data_dir: &Path) -> Result<(), BackupError> {
    if replaced_stores(data_dir)?.is_empty() {
        return Ok(());
    }
    let marker = data_dir.join(UNMERGED);
    File::create(&marker).map_err(at(&marker))?;
    sync_directory(data_dir)
}

/// Returns the replaced stores that the node may have yet to merge, beginning with the one that was replaced last.
///
/// # Errors
/// [`BackupError::File`].
pub fn unmerged_stores(data_dir: &Path) -> Result<Vec<PathBuf>, BackupError> {
    if data_dir.join(UNMERGED).exists() { replaced_stores(data_dir) } else { Ok(Vec::new()) }
}

/// Records that they are merged. If that fails, the next start looks at them again, which does no harm.
pub fn set_merged(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(UNMERGED));
}

fn replaced_stores(data_dir: &Path) -> Result<Vec<PathBuf>, BackupError> {
    let mut stores = Vec::new();
    for entry in fs::read_dir(data_dir).map_err(at(data_dir))? {
        let entry = entry.map_err(at(data_dir))?;
        let store = entry.path().join(STORE);
        // A directory that may not be read is listed, so that the node reports it.
        if entry.file_name().to_string_lossy().starts_with(REPLACED) && store.join(CURRENT).try_exists().unwrap_or(true)
        {
            stores.push(store);
        }
    }
    stores.sort_by(|one, other| other.cmp(one));
    Ok(stores)
}
