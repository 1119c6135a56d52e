//! Puts a backup in the place of a data directory's store, ids and keys.
//!
//! Nothing is replaced before the backup is verified, and its copy is complete and durable. The former files are then
//! moved aside, not deleted. While some are moved and others not, the file [`RESTORING`] keeps nodes from starting.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use nix::libc::O_NOFOLLOW;

use super::archive::unpack;
use super::list::{Content, FileList, LIST};
use super::verify::{Verified, lock_store, verify};
use super::{BackupError, Progress, REPLACED, RESTORING, Report, at, sync_directory};
use crate::StoreError;
use crate::data_dir::{IDENTITY_FILES, STORE};

/// The directory for the copy until it is complete. The next restore replaces one that was left.
const PARTIAL: &str = ".restore.partial";

/// Most directories for former files that are made within one second.
const MAX_PER_SECOND: usize = 100;

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The result of verifying the backup.
    pub verified: Verified,
    /// The directory with the former store, ids and keys, if there were any.
    pub replaced: Option<PathBuf>,
}

/// Restores `backup` into `data_dir`, which is made if it is missing. Files there that are no part of a backup stay.
/// This process must not have either store open.
///
/// # Errors
/// [`BackupError`].
pub fn restore(backup: &Path, data_dir: &Path, report: &mut Report<'_>) -> Result<Restored, BackupError> {
    check_target(Some(backup), data_dir)?;
    let _locks = (lock_store(backup)?, lock_store(data_dir)?);
    let verified = undamaged(verify(backup, report)?, backup)?;
    let list = verified.list.clone().map_or_else(|| FileList::of(backup, report), Ok)?;
    replace(data_dir, |partial, owner| copy(backup, &list, partial, owner, report).map(|()| verified))
}

/// Restores an archive likewise. It is unpacked within `data_dir`, and verified there.
///
/// # Errors
/// [`BackupError`].
pub fn restore_archive(
    input: &mut dyn Read,
    data_dir: &Path,
    report: &mut Report<'_>,
) -> Result<Restored, BackupError> {
    check_target(None, data_dir)?;
    let _lock = lock_store(data_dir)?;
    replace(data_dir, |partial, owner| {
        let store = partial.join(STORE);
        make_directory(&store, None)?;
        unpack(input, &mut |name| create(&partial.join(name), owner).map(Some), report)?;
        Owner::give(owner, &store)?;
        sync_directory(&store)?;
        undamaged(verify(partial, report)?, "the archive".as_ref())
    })
}

fn undamaged(verified: Verified, backup: &Path) -> Result<Verified, BackupError> {
    if verified.found.damage.is_empty() {
        return Ok(verified);
    }
    Err(BackupError::Damaged { path: backup.to_owned(), damage: verified.found.damage })
}

/// Has `fill` put a backup into a new directory, and moves that backup into place.
fn replace(
    data_dir: &Path,
    fill: impl FnOnce(&Path, Option<Owner>) -> Result<Verified, BackupError>,
) -> Result<Restored, BackupError> {
    let owner = Owner::of(data_dir);
    if !data_dir.is_dir() {
        make_directory(data_dir, owner)?;
    }
    let _only_restore = lock_directory(data_dir)?;
    let partial = data_dir.join(PARTIAL);
    remove_directory(&partial)?;
    let swapped = fill(&partial, owner).and_then(|verified| Ok((verified, swap(&partial, data_dir, owner)?)));
    let removed = remove_directory(&partial);
    let (verified, replaced) = swapped?;
    removed.map(|()| Restored { verified, replaced })
}

/// Refuses a data directory whose store cannot be moved aside.
fn check_target(backup: Option<&Path>, data_dir: &Path) -> Result<(), BackupError> {
    let unsuitable = |reason| Err(BackupError::Unsuitable { path: data_dir.to_owned(), reason });
    let Ok(target) = data_dir.metadata() else { return Ok(()) };
    let source = backup.and_then(|backup| backup.metadata().ok());
    if source.is_some_and(|source| (source.dev(), source.ino()) == (target.dev(), target.ino())) {
        return unsuitable("it is the backup itself; start the node on it, or name another data directory");
    }
    if data_dir.join(STORE).symlink_metadata().is_ok_and(|store| store.is_symlink() || store.dev() != target.dev()) {
        return unsuitable(
            "its store is a link or a mount of its own; move the store's files to replaced-old/store in the data \
             directory, and copy the backup's files by hand",
        );
    }
    Ok(())
}

fn lock_directory(path: &Path) -> Result<File, BackupError> {
    let directory = File::open(path).map_err(at(path))?;
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => Err(BackupError::InUse { path: path.to_owned() }),
        // NFS has no such locks on directories.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(directory),
    }
}

/// Copies the listed files, and compares what it has read once more. The copy gets the list too, so the first start
/// notices what happens to it until then.
fn copy(
    backup: &Path,
    list: &FileList,
    partial: &Path,
    owner: Option<Owner>,
    report: &mut Report<'_>,
) -> Result<(), BackupError> {
    let store = partial.join(STORE);
    make_directory(&store, None)?;
    let mut done = 0;
    let total = list.bytes();
    for (name, listed) in &list.0 {
        let from = backup.join(name);
        let to = partial.join(name);
        // A link could lead to a file that root may read, and the owner of the copy may not.
        let source = OpenOptions::new().read(true).custom_flags(O_NOFOLLOW).open(&from).map_err(at(&from))?;
        let target = create(&to, owner)?;
        let copied = Content::copy(source, &target, &mut |bytes| {
            done += bytes;
            report(Progress::Copy { done, total })
        });
        if copied.map_err(at(&to))?.ok_or(StoreError::Stopped)? != *listed {
            let damage = vec![format!("{name} has changed since it was verified")];
            return Err(BackupError::Damaged { path: backup.to_owned(), damage });
        }
        target.sync_all().map_err(at(&to))?;
    }
    list.write(partial)?;
    [partial.join(LIST), store.join(LIST), store].iter().try_for_each(|path| Owner::give(owner, path))
}

/// Moves the former files aside, and the copy into their place. Returns the directory with the former files.
fn swap(partial: &Path, data_dir: &Path, owner: Option<Owner>) -> Result<Option<PathBuf>, BackupError> {
    // A node may have made a store while the backup was copied.
    let _lock = lock_store(data_dir)?;
    let names = [STORE, LIST].into_iter().chain(IDENTITY_FILES);
    let former: Vec<_> = names.filter(|name| data_dir.join(name).symlink_metadata().is_ok()).collect();
    let replaced = (!former.is_empty()).then(|| make_replaced(data_dir, owner)).transpose()?;
    let marker = data_dir.join(RESTORING);
    let was_interrupted = marker.exists();
    File::create(&marker).map_err(at(&marker))?;
    sync_directory(data_dir)?;
    if let Some(replaced) = &replaced {
        for (moved, name) in former.iter().enumerate() {
            let renamed = rename(&data_dir.join(name), &replaced.join(name));
            if renamed.is_err() && moved == 0 && !was_interrupted {
                // Nothing has changed, so the node may start as before.
                fs::remove_file(&marker).map_err(at(&marker))?;
            }
            renamed?;
        }
        sync_directory(replaced)?;
    }
    let entries = fs::read_dir(partial).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(at(partial))?;
    entries.iter().try_for_each(|entry| rename(&entry.path(), &data_dir.join(entry.file_name())))?;
    sync_directory(data_dir)?;
    fs::remove_file(&marker).map_err(at(&marker))?;
    sync_directory(data_dir)?;
    Ok(replaced)
}

/// Makes a new directory for former files, named by the time.
fn make_replaced(data_dir: &Path, owner: Option<Owner>) -> Result<PathBuf, BackupError> {
    let name = format!("{REPLACED}{}", Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
    let numbered = (2..=MAX_PER_SECOND).map(|number| format!("{name}-{number}"));
    let mut paths = std::iter::once(name.clone()).chain(numbered).map(|name| data_dir.join(name));
    let path = paths.find(|path| !path.exists());
    let path = path.ok_or_else(|| at(&data_dir.join(&name))(ErrorKind::AlreadyExists.into()))?;
    make_directory(&path, owner).map(|()| path)
}

/// Makes a directory with mode 0700, because it will hold keys. Missing parents get the usual mode.
fn make_directory(path: &Path, owner: Option<Owner>) -> Result<(), BackupError> {
    path.parent().map_or(Ok(()), fs::create_dir_all).map_err(at(path))?;
    DirBuilder::new().mode(0o700).create(path).map_err(at(path))?;
    Owner::give(owner, path)
}

fn create(path: &Path, owner: Option<Owner>) -> Result<File, BackupError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))?;
    Owner::give(owner, path).map(|()| file)
}

fn remove_directory(path: &Path) -> Result<(), BackupError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(at(path)(error)),
        _ => Ok(()),
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), BackupError> {
    fs::rename(from, to).map_err(at(from))
}

/// The user and group of the node. It could not open the files if they belonged to root, who has restored them.
#[derive(Clone, Copy)]
struct Owner(u32, u32);

impl Owner {
    /// Returns the owner of the data directory, or of its nearest parent that exists; `None` unless root restores for
    /// another user.
    fn of(data_dir: &Path) -> Option<Self> {
        let found = std::path::absolute(data_dir).ok()?.ancestors().find_map(|path| path.metadata().ok())?;
        (rustix::process::geteuid().is_root() && found.uid() != 0).then(|| Self(found.uid(), found.gid()))
    }

    fn give(owner: Option<Self>, path: &Path) -> Result<(), BackupError> {
        owner.map_or(Ok(()), |Self(user, group)| lchown(path, Some(user), Some(group)).map_err(at(path)))
    }
}
