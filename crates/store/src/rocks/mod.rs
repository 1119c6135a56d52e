//! The persistent backend: one RocksDB, with serialized changes.
//!
//! | file | holds |
//! |---|---|
//! | `options` | all RocksDB options, and the memory that they add up to |
//! | `open` | opens a directory; refuses one that is not a store, is damaged or has another format |
//! | `database` | the open RocksDB: reads, and synced writes of many changes |
//! | `engine` | the database as the committing threads use it: reopened after a failed write |
//! | `wal_list` | lists the write-ahead logs that must exist, to notice a deleted one |
//! | `sync_mark` | records how much is synced, to detect a truncated file |
//! | `commit` | group commit: collects changes, writes them with one sync, answers all callers |
//! | `reserve` | disk space that new blobs leave free |
//! | `garbage`, `blob_files` | frees the disk space of deleted blobs; chooses the files to rewrite for that |
//! | `compaction` | removes all deleted contents from the files |
//! | `records`, `codec` | implements [`Records`](super::Records); their encoding |
//! | `backup`, `verify` | copies the store at one moment; checks a copy |
//! | `replaced`, `salvage` | reads a store that a restore has replaced; skips its damaged parts |
//! | `copies` | recognises a store that was copied in part, or over another |
//!
//! **Where reads run.** A record is read on the caller's thread. Nearly all reads find their key in a memtable or the
//! block cache, or learn from a bloom filter that it does not exist, in a few microseconds, which is less than a hop to
//! another thread costs; a cache miss costs one disk read. Reads that may need many blocks, or a large blob, run on the
//! blocking pool.

mod backup;
mod blob_files;
mod codec;
mod commit;
mod compaction;
mod copies;
mod database;
mod engine;
mod garbage;
mod open;
mod options;
mod records;
mod replaced;
mod reserve;
mod salvage;
mod sync_mark;
#[cfg(test)]
mod tests;
mod verify;
mod wal_list;

use std::path::Path;
use std::sync::Arc;

use self::commit::Committer;
use self::database::Database;
use self::engine::RocksEngine;
use self::reserve::Reserve;
use super::Mailboxes;
use super::StoreError;
use super::backend::{Backend, Outcome, Size, SweepState, Tails};
use super::stage::{Scan, Stage};
use waystation_observe::metrics::StoreMetrics;
use waystation_platform::directory::Directory;

pub use options::RocksOptions;
pub use replaced::ReplacedStore;
pub use sync_mark::Opening;
pub use verify::Verification;

pub(super) use copies::{LOCK, MANIFEST, current_manifest, holds_data, signs_of_bad_copy};
pub(super) use open::CURRENT;
pub(super) use sync_mark::SYNC_MARK;
pub(super) use verify::{MAX_DAMAGE, verify};

/// A persistent store in one directory, open in one process at a time.
///
/// Dropping it waits until every change is on disk and answered, then closes the files. A scan that still runs on the
/// blocking pool keeps them open until it ends.
pub struct RocksStore {
    committer: Committer,
    engine: Arc<RocksEngine>,
    reserve: Reserve,
    sweep_state: SweepState,
    tails: Tails,
}

impl RocksStore {
    /// Opens the store in `path` with the [default](RocksOptions::DEFAULT) options: see [`RocksStore::open_with`].
    ///
    /// # Errors
    ///
    /// As [`RocksStore::open_with`].
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::open_with(path, RocksOptions::DEFAULT, StoreMetrics::default())
    }

    /// Opens the store in `path`, and creates it if the directory is missing or empty; `metrics` counts its writes.
    ///
    /// # Errors
    ///
    /// [`StoreError::Locked`], [`StoreError::Corrupt`], [`StoreError::NotAStore`], [`StoreError::WrongFormat`] or
    /// [`StoreError::Open`]. A directory with anything else in it is never taken for an empty store.
    pub fn open_with(path: &Path, options: RocksOptions, metrics: StoreMetrics) -> Result<Self, StoreError> {
        Self::open_in(&path.into(), options, metrics)
    }

    /// The same, for a directory that may lie in one that is open already.
    ///
    /// # Errors
    ///
    /// As [`RocksStore::open_with`].
    pub fn open_in(directory: &Directory, options: RocksOptions, metrics: StoreMetrics) -> Result<Self, StoreError> {
        let failed =
            |error: std::io::Error| StoreError::Open { path: directory.to_path_buf(), detail: error.to_string() };
        let directory = directory.open().map_err(failed)?;
        // RocksDB's own lock keeps other processes out. Within a process it compares paths, and each opening has its
        // own.
        if !directory.try_lock() {
            return Err(StoreError::Locked { path: directory.to_path_buf() });
        }
        let reserve = Reserve::new(directory.path(), options.reserve_bytes);
        let engine = Arc::new(RocksEngine::open(directory, options, metrics.clone())?);
        let committer = Committer::start(engine.clone(), metrics).map_err(failed)?;
        Ok(Self { committer, engine, reserve, sweep_state: SweepState::default(), tails: Tails::default() })
    }

    /// Free bytes on its disk that this process may use.
    ///
    /// # Errors
    /// The system's error.
    pub fn free_bytes(&self) -> std::io::Result<u64> {
        reserve::free_bytes(self.path())
    }

    /// Bytes on its disk that new blobs leave free.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve.bytes()
    }

    /// Why the store accepts no writes; `None` while it does.
    #[must_use]
    pub fn write_failure(&self) -> Option<String> {
        self.engine.write_failure()
    }

    /// Reopens the files after a failed write, if an attempt is due. Every write does so too; this call is for a store
    /// without writes.
    pub async fn recover(&self) {
        if self.write_failure().is_some() {
            // The error is the one that `write_failure` returns.
            drop(self.committer.commit(Size { writes: 0, bytes: 0 }, |_| Ok(Outcome::Rollback(()))).await);
        }
    }

    /// Checks whether another program has deleted write-ahead logs of the open store, and saves their changes. Every
    /// write checks this too; this call is for a store without writes.
    pub async fn check_logs(&self) {
        let engine = self.engine.clone();
        // If it panics, the next call checks again.
        drop(tokio::task::spawn_blocking(move || engine.check_logs()).await);
    }

    /// Checks that the store's name still leads to its directory. Every write checks this too. The call may block.
    ///
    /// # Errors
    /// [`StoreError::Replaced`]. The store then changes no more files.
    pub fn check_directory(&self) -> Result<(), StoreError> {
        self.engine.check_directory()
    }

    /// Returns whether the store was newly created, or last used by an earlier release.
    #[must_use]
    pub fn opening(&self) -> Opening {
        self.engine.opening
    }

    /// Describes any damage through which the store has lost changes: files that were truncated before it was opened,
    /// or corruption that a read has found. The description survives restarts until [`RocksStore::forget_damage`] is
    /// called.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        self.engine.damage()
    }

    /// Records that the damage was reported.
    pub fn forget_damage(&self) {
        self.engine.forget_damage();
    }

    /// Updates the sync mark, so that the next start can detect a truncated file. Writes update it at most ten times a
    /// second, so call this regularly to cover the last writes before the store goes idle.
    pub async fn mark_synced(&self) {
        if !self.engine.is_mark_behind() {
            return;
        }
        let engine = self.engine.clone();
        let renew = move || engine.database().iter().for_each(|database| engine.renew_mark(database));
        // If it panics, the next call tries again.
        drop(tokio::task::spawn_blocking(renew).await);
    }

    /// Frees the disk space of deleted blobs if that is worth the writes, or if there is no room for new ones. Call
    /// this every few seconds: by itself, RocksDB frees only files in which no blob is left.
    pub async fn make_room(&self) {
        let engine = self.engine.clone();
        // Fair sharing refuses heavy senders once nine tenths of the space are used, so start to free space slightly
        // before that.
        let stored = self.usage().await.map_or(0, |usage| usage.bytes);
        let is_short = self.above_reserve().is_some_and(|spare| spare < stored / 8);
        let is_refusing = self.reserve.take_refusal() || is_short;
        // If it panics, the next call tries again.
        drop(tokio::task::spawn_blocking(move || engine.make_room(stored, is_refusing)).await);
    }

    /// Rewrites the store's files, so that none still contains data that was deleted before the call.
    ///
    /// # Errors
    /// When the disk has too little room, or fails.
    pub async fn compact(&self) -> Result<(), StoreError> {
        let engine = self.engine.clone();
        tokio::task::spawn_blocking(move || engine.compact()).await.map_err(|_| StoreError::Stopped)?
    }

    /// Returns when the store was created or restored, if that can be told from its files.
    #[must_use]
    pub fn created(&self) -> Option<std::time::SystemTime> {
        self.path().join("IDENTITY").metadata().and_then(|file| file.modified()).ok()
    }

    /// Returns the database, for one read.
    async fn database(&self) -> Result<Arc<Database>, StoreError> {
        if let Some(database) = self.engine.database() {
            return Ok(database);
        }
        // The committing thread is reopening the database; an empty change waits for it, or makes it try now.
        self.committer.commit(Size { writes: 0, bytes: 0 }, |_| Ok(Outcome::Rollback(()))).await?;
        self.engine.database().ok_or_else(|| self.engine.failing())
    }

    /// Runs a read that may need many blocks on the blocking pool.
    async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Database) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let database = self.database().await?;
        tokio::task::spawn_blocking(move || read(&database)).await.map_err(|_| StoreError::Stopped)?
    }
}

/// The backend of the mailboxes.
impl Backend for RocksStore {
    async fn commit<T, F>(&self, size: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        self.committer.commit(size, change).await
    }

    async fn commit_soon<T, F>(&self, size: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        self.committer.commit_soon(size, change).await
    }

    async fn read<T, F>(&self, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Scan) -> Result<T, StoreError> + Send + 'static,
    {
        self.read_blocking(move |database| read(database)).await
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.reserve.has_room(bytes)
    }

    fn above_reserve(&self) -> Option<u64> {
        Some(self.free_bytes().ok()?.saturating_sub(self.reserve_bytes()))
    }

    fn sweep_state(&self) -> &SweepState {
        &self.sweep_state
    }

    fn tails(&self) -> &Tails {
        &self.tails
    }
}
