//! A store in memory that behaves like one on a disk, for the simulation: it outlives its node, can be copied, and
//! takes time.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::backend::{Backend, Outcome, Size, SweepState, Tails};
use crate::stage::{Scan, Stage};
use crate::{Applied, MemoryMailboxes, MemoryRecords, Record, Records, StoreError, Write};
use waystation_domain::clock::Millis;

/// What a disk holds. Calls to these fields take no time.
#[derive(Debug)]
pub struct Volume {
    /// The blobs.
    pub mailboxes: MemoryMailboxes,
    /// The records.
    pub records: MemoryRecords,
}

impl Default for Volume {
    fn default() -> Self {
        Self { mailboxes: MemoryMailboxes::new(), records: MemoryRecords::new(usize::MAX / 2) }
    }
}

impl Volume {
    /// Returns what a backup or the next start would find: the data, without what is kept only in memory.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self { mailboxes: self.mailboxes.copy(), records: self.records.copy() }
    }
}

/// Whether a call reads or changes the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It reads.
    Read,
    /// It changes the store, and waits for a sync.
    Write,
}

/// A volume whose calls take as long as a function says. As on disk, changes take effect in the order of their calls,
/// even if their callers stop waiting, and a crash loses those that have not ended.
pub struct MountedVolume<D> {
    volume: Arc<Volume>,
    delay: D,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl<D: Fn(Access) -> BoxFuture<'static, ()>> MountedVolume<D> {
    /// Gives each call of `volume` the delay that `delay` returns when the call begins.
    pub fn new(volume: Arc<Volume>, delay: D) -> Self {
        Self { volume, delay, turn: Arc::default() }
    }

    async fn change<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (turn, synced) = (self.turn.clone(), (self.delay)(Access::Write));
        let changing = tokio::spawn(async move {
            let _turn = turn.lock().await;
            synced.await;
            change.await
        });
        changing.await.map_err(|_| StoreError::Stopped)?
    }

    /// A read sees the store as it was at its start, so its result may be out of date when it returns.
    async fn look<T>(&self, read: impl Future<Output = T>) -> T {
        let found = read.await;
        (self.delay)(Access::Read).await;
        found
    }
}

impl<D: Fn(Access) -> BoxFuture<'static, ()> + Send + Sync> Backend for MountedVolume<D> {
    async fn commit<T, F>(&self, size: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        let volume = self.volume.clone();
        self.change(async move { volume.mailboxes.commit(size, change).await }).await
    }

    async fn read<T, F>(&self, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Scan) -> Result<T, StoreError> + Send + 'static,
    {
        self.look(self.volume.mailboxes.read(read)).await
    }

    fn has_room(&self, _: usize) -> bool {
        true
    }

    fn sweep_state(&self) -> &SweepState {
        self.volume.mailboxes.sweep_state()
    }

    fn tails(&self) -> &Tails {
        self.volume.mailboxes.tails()
    }
}

#[async_trait]
impl<D: Fn(Access) -> BoxFuture<'static, ()> + Send + Sync> Records for MountedVolume<D> {
    async fn get(&self, key: &[u8], now: Millis) -> Result<Option<Record>, StoreError> {
        self.look(self.volume.records.get(key, now)).await
    }

    async fn apply(&self, writes: Vec<Write>, now: Millis) -> Result<Applied, StoreError> {
        let volume = self.volume.clone();
        self.change(async move { volume.records.apply(writes, now).await }).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now: Millis,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        self.look(self.volume.records.scan(prefix, after, limit, now)).await
    }

    async fn sweep(&self, now: Millis, limit: usize) -> Result<usize, StoreError> {
        let volume = self.volume.clone();
        self.change(async move { volume.records.sweep(now, limit).await }).await
    }
}
