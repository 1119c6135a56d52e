//! Reads files named in settings, and writes, locks and deletes private files.

use std::collections::BTreeMap;
use std::fs::{File, Metadata, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use waystation_domain::text::NOT_SHOWN;

/// The contents of the pipes that [`read`] has read, by device and inode.
static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Reads the text file at `path`. Editors and shells on Windows write a byte-order mark at its start; such a file is
/// returned in UTF-8 without the mark. A pipe, such as a shell makes of `<(command)`, can be read once only, so further
/// calls return the same contents.
///
/// # Errors
/// A description of why it cannot be read, also if it has more than `max_bytes`.
pub fn read(path: &Path, max_bytes: u64) -> Result<Vec<u8>, String> {
    let bytes = read_repeatedly(path, max_bytes + 1).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > max_bytes { Err(format!("must be at most {max_bytes} bytes")) } else { Ok(in_utf8(bytes)) }
}

/// Whether the file is a pipe that [`read`] has not read yet. Reading it may wait for a writer forever.
#[must_use]
pub fn is_unread_pipe(path: &Path) -> bool {
    pipe_at(path).is_some_and(|pipe| !PIPES.lock().contains_key(&pipe))
}

/// The device and the inode of a pipe.
#[cfg(unix)]
fn pipe_at(path: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    path.metadata().ok().filter(|found| found.file_type().is_fifo()).map(|found| (found.dev(), found.ino()))
}

#[cfg(not(unix))]
fn pipe_at(_: &Path) -> Option<(u64, u64)> {
    None
}

fn read_repeatedly(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let Some(pipe) = pipe_at(path) else { return read_up_to(path, most) };
    if let Some(known) = PIPES.lock().get(&pipe) {
        return Ok(known.clone());
    }
    let bytes = read_up_to(path, most)?;
    PIPES.lock().insert(pipe, bytes.clone());
    Ok(bytes)
}

/// Converts text to UTF-8 without a byte-order mark. This is the only place that decodes what people have saved.
/// Anything else keeps its bytes, because a secret or a key may be binary and begin like a mark.
pub fn in_utf8(bytes: Vec<u8>) -> Vec<u8> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    let is_binary = is_malformed || text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace());
    if is_binary { bytes } else { text.into_owned().into_bytes() }
}

/// Reads at most `most` bytes of the file at `path`. Callers pass one more than the file may have, to detect longer
/// ones.
///
/// # Errors
/// When the file cannot be read.
pub fn read_up_to(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Writes the file `name` in `folder`, with mode 0600. It has the name `temporary` until it is complete, so that a
/// crash leaves a complete file or none.
///
/// # Errors
/// When the file cannot be written.
#[cfg(feature = "system")]
pub fn write_private(folder: &Path, name: &str, temporary: &str, bytes: &[u8]) -> io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;

    std::fs::create_dir_all(folder)?;
    let temporary = folder.join(temporary);
    // A file left by a crash may be readable by others, and would keep its mode.
    remove(&temporary)?;
    let mut out = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    out.write_all(bytes)?;
    out.sync_all()?;
    std::fs::rename(&temporary, folder.join(name))?;
    sync_folder(folder)
}

/// Opens or creates a private file, and locks it. Returns `None` if another process has the lock and `waits` is false,
/// or if that process has moved or deleted the file meanwhile.
///
/// # Errors
/// When the file cannot be opened.
pub fn lock(path: &Path, waits: bool) -> io::Result<Option<File>> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.read(true).write(true).create(true).truncate(false).open(path)?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) if waits => file.lock()?,
        Err(TryLockError::WouldBlock) => return Ok(None),
        // Some network file systems have no locks, and a single process needs none.
        Ok(()) | Err(TryLockError::Error(_)) => {}
    }
    let opened = file.metadata()?;
    Ok(path.metadata().is_ok_and(|named| is_same_file(&named, &opened)).then_some(file))
}

#[cfg(unix)]
fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;

    one.ino() == other.ino()
}

#[cfg(not(unix))]
fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    version(one) == version(other)
}

/// Returns a text that changes when a file is written or replaced. Its hash is stored, so its form must stay.
#[cfg(unix)]
#[must_use]
pub fn version(of: &Metadata) -> String {
    use std::os::unix::fs::MetadataExt;

    format!("{:?}", Some((of.ino(), of.len(), of.modified().ok(), of.ctime(), of.ctime_nsec())))
}

/// Returns a text that changes when a file is written or replaced.
#[cfg(not(unix))]
#[must_use]
pub fn version(of: &Metadata) -> String {
    format!("{:?}", (of.len(), of.modified().ok(), of.created().ok()))
}

/// Makes the names in a folder durable. Windows opens no folder as a file, so nothing is done there.
///
/// # Errors
/// When the folder cannot be opened or synced.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(folder)?.sync_all() } else { Ok(()) }
}

/// Deletes a file if it exists.
///
/// # Errors
/// When it exists, and cannot be deleted.
pub fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Whether a file has not been written for this long.
#[must_use]
pub fn is_older(path: &Path, age: Duration) -> bool {
    path.metadata().and_then(|found| found.modified()).is_ok_and(|time| time.elapsed().is_ok_and(|idle| idle > age))
}

/// A path for a message. The secret itself may have been set in place of its file, so a path is shown only if the file
/// or its folder exists, or if it names a configuration file.
pub fn shown_path(path: &Path) -> PathBuf {
    // Any text is a path in the working folder, and one that begins with a slash is a path in the root folder.
    let folder = path.parent().filter(|folder| folder.file_name().is_some());
    let is_path = path.exists()
        || folder.is_some_and(Path::is_dir)
        || path.extension().is_some_and(|extension| extension == "toml");
    if is_path { path.to_owned() } else { NOT_SHOWN.into() }
}
