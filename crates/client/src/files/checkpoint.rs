//! Remembers how far an upload has come, so that another process can continue it.
//!
//! A checkpoint holds no secret, because the attachment's keys follow from its salt and the sender's key. It is never
//! synced: one that is old or damaged only makes the next run upload more.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Buf;

use super::Progress;
use crate::disk;
use crate::error::Error;
use crate::outbox::Outcome;
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_platform::file;
use waystation_wire::attachment::AttachmentId;

/// The size of the file: a checksum, the salt, the version, two times, two counts and the attachment's id.
const BYTES: usize = 32 + 32 + 32 + 2 * 8 + 2 * 4 + 32;

/// The locked file with the progress of one upload.
#[derive(Debug)]
pub struct Checkpoint {
    file: File,
    /// A hash that changes with the uploaded file.
    pub(super) version: [u8; 32],
    path: PathBuf,
}

/// The contents of a checkpoint.
pub(super) struct Saved {
    pub(super) id: AttachmentId,
    pub(super) progress: Progress,
    pub(super) version: [u8; 32],
}

impl Checkpoint {
    /// The relay finishes no upload that began longer ago.
    pub const MAX_AGE: Duration = Duration::from_secs(20 * 3600);

    /// Opens or creates a checkpoint for this [version](super::Source::version) of a file. Returns `None` if another
    /// upload has it.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn open(path: PathBuf, version: [u8; 32]) -> io::Result<Option<Self>> {
        Ok(file::lock(&path, false)?.map(|file| Self { file, version, path }))
    }

    /// Like [`Checkpoint::open`] for a path that an application has chosen, and waits for another upload that has it.
    pub(super) async fn wait_for(path: PathBuf, version: [u8; 32]) -> io::Result<Self> {
        let file = disk::lock(&path).await?;
        let found = file.metadata()?;
        if !found.is_file() || ![0, BYTES as u64].contains(&found.len()) {
            return Err(io::Error::new(ErrorKind::InvalidInput, "it is another kind of file, which would be lost"));
        }
        Ok(Self { file, version, path })
    }

    /// Returns the id of the attachment whose checkpoint is at `path`.
    #[must_use]
    pub fn attachment_at(path: &Path) -> Option<AttachmentId> {
        Some(decode(&file::read_up_to(path, BYTES as u64).ok()?)?.id)
    }

    /// Whether an upload's messages have failed only for a lost connection or a cancellation, so that a later run may
    /// send them.
    #[must_use]
    pub fn is_needed_after(outcomes: &[Outcome]) -> bool {
        let mut failures = outcomes.iter().filter_map(|outcome| outcome.result.as_ref().err()).peekable();
        failures.peek().is_some() && failures.all(may_pass)
    }

    /// Returns the path of its file, which the caller deletes when the upload has ended.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Saves the progress.
    pub fn write(&self, id: AttachmentId, progress: Progress) {
        let Progress { salt, began, chunk_bytes, stored, finished } = progress;
        let times = [began.0, finished.map_or(0, |time| time.0)].map(u64::to_be_bytes).concat();
        let counts = [chunk_bytes, stored].map(u32::to_be_bytes).concat();
        let fields = [&salt[..], &self.version, &times, &counts, &id.0].concat();
        let mut file = &self.file;
        // A full disk must not stop the upload, which only could not be continued.
        drop(file.rewind().and_then(|()| file.write_all(&[&digest(&[&fields])[..], &fields].concat())));
    }

    /// Returns the function that keeps a checkpoint up to date, if there is one.
    pub fn saver(checkpoint: Option<&Self>) -> impl Fn(AttachmentId, Progress) {
        move |id, progress| checkpoint.iter().for_each(|checkpoint| checkpoint.write(id, progress))
    }

    pub(super) fn read(&self) -> Option<Saved> {
        let mut bytes = [0; BYTES];
        let mut file = &self.file;
        file.rewind().and_then(|()| file.read_exact(&mut bytes)).ok()?;
        decode(&bytes)
    }
}

fn decode(bytes: &[u8]) -> Option<Saved> {
    let (_, fields) = bytes.split_first_chunk().filter(|(checksum, fields)| **checksum == digest(&[fields]))?;
    let (salt, fields) = fields.split_first_chunk()?;
    let (version, mut rest) = fields.split_first_chunk()?;
    let began = Millis(rest.try_get_u64().ok()?);
    let finished = Some(Millis(rest.try_get_u64().ok()?)).filter(|time| time.0 > 0);
    let chunk_bytes = rest.try_get_u32().ok()?;
    let stored = rest.try_get_u32().ok()?;
    let progress = Progress { salt: *salt, began, chunk_bytes, stored, finished };
    Some(Saved { id: AttachmentId(rest.try_into().ok()?), progress, version: *version })
}

fn may_pass(error: &Error) -> bool {
    match error {
        Error::EarlierFailed(earlier) => may_pass(earlier),
        Error::Expired => false,
        other => other.may_have_arrived(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_that_releases_have_written_is_read_unless_it_is_damaged() {
        let numbers = hex::decode(concat!("0000000000000005", "0000000000000006", "00040000", "0000000b")).unwrap();
        let fields = [&[1; 32][..], &[2; 32], &numbers, &[3; 32]].concat();
        let mut bytes = [&digest(&[&fields])[..], &fields].concat();
        assert_eq!(bytes.len(), BYTES);

        let Saved { id, progress, version } = decode(&bytes).unwrap();
        assert_eq!((progress.salt, version, id.0), ([1; 32], [2; 32], [3; 32]));
        assert_eq!((progress.began, progress.finished), (Millis(5), Some(Millis(6))));
        assert_eq!((progress.chunk_bytes, progress.stored), (256 * 1024, 11));
        bytes[100] ^= 1;
        assert!(decode(&bytes).is_none());
    }
}
