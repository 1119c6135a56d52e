//! The interface between the rules of the mailboxes and a storage backend: serialized changes, and reads.

use super::StoreError;
use super::stage::{Scan, Stage};

pub(super) use super::mailboxes::Tails;
pub(super) use super::sweep_cursor::{ExpiryCursor, SweepHold, SweepState};

/// The size of a change.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    /// How many writes it has.
    pub(super) writes: usize,
    /// The bytes of their keys and values.
    pub(super) bytes: usize,
}

/// Whether a change is committed or rolled back, with its result.
pub(super) enum Outcome<T> {
    /// Commit everything that the change staged.
    Commit(T),
    /// Roll the change back.
    Rollback(T),
}

/// A key-value store whose changes are serialized.
pub(super) trait Backend: Send + Sync {
    /// Applies a change, and returns its result once it is durable (if the backend is).
    fn commit<T, F>(&self, size: Size, change: F) -> impl Future<Output = Result<T, StoreError>> + Send
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static;

    /// Like [`Backend::commit`], for a change that is not urgent. On a busy store, it may wait a few milliseconds to
    /// share a disk sync with the next urgent change.
    fn commit_soon<T, F>(&self, size: Size, change: F) -> impl Future<Output = Result<T, StoreError>> + Send
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        self.commit(size, change)
    }

    /// Reads committed data. The closure runs on a thread on which a read of many blocks may block.
    fn read<T, F>(&self, read: F) -> impl Future<Output = Result<T, StoreError>> + Send
    where
        T: Send + 'static,
        F: FnOnce(&dyn Scan) -> Result<T, StoreError> + Send + 'static;

    /// Whether the disk has room for this many bytes above its reserve.
    fn has_room(&self, bytes: usize) -> bool;

    /// The free bytes above the reserve, if there is a disk.
    fn above_reserve(&self) -> Option<u64> {
        None
    }

    /// The progress of sweeps.
    fn sweep_state(&self) -> &SweepState;

    /// Returns the cache of the newest stamp in each recently written mailbox.
    fn tails(&self) -> &Tails;
}
