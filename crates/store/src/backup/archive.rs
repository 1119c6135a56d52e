//! A backup as a tar archive, which is written and read as a stream.
//!
//! Tar has no checksums of contents, and its readers accept an archive that ends between two entries. So the files are
//! compared with the backup's list. The list comes first, so it also exposes a cut archive that `tar` has unpacked.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use jiff::Timestamp;
use tar::{Builder, EntryType, Header};

use super::list::{Content, FileList, HEADING, LIST, MAX_LIST_BYTES, is_valid_path};
use super::{BackupError, Progress, Report, at, lines, verify};
use crate::StoreError;
use crate::data_dir::{IDENTITY_FILES, STORE};

/// The size of a header. Contents are padded with zeros to a multiple of it, and two blocks of zeros end the archive.
const BLOCK: u64 = 512;

/// Most entries of an archive. Their names and checksums stay in memory.
const MAX_ENTRIES: usize = 500_000;

/// Most zeros after the end, with which `tar` fills its last record.
const MAX_FILL_BYTES: u64 = 1 << 20;

const CUT: &str = "it is cut short; copy it again, or take another backup";

/// Verifies the backup in a directory, and writes it as an archive. Readers of a stream can only compare checksums, so
/// they rely on this check of the store's entries.
///
/// # Errors
/// [`BackupError`].
pub fn write_archive(backup: &Path, output: &mut dyn Write, report: &mut Report<'_>) -> Result<(), BackupError> {
    let verified = verify(backup, report)?;
    if !verified.found.damage.is_empty() {
        return Err(invalid(format!("its source on the node is damaged:{}", lines(&verified.found.damage))));
    }
    let list = verified.list.map_or_else(|| FileList::of(backup, report), Ok)?;
    pack(backup, &list, output).map_err(at(backup))
}

pub(super) fn pack(backup: &Path, list: &FileList, output: &mut dyn Write) -> io::Result<()> {
    let mut archive = Builder::new(output);
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(Timestamp::now().as_second().unsigned_abs());
    let text = list.text();
    header.set_size(text.len() as u64);
    archive.append_data(&mut header, LIST, text.as_bytes())?;
    archive.append_data(&mut header, format!("{STORE}/{LIST}"), text.as_bytes())?;
    for (name, content) in &list.0 {
        header.set_size(content.bytes);
        archive.append_data(&mut header, name, File::open(backup.join(name))?)?;
    }
    archive.into_inner()?.flush()
}

/// Compares the files in an archive with its list, and returns their size. It writes nothing.
///
/// # Errors
/// [`BackupError::Archive`], and [`StoreError::Stopped`] if `report` returns false.
pub fn verify_archive(input: &mut dyn Read, report: &mut Report<'_>) -> Result<u64, BackupError> {
    unpack(input, &mut |_| Ok(None), report)
}

/// The same, and writes each entry durably to the file that `create` returns for its name.
///
/// The library only parses the headers, because its reader does not check the padding or require the end.
pub(super) fn unpack(
    input: &mut dyn Read,
    create: &mut dyn FnMut(&str) -> Result<Option<File>, BackupError>,
    report: &mut Report<'_>,
) -> Result<u64, BackupError> {
    let (mut found, mut list) = (FileList::default(), FileList::default());
    let (mut done, mut total) = (0, 0);
    for index in 0.. {
        let block = read_up_to(input, BLOCK)?;
        if index == 0 {
            check_format(&block)?;
        }
        ensure(index <= MAX_ENTRIES, "it has too many entries")?;
        ensure(block.len() as u64 == BLOCK, CUT)?;
        if is_zero(&block) {
            break;
        }
        let Some((name, bytes)) = parse_header(Header::from_byte_slice(&block))? else { continue };
        ensure(!found.0.contains_key(&name), format!("it has {name} twice"))?;
        let mut entry = Read::take(&mut *input, bytes);
        let text = read_up_to(&mut entry, if name == LIST { MAX_LIST_BYTES } else { 0 })?;
        let mut file = create(&name)?;
        let target: &mut dyn Write = if let Some(file) = &mut file { file } else { &mut io::sink() };
        let copied = Content::copy(text.as_slice().chain(entry), target, &mut |bytes| {
            done += bytes;
            report(Progress::Files { done, total: done.max(total) })
        });
        let content = copied.map_err(at(name.as_ref()))?.ok_or(StoreError::Stopped)?;
        file.as_ref().map_or(Ok(()), File::sync_all).map_err(at(name.as_ref()))?;
        ensure(content.bytes == bytes, CUT)?;
        if name == LIST {
            ensure(
                !text.starts_with(HEADING.replace('\n', "\r").as_bytes()),
                "a terminal or PowerShell has changed its line ends; take it again without the -t of `kubectl exec` \
                 or `docker exec`, and not in PowerShell before 7.4",
            )?;
            list = FileList::parse(&text).ok_or_else(|| invalid(format!("{LIST} has changed, or is too new")))?;
            total = list.bytes();
            list.0.extend([LIST.to_owned(), format!("{STORE}/{LIST}")].map(|name| (name, content.clone())));
        }
        ensure(is_zero(&read_up_to(input, bytes.wrapping_neg() % BLOCK)?), format!("{name} has changed"))?;
        found.0.insert(name, content);
    }
    let end = read_up_to(input, MAX_FILL_BYTES)?;
    ensure(end.len() as u64 >= BLOCK, CUT)?;
    ensure(is_zero(&end) && (end.len() as u64) < MAX_FILL_BYTES, "other data follows its end")?;
    ensure(total > 0, format!("it has no {LIST}"))?;
    let differing = list.0.keys().chain(found.0.keys()).find(|name| list.0.get(*name) != found.0.get(*name));
    differing.map_or(Ok(total), |name| Err(invalid(format!("{name} is missing, or does not match {LIST}"))))
}

/// Recognises by the first block what has happened to an archive on its way.
fn check_format(block: &[u8]) -> Result<(), BackupError> {
    Err(invalid(match block {
        [] => "it is empty; `kubectl` and `docker` pass standard input on only with -i",
        [0x1f, 0x8b, ..] => "it is compressed; pipe it through `gzip -dc`",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "it is compressed; pipe it through `zstd -dc`",
        [0xff, 0xfe, ..] | [0xef, 0xbb, 0xbf, ..] => {
            "it was converted to text, as PowerShell before 7.4 does with > and |; use cmd or a later PowerShell"
        }
        _ if block.contains(&0) || LIST.as_bytes().starts_with(block) => return Ok(()),
        _ => "it is not in tar format; it may hold an error message, which `kubectl exec -t` mixes into the output",
    }))
}

/// Returns the name and size of a file, or `None` for a directory, which `tar -C BACKUP -c .` includes.
fn parse_header(header: &Header) -> Result<Option<(String, u64)>, BackupError> {
    let mut expected = header.clone();
    expected.set_cksum();
    let bytes = header.entry_size().ok().filter(|_| header.cksum().ok() == expected.cksum().ok());
    let bytes = bytes.ok_or_else(|| invalid("a header is damaged, or it is not in tar format"))?;
    let path = String::from_utf8_lossy(&header.path_bytes()).into_owned();
    let name = path.strip_prefix("./").unwrap_or(&path);
    let is_known = name.contains('/') || name == LIST || IDENTITY_FILES.contains(&name);
    match header.entry_type() {
        EntryType::Regular if is_valid_path(name) && is_known => Ok(Some((name.to_owned(), bytes))),
        EntryType::Directory if bytes == 0 && ["", STORE].contains(&name.trim_end_matches('/')) => Ok(None),
        _ => Err(invalid(format!("{name:?} is not a plain file of a backup; if you packed it yourself, unpack it"))),
    }
}

fn read_up_to(input: &mut dyn Read, limit: u64) -> Result<Vec<u8>, BackupError> {
    let mut bytes = Vec::new();
    input.take(limit).read_to_end(&mut bytes).map_err(at("the archive".as_ref()))?;
    Ok(bytes)
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

fn ensure(holds: bool, otherwise: impl Into<String>) -> Result<(), BackupError> {
    if holds { Ok(()) } else { Err(invalid(otherwise)) }
}

fn invalid(reason: impl Into<String>) -> BackupError {
    BackupError::Archive(reason.into())
}
