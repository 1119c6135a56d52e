//! Checks a data directory before a node opens it: a node that served a part of a backup, a mixture of two stores, or a
//! new store beside the real one, would have lost data as far as its clients can tell.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::known_stores;
use super::list::{FileList, LIST, Lists};
use super::replaced::set_unmerged;
use super::{BackupError, OUTGOING, RESTORING, Report, at, is_backup, stores_in, sync_directory};
use crate::data_dir::STORE;
use crate::rocks::{self, MANIFEST, SYNC_MARK};

/// The result of [`accept_copy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstStart {
    /// The directory has no list of files.
    NoList,
    /// It is a whole backup, and no node has started on it yet.
    Whole,
    /// It was a backup, and an earlier release, which leaves the list alone, has run on it since.
    UsedSince,
}

/// Checks all that takes no time: names and sizes. It changes nothing, and is called before anything is written.
///
/// # Errors
/// [`BackupError::Interrupted`], [`BackupError::NotWhole`], [`BackupError::Misplaced`], [`BackupError::File`].
pub fn check_data_dir(data_dir: &Path, backups: &Path) -> Result<(), BackupError> {
    if data_dir.join(RESTORING).exists() {
        return Err(BackupError::Interrupted { path: data_dir.to_owned() });
    }
    compare(data_dir, None)?;
    if data_dir.join(STORE).exists() {
        return Ok(());
    }
    // Others are only logged: the operator may have moved a damaged store away on purpose, and has backups of it.
    let is_misplaced = |found: &Path| found == data_dir || (found.parent() == Some(data_dir) && is_backup(found));
    match stores_in(data_dir, Some(backups)).into_iter().find(|found| is_misplaced(found)) {
        Some(found) => Err(BackupError::Misplaced { path: data_dir.to_owned(), found }),
        None => Ok(()),
    }
}

/// Compares the checksums if the directory is a backup, and then deletes the list, because the node changes the files.
/// It also deletes the snapshot of a backup that was being streamed when the node crashed.
///
/// # Errors
/// [`BackupError::NotWhole`], [`BackupError::File`].
pub fn accept_copy(data_dir: &Path) -> Result<FirstStart, BackupError> {
    let found = compare(data_dir, Some(&mut |_| true))?;
    let store = data_dir.join(STORE);
    // Usually there is none. If it cannot be deleted, the next streamed backup reports that.
    let _ = fs::remove_dir_all(store.join(OUTGOING));
    if found == FirstStart::Whole {
        // A sync mark left over from the previous store would make the restored backup look truncated. Usually the file
        // does not exist, so the error is ignored.
        let _ = fs::remove_file(store.join(SYNC_MARK));
        set_unmerged(data_dir)?;
        known_stores::add_restored(data_dir)?;
    } else {
        not_whole(data_dir, rocks::signs_of_bad_copy(&store))?;
    }
    if found != FirstStart::NoList {
        // In this order, a crash leaves only the list in the store, which is enough for the next start.
        for folder in [data_dir, &store] {
            match fs::remove_file(folder.join(LIST)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(at(&folder.join(LIST))(error)),
                _ => sync_directory(folder)?,
            }
        }
    }
    // Usually there is none. It goes after the list, which would miss it.
    let _ = fs::remove_file(known_stores::copy_in(data_dir));
    Ok(found)
}

fn compare(data_dir: &Path, report: Option<&mut Report<'_>>) -> Result<FirstStart, BackupError> {
    // Do not report an unreadable directory here. The code that writes the first file gives a better error message.
    if data_dir.read_dir().is_err() {
        return Ok(FirstStart::NoList);
    }
    let Some(Lists { list, damage, lacks_only_top }) = Lists::read(data_dir)? else { return Ok(FirstStart::NoList) };
    let mut damage = if lacks_only_top { Vec::new() } else { damage };
    if let Some(list) = list {
        if was_opened_since(&list, &data_dir.join(STORE)) {
            return Ok(FirstStart::UsedSince);
        }
        damage.extend(list.compare(data_dir, report)?);
    }
    not_whole(data_dir, damage).map(|()| FirstStart::Whole)
}

/// Whether RocksDB has opened the store since the list was written: it then writes a manifest with a higher number,
/// and deletes the listed one. A backup that was copied over a newer store has brought its manifest along.
fn was_opened_since(list: &FileList, store: &Path) -> bool {
    let prefix = format!("{STORE}/{MANIFEST}");
    let listed = list.0.keys().find_map(|name| name.strip_prefix(&prefix)?.parse::<u64>().ok());
    let exists = |number: u64| store.join(format!("{MANIFEST}{number:06}")).exists();
    listed.zip(rocks::current_manifest(store)).is_some_and(|(then, now)| then < now && !exists(then) && exists(now))
}

fn not_whole(data_dir: &Path, damage: Vec<String>) -> Result<(), BackupError> {
    if damage.is_empty() { Ok(()) } else { Err(BackupError::NotWhole { path: data_dir.to_owned(), damage }) }
}
