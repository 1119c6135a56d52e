//! Reads files named in settings, and writes private files of the relay.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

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
    use std::io::{ErrorKind, Write};
    use std::os::unix::fs::OpenOptionsExt;

    std::fs::create_dir_all(folder)?;
    let temporary = folder.join(temporary);
    // A file left by a crash may be readable by others, and would keep its mode.
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut out = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    out.write_all(bytes)?;
    out.sync_all()?;
    std::fs::rename(&temporary, folder.join(name))?;
    File::open(folder)?.sync_all()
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
