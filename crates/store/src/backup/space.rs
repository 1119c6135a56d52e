//! Measures the disk space that only backups take. A backup on the disk of the store begins as hard links to the
//! store's files, and keeps these when the store deletes them.

use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::data_dir::STORE;

/// Most backups that are measured.
const MAX_BACKUPS: usize = 1000;

/// Returns the bytes on the disk of `store` that deleting all backups directly in the directories `roots` would free.
#[must_use]
pub fn kept_bytes(roots: &[&Path], store: &Path) -> u64 {
    let Ok(disk) = store.metadata().map(|store| store.dev()) else { return 0 };
    let mut counted: HashSet<_> = files(store).map(|file| file.ino()).collect();
    let backups = roots.iter().flat_map(|root| root.read_dir().into_iter().flatten().flatten()).take(MAX_BACKUPS);
    let all = backups.flat_map(|backup| files(&backup.path().join(STORE)));
    all.filter(|file| file.dev() == disk && counted.insert(file.ino())).map(|file| file.len()).sum()
}

/// The files in a directory, as far as they can be read.
fn files(directory: &Path) -> impl Iterator<Item = Metadata> + use<> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).filter(Metadata::is_file)
}
