//! The other stores of this cluster that may have blobs.
//!
//! The ledger of losses follows the nodes with a store of their own. A database is not tied to any node, so the other
//! stores remember it here, until its last node says that it is empty.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::LocalStore;
use crate::domain::clock::Millis;
use crate::domain::ids::StoreId;
use crate::runtime::time;
use crate::store::{Record, RecordKind, StoreError};

const PREFIX: &[u8] = RecordKind::SeenStore.prefix().as_bytes();

/// The values of the record of a database. That of any other store is empty, and older releases read none.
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

    /// Records which other stores are in the cluster now, for as long as blobs live that they may have.
    pub async fn record_other_stores(&self) -> Result<(), StoreError> {
        let view = self.context.cluster.nodes();
        let others: Vec<_> = view.other_stores().collect();
        for node in others {
            let is_database = node.info.shared_store.is_some();
            let record = Record::until(if is_database { DATABASE } else { b"" }, self.end_of_blobs());
            if is_database && node.info.draining {
                // Its evacuation may have ended.
                self.records.put_new(key_of(&node.store), record, time::now()).await?;
            } else {
                self.records.put(key_of(&node.store), record, time::now()).await?;
            }
        }
        self.read_databases().await
    }

    /// Takes over the record of a store from another one.
    pub async fn add_other_store(&self, store: &StoreId, record: Record) -> Result<(), StoreError> {
        self.records.put(key_of(store), record, time::now()).await?;
        self.read_databases().await
    }

    /// Records that a store will not come back, so that it is no longer missed.
    pub async fn forget_store(&self, store: &StoreId) -> Result<(), StoreError> {
        self.records.delete(key_of(store), time::now()).await?;
        self.read_databases().await
    }

    /// Returns the record which tells the other stores that this database has no blobs left.
    pub fn evacuated_record(&self) -> (Bytes, Record) {
        (key_of(&self.context.cluster.store), Record::until(EVACUATED, self.end_of_blobs()))
    }

    /// Returns the databases that may have blobs, and have no live node.
    pub fn absent_databases(&self) -> Vec<StoreId> {
        let view = self.context.cluster.nodes();
        self.databases.lock().iter().filter(|store| view.node_of(store).is_none()).cloned().collect()
    }

    async fn read_databases(&self) -> Result<(), StoreError> {
        let _reading = self.reading_databases.lock().await;
        let databases = self.seen_stores(|value| value == DATABASE).await?;
        *self.databases.lock() = databases;
        Ok(())
    }

    /// The two intervals bridge the time until the next sweep renews a record, with a margin.
    fn end_of_blobs(&self) -> Millis {
        time::now().plus(self.context.config.ttl + 2 * self.context.config.cleanup_interval)
    }
}

/// Returns the store that a record of a seen store is about; `None` for the key of another kind of record.
pub fn store_in(key: &[u8]) -> Option<StoreId> {
    std::str::from_utf8(key.strip_prefix(PREFIX)?).ok()?.parse().ok()
}

fn key_of(store: &StoreId) -> Bytes {
    [PREFIX, store.as_str().as_bytes()].concat().into()
}
