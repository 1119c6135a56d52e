//! Finds stores and backups that lie where no node opens them, such as after `cp -R monday /data`.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use super::list::LIST;
use crate::data_dir::STORE;
use crate::rocks::CURRENT;

/// Most entries of directories that are looked at: the data directory may be a home directory.
const MAX_ENTRIES: usize = 2_000;

/// Most stores that are returned.
const MAX_FOUND: usize = 10;

/// Returns the directories in `root` that are a backup, a data directory or a store, the nearest first. `root` itself
/// counts if it is a store. Its own `store/` does not count, nor does anything in `except`. Links are not followed.
#[must_use]
pub fn stores_in(root: &Path, except: Option<&Path>) -> Vec<PathBuf> {
    let except = except.and_then(|except| except.canonicalize().ok());
    let mut found: Vec<_> = root.join(CURRENT).is_file().then(|| root.to_owned()).into_iter().collect();
    let mut waiting = VecDeque::from([root.to_owned()]);
    let mut left = MAX_ENTRIES;
    while let Some(directory) = waiting.pop_front() {
        if except.is_some() && directory.canonicalize().ok() == except {
            continue;
        }
        for entry in directory.read_dir().into_iter().flatten().flatten().take(left) {
            left -= 1;
            let path = entry.path();
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) || path == root.join(STORE) {
                continue;
            }
            if [path.join(LIST), path.join(CURRENT), path.join(STORE).join(CURRENT)].iter().any(|file| file.is_file()) {
                found.push(path);
            } else {
                waiting.push_back(path);
            }
        }
    }
    found.truncate(MAX_FOUND);
    found
}
