//! Remembers how far the upload of an attachment has come, so that the same command continues it after a kill.
//!
//! A checkpoint holds no secret, because the attachment's keys follow from its salt and the sender's key. It is never
//! synced: one that is old or damaged only makes the next run upload more.

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Buf;

use super::partial::{is_older, lock, remove};
use crate::Environment;
use waystation_client::AttachmentId;
use waystation_client::advanced::{Millis, Progress};
use waystation_domain::digest;
use waystation_platform::file;

/// The relay finishes no upload that began longer ago.
pub(super) const MAX_AGE: Duration = Duration::from_secs(20 * 3600);

/// The value of [`Progress::stored`] once all pointers are stored too, so that the file may have been fetched.
pub(super) const ANNOUNCED: u32 = u32::MAX;

/// More than a checkpoint has.
const MAX_BYTES: u64 = 1024;

/// Returns the folders that may hold checkpoints, best first. A service without a home has them beside its key.
pub(super) fn folders(environment: &Environment, key: &Path) -> Vec<PathBuf> {
    let below = |name, rest| Some(Path::new(environment.variables.get(name)?).join(rest)).filter(|it| it.is_absolute());
    let state = below("XDG_STATE_HOME", "waystation/uploads").or(below("HOME", ".local/state/waystation/uploads"));
    state.into_iter().chain([key.with_file_name(".waystation-uploads")]).collect()
}

/// Deletes the checkpoint of a withdrawn attachment, so that no later run points anybody to it.
pub(super) fn forget(folders: &[PathBuf], id: AttachmentId) -> io::Result<()> {
    let paths = folders.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let is_its = |path: &PathBuf| file::read_up_to(path, MAX_BYTES).is_ok_and(|bytes| bytes.ends_with(&id.0));
    paths.filter(is_its).try_for_each(|path| remove(&path))
}

/// The locked file with the progress of one upload.
pub(super) struct Checkpoint {
    file: File,
    /// A hash that changes with the uploaded file.
    version: [u8; 32],
    pub(super) path: PathBuf,
}

impl Checkpoint {
    /// Opens or creates a checkpoint, and deletes those that are too old. Returns `None` if another command has it.
    pub(super) fn open(folder: &Path, name: [u8; 32], of: &Metadata) -> io::Result<Option<Self>> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        for old in fs::read_dir(folder)?.flatten().map(|entry| entry.path()).filter(|path| is_older(path, MAX_AGE)) {
            // Another command may have been faster.
            drop(fs::remove_file(old));
        }
        let path = folder.join(hex::encode(name));
        let facts = Some((of.ino(), of.len(), of.modified().ok(), of.ctime(), of.ctime_nsec()));
        let version = digest(&[format!("{facts:?}").as_bytes()]);
        Ok(lock(&path, false)?.map(|file| Self { file, version, path }))
    }

    /// Returns the saved progress, and whether the uploaded file is still the same.
    pub(super) fn read(&self) -> Option<(Progress, bool)> {
        let mut bytes = Vec::new();
        (&self.file).take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
        let (_, fields) = bytes.split_first_chunk().filter(|(checksum, fields)| **checksum == digest(&[fields]))?;
        let (salt, fields) = fields.split_first_chunk()?;
        let (version, mut numbers) = fields.split_first_chunk()?;
        let (began, finished) = (Millis(numbers.try_get_u64().ok()?), Millis(numbers.try_get_u64().ok()?));
        let (chunk_bytes, stored) = (numbers.try_get_u32().ok()?, numbers.try_get_u32().ok()?);
        let finished = (finished.0 > 0).then_some(finished);
        Some((Progress { salt: *salt, began, chunk_bytes, stored, finished }, *version == self.version))
    }

    pub(super) fn write(&self, id: AttachmentId, progress: Progress) {
        let (Progress { salt, began, chunk_bytes, stored, finished }, version) = (progress, self.version);
        let times = [began.0, finished.map_or(0, |time| time.0)].map(u64::to_be_bytes).concat();
        let fields = [&salt[..], &version, &times, &chunk_bytes.to_be_bytes(), &stored.to_be_bytes(), &id.0].concat();
        // A full disk must not stop the upload, which only could not be continued.
        drop(self.file.write_all_at(&[&digest(&[&fields])[..], &fields].concat(), 0));
    }
}
