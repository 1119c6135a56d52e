//! Where `send` keeps the checkpoints of its uploads, so that the same command continues them after a kill.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::Environment;
use waystation_client::AttachmentId;
use waystation_client::advanced::{Checkpoint, Source};
use waystation_platform::file::{is_older, remove};

/// Returns the folders that may hold checkpoints, best first. A service without a home has them beside its key.
pub(super) fn folders(environment: &Environment, key: &Path) -> Vec<PathBuf> {
    let below = |name, rest| Some(Path::new(environment.variables.get(name)?).join(rest)).filter(|it| it.is_absolute());
    let state = below("XDG_STATE_HOME", "waystation/uploads").or(below("HOME", ".local/state/waystation/uploads"));
    state.into_iter().chain([key.with_file_name(".waystation-uploads")]).collect()
}

/// Opens or creates a checkpoint, and deletes those that are too old. Returns `None` if another command has it.
pub(super) fn open(folder: &Path, name: [u8; 32], of: &dyn Source) -> io::Result<Option<Checkpoint>> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let paths = fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    for old in paths.filter(|path| is_older(path, Checkpoint::MAX_AGE)) {
        // Another command may have been faster.
        drop(fs::remove_file(old));
    }
    Checkpoint::open(folder.join(hex::encode(name)), of.version()?)
}

/// Deletes the checkpoint of a withdrawn attachment, so that no later run points anybody to it.
pub(super) fn forget(folders: &[PathBuf], id: AttachmentId) -> io::Result<()> {
    let paths = folders.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| Checkpoint::attachment_at(path) == Some(id)).try_for_each(|path| remove(&path))
}
