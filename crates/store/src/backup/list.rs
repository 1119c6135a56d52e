//! The list of a backup's files.
//!
//! It is text: a heading, a line for each file with its SHA-256, size and path, and a last line with the SHA-256 of all
//! lines before it. A backup has it twice, at its top and in `store/`. So the loss of either is noticed, and does not
//! make the backup look like one of an earlier release, which has none.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, digest};

use super::{BackupError, Progress, Report, at};
use crate::StoreError;
use crate::data_dir::{IDENTITY_FILES, STORE};
use crate::rocks::{MAX_DAMAGE, holds_data};
use waystation_platform::file;

/// The name of the list.
pub const LIST: &str = "BACKUP_LIST";

/// The first line, with the version of the format.
pub(super) const HEADING: &str = "waystation backup 1\n";

/// Longest list: enough for half a million files.
pub(super) const MAX_LIST_BYTES: u64 = 64 << 20;

/// Bytes that are read at once, and between two reports.
const CHUNK_BYTES: usize = 1 << 20;

/// The size and checksum of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Content {
    pub bytes: u64,
    sha256: String,
}

/// The files of a backup, by their paths within it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct FileList(pub BTreeMap<String, Content>);

/// The two copies of the list, as they were found in a directory.
pub(super) struct Lists {
    /// A copy that is intact.
    pub list: Option<FileList>,
    /// A description of each problem with the copies.
    pub damage: Vec<String>,
    /// Whether nothing is wrong but that the copy at the top is missing.
    pub lacks_only_top: bool,
}

/// Lists the files of a new backup, and makes the list durable.
///
/// # Errors
/// [`BackupError::File`], and [`StoreError::Stopped`] if `report` returns false.
pub fn write_list(backup: &Path, report: &mut Report<'_>) -> Result<(), BackupError> {
    FileList::of(backup, report)?.write(backup)
}

impl Lists {
    /// Reads the lists in a directory; `None` if it has neither.
    pub(super) fn read(backup: &Path) -> Result<Option<Self>, BackupError> {
        let names = [LIST.to_owned(), format!("{STORE}/{LIST}")];
        let mut found = Vec::new();
        let mut damage = Vec::new();
        let mut missing = [false; 2];
        for (name, is_missing) in names.iter().zip(&mut missing) {
            let path = backup.join(name);
            match file::read_up_to(&path, MAX_LIST_BYTES).map(|bytes| FileList::parse(&bytes)) {
                Ok(Some(list)) => found.push(list),
                Ok(None) => damage.push(format!("{name} is cut short or changed, or of a later release")),
                Err(error) if is_absent(&error) => {
                    damage.push(format!("{name} is missing"));
                    *is_missing = true;
                }
                Err(error) => return Err(at(&path)(error)),
            }
        }
        if matches!(&found[..], [top, inner] if top != inner) {
            damage.push(format!("{} and {} are of different backups", names[0], names[1]));
        }
        let lacks_only_top = missing[0] && damage.len() == 1;
        Ok((missing != [true; 2]).then(|| Self { list: found.pop(), damage, lacks_only_top }))
    }
}

impl FileList {
    /// Reads all files that belong to the backup in this directory.
    pub(super) fn of(backup: &Path, report: &mut Report<'_>) -> Result<Self, BackupError> {
        let own = IDENTITY_FILES.into_iter().filter(|name| backup.join(name).exists()).map(str::to_owned);
        let mut names: Vec<_> = own.chain(store_files(backup)?).collect();
        names.retain(|name| is_valid_path(name) && !name.ends_with(LIST));
        let total = names.iter().filter_map(|name| backup.join(name).metadata().ok()).map(|file| file.len()).sum();
        let mut list = Self::default();
        let mut done = 0;
        for name in names {
            let path = backup.join(&name);
            let content = Content::of(&path, &mut |bytes| {
                done += bytes;
                report(Progress::Files { done, total })
            });
            list.0.insert(name, content.map_err(at(&path))?.ok_or(StoreError::Stopped)?);
        }
        Ok(list)
    }

    /// The size of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.0.values().fold(0, |sum, content| sum.saturating_add(content.bytes))
    }

    /// Writes both copies.
    pub(super) fn write(&self, backup: &Path) -> Result<(), BackupError> {
        let text = self.text();
        for folder in [&backup.join(STORE), backup] {
            file::write_private(folder, LIST, &format!(".{LIST}"), text.as_bytes()).map_err(at(folder))?;
        }
        Ok(())
    }

    /// Compares the files in a directory with the list, and returns the first differences. Without `report` it compares
    /// names and sizes only, which takes no time.
    pub(super) fn compare(
        &self,
        backup: &Path,
        mut report: Option<&mut Report<'_>>,
    ) -> Result<Vec<String>, BackupError> {
        let mut damage = Vec::new();
        let mut done = 0;
        let total = self.bytes();
        for (name, listed) in &self.0 {
            let path = backup.join(name);
            match (path.metadata(), &mut report) {
                (Err(error), _) if is_absent(&error) => damage.push(format!("{name} is missing")),
                (Err(error), _) => return Err(at(&path)(error)),
                (Ok(file), _) if !file.is_file() => damage.push(format!("{name} is no regular file")),
                (Ok(file), _) if file.len() != listed.bytes => {
                    damage.push(format!("{name} has {} bytes, and had {} in the backup", file.len(), listed.bytes));
                }
                (Ok(_), None) => {}
                (Ok(_), Some(report)) => {
                    let content = Content::of(&path, &mut |bytes| {
                        done += bytes;
                        report(Progress::Files { done, total })
                    });
                    match content {
                        Ok(Some(content)) if content == *listed => {}
                        Ok(Some(_)) => {
                            damage.push(format!("{name} has changed: its checksum is not that of the backup"))
                        }
                        Ok(None) => return Err(StoreError::Stopped.into()),
                        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(at(&path)(error)),
                        Err(error) => damage.push(format!("{name} cannot be read: {error}")),
                    }
                }
            }
        }
        let foreign = store_files(backup)?.into_iter().filter(|name| holds_data(name) && !self.0.contains_key(name));
        damage.extend(foreign.map(|name| format!("{name} does not belong to the backup")));
        damage.truncate(MAX_DAMAGE);
        Ok(damage)
    }

    pub(super) fn text(&self) -> String {
        let lines = self.0.iter().map(|(name, Content { bytes, sha256 })| format!("{sha256} {bytes} {name}\n"));
        let body: String = std::iter::once(HEADING.to_owned()).chain(lines).collect();
        format!("{body}{}\n", hex::encode(digest(&SHA256, body.as_bytes())))
    }

    /// Parses a list; `None` unless every byte is as [`FileList::text`] has written it.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        let mut lines = text.strip_prefix(HEADING)?.lines();
        lines.next_back()?;
        let entry = |line: &str| {
            let (sha256, rest) = line.split_once(' ')?;
            let (bytes, name) = rest.split_once(' ').filter(|(_, name)| is_valid_path(name))?;
            Some((name.to_owned(), Content { bytes: bytes.parse().ok()?, sha256: sha256.to_owned() }))
        };
        let list = Self(lines.map(entry).collect::<Option<_>>()?);
        (list.text() == text).then_some(list)
    }
}

impl Content {
    /// Reads a file. `read` is told the length of each part; if it returns false, the result is `None`.
    fn of(path: &Path, read: &mut dyn FnMut(u64) -> bool) -> io::Result<Option<Self>> {
        Self::copy(File::open(path)?, io::sink(), read)
    }

    /// The same, and writes each part to `target`.
    pub(super) fn copy(
        mut source: impl Read,
        mut target: impl Write,
        read: &mut dyn FnMut(u64) -> bool,
    ) -> io::Result<Option<Self>> {
        let mut checksum = Context::new(&SHA256);
        let mut bytes = 0;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while source.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            checksum.update(&chunk);
            target.write_all(&chunk)?;
            bytes += chunk.len() as u64;
            if !read(chunk.len() as u64) {
                return Ok(None);
            }
            chunk.clear();
        }
        Ok(Some(Self { bytes, sha256: hex::encode(checksum.finish()) }))
    }
}

/// Returns the paths of the files in the store's directory, in order.
fn store_files(backup: &Path) -> Result<Vec<String>, BackupError> {
    let store = backup.join(STORE);
    let entries = match fs::read_dir(&store) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries.map_err(at(&store))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(at(&store))?;
        if entry.path().is_file() {
            names.push(format!("{STORE}/{}", entry.file_name().to_string_lossy()));
        }
    }
    names.sort();
    Ok(names)
}

/// Whether a path is a plain name, at the top or in the store. No other may be listed, because a restore writes there.
pub(super) fn is_valid_path(path: &str) -> bool {
    let name = path.strip_prefix(STORE).and_then(|rest| rest.strip_prefix('/')).unwrap_or(path);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.bytes().all(is_plain)
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(name: &str) -> FileList {
        let content = Content::copy(&b"content"[..], io::sink(), &mut |_| true).unwrap().unwrap();
        FileList([(name.to_owned(), content)].into())
    }

    #[test]
    fn every_byte_of_a_list_counts() {
        let text = list("store/CURRENT").text().into_bytes();
        assert_eq!(FileList::parse(&text), Some(list("store/CURRENT")));
        for at in 0..text.len() {
            let mut changed = text.clone();
            changed[at] ^= 1;
            assert_eq!((FileList::parse(&text[..at]), FileList::parse(&changed)), (None, None), "{at}");
        }
    }

    #[test]
    fn a_list_names_no_file_outside_its_backup() {
        for path in ["../node_id", "/etc/passwd", "store/../../x", "store/", "..", "other/file", ""] {
            assert_eq!(FileList::parse(list(path).text().as_bytes()), None, "{path}");
        }
    }
}
