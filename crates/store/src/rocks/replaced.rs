//! Reads a store that a restore has replaced. It changes nothing, so the restore can still be undone.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::codec::decode_record;
use super::salvage::Salvage;
use super::{RocksOptions, open};
use crate::backend::{Backend, Outcome, Size, SweepState, Tails};
use crate::records::{Page, scan_start};
use crate::stage::{Family, Scan, Stage, prefix_end};
use crate::{Applied, Record, Records, StoreError, Write};
use waystation_domain::clock::Millis;

/// The store is read once, beside the node's own, so it gets a small cache and few of the process's open files.
const OPTIONS: RocksOptions = RocksOptions { block_cache_bytes: 8 << 20, open_files: 64, ..RocksOptions::DEFAULT };

/// A store that is open for reading only. Its [`Records`] and [`Mailboxes`](crate::Mailboxes) lack what is damaged.
pub struct ReplacedStore {
    files: Arc<Salvage>,
    has_failed: AtomicBool,
    sweep_state: SweepState,
    tails: Tails,
}

impl ReplacedStore {
    /// Opens the store in `path`, even if some of its files are damaged or missing. The call blocks.
    ///
    /// # Errors
    /// If there is no store of this format, or the list of its files is lost.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let files = match open::open_read_only(path, &OPTIONS) {
            Ok(database) => Salvage { database, damage: OnceLock::new() },
            Err(error) => Salvage { database: open::open_damaged(path, &OPTIONS)?, damage: error.into() },
        };
        Ok(Self {
            files: Arc::new(files),
            has_failed: AtomicBool::new(false),
            sweep_state: SweepState::default(),
            tails: Tails::default(),
        })
    }

    /// The number of changes that the store has had, which tells its states apart.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.files.database.rocks().latest_sequence_number()
    }

    /// The first damage that was skipped so far.
    #[must_use]
    pub fn damage(&self) -> Option<&StoreError> {
        self.files.damage.get()
    }

    /// Whether a read has failed for another reason than damage.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

fn read_only() -> StoreError {
    StoreError::Write { detail: "a replaced store is only read".to_owned() }
}

impl Backend for ReplacedStore {
    async fn commit<T, F>(&self, _: Size, _: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        Err(read_only())
    }

    async fn read<T, F>(&self, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Scan) -> Result<T, StoreError> + Send + 'static,
    {
        let files = self.files.clone();
        let read = spawn_blocking(move || read(&*files)).await.unwrap_or(Err(StoreError::Stopped));
        read.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
    }

    fn has_room(&self, _: usize) -> bool {
        false
    }

    fn sweep_state(&self) -> &SweepState {
        &self.sweep_state
    }

    fn tails(&self) -> &Tails {
        &self.tails
    }
}

#[async_trait]
impl Records for ReplacedStore {
    async fn get(&self, key: &[u8], now: Millis) -> Result<Option<Record>, StoreError> {
        let key = key.to_vec();
        let record = self.read(move |files| files.get(Family::Records, &key)?.map(decode_record).transpose()).await?;
        Ok(record.filter(|record| record.is_live(now)))
    }

    async fn apply(&self, _: Vec<Write>, _: Millis) -> Result<Applied, StoreError> {
        Err(read_only())
    }

    async fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now: Millis,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        let start = scan_start(prefix, after);
        let end = prefix_end(prefix);
        self.read(move |files| {
            let mut page = Page::new(limit);
            files.scan(Family::Records, &start, end.as_deref(), &mut |key, stored| {
                let record = decode_record(Bytes::copy_from_slice(stored))?;
                if record.is_live(now) {
                    page.push(Bytes::copy_from_slice(key), record);
                }
                Ok(!page.is_full())
            })?;
            Ok(page.into_records())
        })
        .await
    }

    async fn sweep(&self, _: Millis, _: usize) -> Result<usize, StoreError> {
        Err(read_only())
    }
}
