//! Remembers the other stores of this cluster that may have blobs, including stores that have no live node right now.
//!
//! Each store that has been seen gets a record, which lasts until that store's blobs would have expired.
//!
//! A missing node with a store of its own is reported by the ledger of losses (`node/problems/`). A shared database is
//! not tied to any node, so missing databases are detected here instead. A database is expected until its last node
//! reports that it has been evacuated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::context::Context;
use crate::view::View;
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_observe::log_limiter;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records, StoreError};

const PREFIX: &[u8] = RecordKind::SeenStore.prefix().as_bytes();

/// The values of a shared database's record, before and after its evacuation. The records of other stores have an empty
/// value.
const DATABASE: &[u8] = b"database";
const EVACUATED: &[u8] = b"evacuated";

const MAX_STORES: usize = 256;

/// Delay before the records are written again after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The records of the stores that this one has seen.
pub struct SeenStores {
    context: Arc<Context>,
    own: StoreId,
    records: Arc<dyn Records>,
    /// How long blobs live, and the interval at which the records are renewed.
    times: Mutex<(Duration, Duration)>,
    /// The other shared databases that may have blobs.
    databases: Mutex<BTreeSet<StoreId>>,
    /// Serializes reloads of `databases`, so that an older result cannot overwrite a newer one.
    reloading: tokio::sync::Mutex<()>,
}

impl SeenStores {
    pub(super) fn new(context: Arc<Context>, own: StoreId, records: Arc<dyn Records>) -> Self {
        let (times, databases, reloading) = Default::default();
        Self { context, own, records, times, databases, reloading }
    }

    pub(super) fn set_lifetime(&self, blob_lifetime: Duration, interval: Duration) {
        *self.times.lock() = (blob_lifetime, interval);
    }

    /// Returns the other stores that are live or were seen lately, except for databases that have been evacuated.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn stores(&self) -> Result<BTreeSet<StoreId>, StoreError> {
        let mut stores = self.read(|value| value != EVACUATED).await?;
        stores.extend(self.context.view().other_stores().map(|member| member.store.clone()));
        Ok(stores)
    }

    /// Returns the databases that may have blobs, and have no live node.
    #[must_use]
    pub fn absent_databases(&self) -> Vec<StoreId> {
        self.absent_databases_in(&self.context.view())
    }

    pub(super) fn absent_databases_in(&self, view: &View) -> Vec<StoreId> {
        self.databases.lock().iter().filter(|store| view.node_of(store).is_none()).cloned().collect()
    }

    /// Records the live stores after each change of the view, and at each interval. It never returns.
    pub(super) async fn keep_recorded(&self) {
        let mut views = self.context.view.clone();
        loop {
            let view = views.borrow_and_update().clone();
            let mut pause = self.times.lock().1;
            if let Err(error) = self.record(&view).await {
                pause = pause.min(RETRY_DELAY);
                if let Some(left_out) = log_limiter::once_a_minute("seen stores") {
                    tracing::error!(%error, left_out, "cannot record which other stores the cluster has");
                }
            }
            tokio::select! {
                Ok(()) = views.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Writes the record of each other store in the view, unless it has one that outlasts the next interval.
    async fn record(&self, view: &View) -> Result<(), StoreError> {
        let (others, (_, interval)) = (Vec::from_iter(view.other_stores()), *self.times.lock());
        for node in others {
            let (key, is_database) = (key_of(&node.store), node.info.shared_store.is_some());
            let record = Record::until(if is_database { DATABASE } else { b"" }, self.expiry());
            let is_current = |known: Record| {
                known.value == record.value && self.expiry().since(known.expires.unwrap_or_default()) < interval / 2
            };
            if is_database && node.info.draining {
                // Do not overwrite an existing record, which may already say that the database is evacuated.
                self.records.put_new(key, record, time::now()).await?;
            } else if !self.records.get(&key, time::now()).await?.is_some_and(is_current) {
                self.records.put(key, record, time::now()).await?;
            }
        }
        self.reload_databases().await
    }

    /// Imports a record from a store that is evacuated, or that this node had before. Returns false, and does nothing,
    /// if the record is of another kind.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn move_in(&self, key: &[u8], record: &Record) -> Result<bool, StoreError> {
        let Some(store) = store_in(key) else { return Ok(false) };
        // A node that has moved into a database no longer has a store with its id.
        if self.context.view().members.get(store.as_str()).is_none_or(|node| node.store == store) {
            self.records.put(key_of(&store), record.clone(), time::now()).await?;
            self.reload_databases().await?;
        }
        Ok(true)
    }

    /// Deletes the record of a store that will not come back, so that nothing is kept for it any longer.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn forget(&self, store: &StoreId) -> Result<(), StoreError> {
        self.records.delete(key_of(store), time::now()).await?;
        self.reload_databases().await
    }

    /// Returns the key and the record that tell the other stores that this node's database has no blobs left.
    #[must_use]
    pub fn evacuated_record(&self) -> (Bytes, Record) {
        (key_of(&self.own), Record::until(EVACUATED, self.expiry()))
    }

    async fn read(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<BTreeSet<StoreId>, StoreError> {
        let seen = self.records.scan(PREFIX, None, MAX_STORES, time::now()).await?;
        let wanted = seen.iter().filter(|(_, record)| is_wanted(&record.value));
        Ok(wanted.filter_map(|(key, _)| store_in(key)).filter(|store| *store != self.own).collect())
    }

    async fn reload_databases(&self) -> Result<(), StoreError> {
        let _reloading = self.reloading.lock().await;
        let databases = self.read(|value| value == DATABASE).await?;
        *self.databases.lock() = databases;
        Ok(())
    }

    /// Returns the expiry for a record that is written now. The other store may accept blobs until the record is
    /// renewed, so the blobs' lifetime is extended by one interval, and by a second one as a margin.
    fn expiry(&self) -> Millis {
        let (blob_lifetime, interval) = *self.times.lock();
        time::now().plus(blob_lifetime + 2 * interval)
    }
}

fn store_in(key: &[u8]) -> Option<StoreId> {
    std::str::from_utf8(key.strip_prefix(PREFIX)?).ok()?.parse().ok()
}

fn key_of(store: &StoreId) -> Bytes {
    [PREFIX, store.as_str().as_bytes()].concat().into()
}
