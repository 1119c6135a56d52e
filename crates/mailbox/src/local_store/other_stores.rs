//! Remembers the other stores of this cluster that may have blobs, including stores that have no live node right now.
//!
//! Purges and acknowledgments must be kept for such a store, and a client's backlog may be incomplete without it. Each
//! store that has been seen gets a record, which lasts until that store's blobs would have expired.
//!
//! A missing node with a store of its own is reported by the ledger of losses (`node/problems/`). A shared database is
//! not tied to any node, so missing databases are detected here instead. A database is expected until its last node
//! reports that it has been evacuated.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::LocalStore;
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

const PREFIX: &[u8] = RecordKind::SeenStore.prefix().as_bytes();

/// The values of a shared database's record, before and after its evacuation. The records of other stores have an empty
/// value.
const DATABASE: &[u8] = b"database";
const EVACUATED: &[u8] = b"evacuated";

const MAX_STORES: usize = 256;

impl LocalStore {
    /// Returns the other stores of this cluster that are live or were seen lately.
    pub async fn other_stores(&self) -> Result<BTreeSet<StoreId>, StoreError> {
        let mut stores = self.seen_stores(|value| value != EVACUATED).await?;
        stores.extend(self.context.cluster.nodes().other_stores().map(|member| member.store.clone()));
        Ok(stores)
    }

    async fn seen_stores(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<BTreeSet<StoreId>, StoreError> {
        let seen = self.records.scan(PREFIX, None, MAX_STORES, time::now()).await?;
        let wanted = seen.iter().filter(|(_, record)| is_wanted(&record.value));
        Ok(wanted.filter_map(|(key, _)| store_in(key)).filter(|store| *store != self.context.cluster.store).collect())
    }

    /// Writes the record of each other store that has a live node, unless it has one that outlasts the next sweep.
    pub async fn record_other_stores(&self) -> Result<(), StoreError> {
        let view = self.context.cluster.nodes();
        let others: Vec<_> = view.other_stores().collect();
        for node in others {
            let (key, is_database) = (key_of(&node.store), node.info.shared_store.is_some());
            let record = Record::until(if is_database { DATABASE } else { b"" }, self.record_expiry());
            let is_current = |known: Record| {
                let age = self.record_expiry().since(known.expires.unwrap_or_default());
                known.value == record.value && age < self.context.config.cleanup_interval / 2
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

    /// Imports the record about `store` from a store that is being evacuated.
    pub async fn add_other_store(&self, store: &StoreId, record: Record) -> Result<(), StoreError> {
        self.records.put(key_of(store), record, time::now()).await?;
        self.reload_databases().await
    }

    /// Deletes the record of a store that will not come back, so that nothing waits for it any longer.
    pub async fn forget_store(&self, store: &StoreId) -> Result<(), StoreError> {
        self.records.delete(key_of(store), time::now()).await?;
        self.reload_databases().await
    }

    /// Returns the key and the record that tell the other stores that this node's database has no blobs left.
    pub fn evacuated_record(&self) -> (Bytes, Record) {
        (key_of(&self.context.cluster.store), Record::until(EVACUATED, self.record_expiry()))
    }

    /// Returns the databases that may have blobs, and have no live node.
    pub fn absent_databases(&self) -> Vec<StoreId> {
        let view = self.context.cluster.nodes();
        self.databases.lock().iter().filter(|store| view.node_of(store).is_none()).cloned().collect()
    }

    /// Refreshes the in-memory set of other databases from the records.
    async fn reload_databases(&self) -> Result<(), StoreError> {
        let _reading = self.reading_databases.lock().await;
        let databases = self.seen_stores(|value| value == DATABASE).await?;
        *self.databases.lock() = databases;
        Ok(())
    }

    /// Returns the expiry for a record that is written now. The other store may accept blobs until the next sweep
    /// renews the record, so the blobs' lifetime is extended by one cleanup interval, and by a second one as a margin.
    fn record_expiry(&self) -> Millis {
        time::now().plus(self.context.config.ttl + 2 * self.context.config.cleanup_interval)
    }
}

/// Returns the store id in the key of such a record, or `None` if the key belongs to another kind of record.
pub fn store_in(key: &[u8]) -> Option<StoreId> {
    std::str::from_utf8(key.strip_prefix(PREFIX)?).ok()?.parse().ok()
}

fn key_of(store: &StoreId) -> Bytes {
    [PREFIX, store.as_str().as_bytes()].concat().into()
}
