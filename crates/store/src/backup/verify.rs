//! Verifies a backup: compares its files with their list, and then reads every entry of its store. It changes nothing.

use std::fs::File;
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::list::{FileList, Lists, is_absent};
use super::{BackupError, Progress, Report, at, is_backup, stores_in};
use crate::data_dir::{NOISE_KEY, STORE};
use crate::rocks::{self, CURRENT, LOCK, MAX_DAMAGE};
use crate::{StoreError, Verification};
use waystation_crypto::noise::{PAIR_BYTES, StaticKey};
use waystation_platform::file;

/// The result of verifying a backup.
#[derive(Debug)]
pub struct Verified {
    /// The store's contents, and any problems with its files and entries.
    pub found: Verification,
    /// The list with which the files were compared.
    pub(super) list: Option<FileList>,
}

impl Verified {
    /// Whether the files were compared with a list. Backups of earlier releases have none.
    #[must_use]
    pub fn has_list(&self) -> bool {
        self.list.is_some()
    }
}

/// Verifies the backup in this directory.
///
/// # Errors
/// If there is no backup, if it may not be read, and if `report` returns false. Damage is reported in [`Verified`].
pub fn verify(backup: &Path, report: &mut Report<'_>) -> Result<Verified, BackupError> {
    // A directory that may not be read would look like one without a store.
    if let Err(error) = backup.read_dir()
        && !is_absent(&error)
    {
        return Err(at(backup)(error));
    }
    if !is_backup(backup) {
        let found = stores_in(backup, None).into_iter().find(|found| is_backup(found));
        return Err(BackupError::NoBackup { path: backup.to_owned(), found });
    }
    let (list, mut damage) = match Lists::read(backup)? {
        Some(lists) => (lists.list, lists.damage),
        None => (None, damage_without_list(backup)),
    };
    if let Some(list) = &list {
        damage.extend(list.compare(backup, Some(&mut *report))?);
    }
    let mut found = match rocks::verify(&backup.join(STORE), |found| report(Progress::Entries(found))) {
        Ok(found) => found,
        // The damaged files explain why the store does not open.
        Err(error) if error != StoreError::Stopped && !damage.is_empty() => Verification::default(),
        Err(error) => return Err(error.into()),
    };
    damage.append(&mut found.damage);
    damage.truncate(MAX_DAMAGE);
    Ok(Verified { found: Verification { damage, ..found }, list })
}

/// Returns the damage that the files of a backup show by themselves.
fn damage_without_list(backup: &Path) -> Vec<String> {
    let store = backup.join(STORE);
    let mut damage = rocks::signs_of_bad_copy(&store);
    if !store.join(CURRENT).exists() {
        damage.push(format!("{STORE}/{CURRENT} is missing"));
    }
    if let Ok(bytes) = file::read_up_to(&backup.join(NOISE_KEY), PAIR_BYTES as u64 + 1)
        && let Err(error) = StaticKey::from_bytes(&bytes)
    {
        damage.push(format!("{NOISE_KEY} {error}"));
    }
    damage
}

/// Refuses a directory whose store another process has open: its files change while they are read.
///
/// The process that has the store open must not call this, because closing any handle of a file ends its locks on it.
///
/// # Errors
/// [`BackupError::InUse`], [`BackupError::File`].
pub fn refuse_if_open(directory: &Path) -> Result<(), BackupError> {
    lock_store(directory).map(drop)
}

/// Keeps nodes from opening the store in this directory until the result is dropped. Returns `None` if none has ever
/// opened it.
pub(super) fn lock_store(directory: &Path) -> Result<Option<File>, BackupError> {
    let path = directory.join(STORE).join(LOCK);
    let file = match File::open(&path) {
        Err(error) if is_absent(&error) => return Ok(None),
        file => file.map_err(at(&path))?,
    };
    // RocksDB takes the exclusive lock of this kind.
    match fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::AGAIN | Errno::ACCESS) => Err(BackupError::InUse { path: directory.to_owned() }),
        Err(error) => Err(at(&path)(error.into())),
    }
}
