//! Backups: copies the store as it is at one moment, while it is in use.

use std::path::{Path, PathBuf};

use rocksdb::checkpoint::Checkpoint;

use super::RocksStore;
use crate::StoreError;
use waystation_platform::directory::Directory;

impl RocksStore {
    /// The directory of the store.
    #[must_use]
    pub fn directory(&self) -> &Directory {
        self.engine.directory()
    }

    /// The [path](Directory::path) of that directory, which is valid while the store is open.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.directory().path()
    }

    /// Copies the whole store as it is at one moment to `target`, which must not exist, though its parent must. The
    /// copy is a complete store. On the same mount, sorted files and blob files are hard links and take no room; on
    /// another they are copied.
    ///
    /// # Errors
    /// [`StoreError::Read`]; `target` may then hold an incomplete copy.
    pub async fn checkpoint(&self, target: PathBuf) -> Result<(), StoreError> {
        self.read_blocking(move |database| {
            let failed =
                |error: rocksdb::Error| StoreError::Read { detail: database.directory.name_in(error.as_ref()) };
            Checkpoint::new(database.rocks()).map_err(failed)?.create_checkpoint(&target).map_err(failed)
        })
        .await
    }
}
