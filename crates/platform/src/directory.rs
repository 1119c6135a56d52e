//! A directory that is held open, so that writes reach it even after its name has come to mean another one.
//!
//! A volume that is mounted late, or a directory that is moved into place, changes what a name leads to. A process that
//! went on using the name would mix its files with those of the other directory. On Linux, the [path](Directory::path)
//! of an open directory leads through its descriptor, which rules that out, also for libraries that take only paths.
//! Without such paths, as on macOS, only [`Directory::check`] stands in the way.

use std::fs::{self, DirBuilder, File, Metadata, TryLockError};
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::file;

/// A directory, which may be open. Clones keep it open.
///
/// It dereferences to its *name*, which is what the operator knows it by. Show the name, but write through
/// [`Directory::write_private`] or [`Directory::path`].
#[derive(Debug, Clone)]
pub struct Directory {
    name: PathBuf,
    path: PathBuf,
    /// This directory or one above it.
    opened: Option<Arc<Opened>>,
}

#[derive(Debug)]
struct Opened {
    name: PathBuf,
    path: PathBuf,
    file: File,
    is_replaced: AtomicBool,
}

impl Directory {
    /// Opens the directory. If it is missing, it is created with mode 0700, because it may come to hold keys.
    ///
    /// # Errors
    /// The system's error.
    pub fn open(&self) -> io::Result<Self> {
        if !self.path.is_dir() {
            self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        }
        let file = File::open(&self.path)?;
        let own = file.metadata()?;
        let leads_here = |path: &PathBuf| path.metadata().is_ok_and(|found| is_same(&found, &own));
        let path = crate::path_through(&file).filter(leads_here).unwrap_or_else(|| self.name.clone());
        let opened = Opened { name: self.name.clone(), path: path.clone(), file, is_replaced: AtomicBool::new(false) };
        Ok(Self { name: self.name.clone(), path, opened: Some(Arc::new(opened)) })
    }

    /// Returns the directory of this name. If the name is below this one's, it is reached through this directory.
    #[must_use]
    pub fn find(&self, name: &Path) -> Self {
        let below = || Some(self.path.join(absolute(name).ok()?.strip_prefix(absolute(&self.name).ok()?).ok()?));
        match below() {
            Some(path) => Self { name: name.to_owned(), path, opened: self.opened.clone() },
            None => name.into(),
        }
    }

    /// The path for reading and writing. It is valid only while `self` or a clone exists, and only in this process.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Puts the name in place of the [path](Self::path) in a text for people, such as the error of a library.
    #[must_use]
    pub fn name_in(&self, text: &str) -> String {
        match &self.opened {
            Some(opened) => text.replace(&*opened.path.to_string_lossy(), &opened.name.to_string_lossy()),
            None => text.to_owned(),
        }
    }

    /// Checks that the name still leads to the directory that was opened. A disk that fails to answer passes.
    ///
    /// # Errors
    /// If the name leads to another directory or to none, or if an earlier call has found that.
    pub fn check(&self) -> io::Result<()> {
        let Some(opened) = &self.opened else { return Ok(()) };
        // A relative name would hide a mount over the working directory.
        let is_replaced = match absolute(&opened.name).and_then(fs::metadata) {
            Ok(found) => opened.file.metadata().is_ok_and(|own| !is_same(&found, &own)),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        };
        if opened.is_replaced.fetch_or(is_replaced, Ordering::Relaxed) || is_replaced {
            return Err(io::Error::other(format!(
                "{} is no longer the directory that this node has opened: a volume was mounted or unmounted, or the \
                 directory was moved or deleted. The node stops, and leaves what is there now untouched. What it has \
                 stored so far is in the former directory. Start it again once the right directory is in place",
                opened.name.display()
            )));
        }
        Ok(())
    }

    /// Locks the open directory until it is closed. Returns false if it is locked already, even by this process. On a
    /// file system without such locks, it returns true.
    #[must_use]
    pub fn try_lock(&self) -> bool {
        self.opened.as_ref().is_none_or(|opened| !matches!(opened.file.try_lock(), Err(TryLockError::WouldBlock)))
    }

    /// Like [`file::write_private`], in this directory.
    ///
    /// # Errors
    /// When the file cannot be written, or [`Directory::check`] fails.
    pub fn write_private(&self, name: &str, temporary: &str, bytes: &[u8]) -> io::Result<()> {
        self.check()?;
        file::write_private(&self.path, name, temporary, bytes)
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

impl Drop for Opened {
    fn drop(&mut self) {
        // A child process that is just being started shares the descriptor, and would keep its lock for a moment.
        drop(self.file.unlock());
    }
}

impl From<&Path> for Directory {
    /// Returns the directory of this name, which is not open yet.
    fn from(name: &Path) -> Self {
        Self { name: name.to_owned(), path: name.to_owned(), opened: None }
    }
}

impl Deref for Directory {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.name
    }
}

impl AsRef<Path> for Directory {
    fn as_ref(&self) -> &Path {
        &self.name
    }
}
