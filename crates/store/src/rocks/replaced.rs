//! Reads the records of a store that a restore has replaced. It changes nothing, so the restore can still be undone.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::database::Database;
use super::{RocksOptions, open, records};
use crate::{Record, StoreError};
use waystation_platform::time;

/// The block cache can be small, because the records are read in order.
const CACHE_BYTES: usize = 4 << 20;

/// A store that is open for reading only.
pub struct ReplacedStore(Arc<Database>);

impl ReplacedStore {
    /// Opens the store in `path`, even if it lacks a write-ahead log: its other changes are still worth reading.
    ///
    /// # Errors
    /// If there is no store of this format, or its files are too damaged.
    pub async fn open(path: PathBuf) -> Result<Self, StoreError> {
        let open = move || {
            let options = RocksOptions { block_cache_bytes: CACHE_BYTES, ..RocksOptions::DEFAULT };
            let database = open::open_any_format_read_only(&path, &options)?;
            open::has_format_marker(&path, &database).map(|_| Self(Arc::new(database)))
        };
        spawn_blocking(open).await.map_err(|_| StoreError::Stopped)?
    }

    /// Like [`Records::scan`](crate::Records::scan).
    ///
    /// # Errors
    /// If a file is damaged.
    pub async fn scan(
        &self,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        let database = self.0.clone();
        let scan = move || records::scan(&database, &prefix, after.as_deref(), limit, time::now());
        spawn_blocking(scan).await.map_err(|_| StoreError::Stopped)?
    }
}
