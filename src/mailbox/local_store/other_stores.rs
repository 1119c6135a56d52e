//! The other stores of this cluster that may have blobs.

use std::collections::BTreeSet;

use super::LocalStore;
use crate::domain::ids::StoreId;
use crate::runtime::time;
use crate::store::{RecordKind, StoreError};

const PREFIX: &[u8] = RecordKind::SeenStore.prefix().as_bytes();

const MAX_STORES: usize = 256;

impl LocalStore {
    /// Returns the other stores of this cluster that are live or were seen lately.
    pub async fn other_stores(&self) -> Result<BTreeSet<StoreId>, StoreError> {
        let seen = self.records.scan(PREFIX, None, MAX_STORES, time::now()).await?;
        let mut stores: BTreeSet<_> = seen.iter().filter_map(|(key, _)| store_in(key)).collect();
        stores.extend(self.context.cluster.nodes().other_stores().map(|member| member.store.clone()));
        stores.remove(&self.context.cluster.store);
        Ok(stores)
    }
}

/// Returns the store that a record of a seen store is about; `None` for the key of another kind of record.
pub fn store_in(key: &[u8]) -> Option<StoreId> {
    std::str::from_utf8(key.strip_prefix(PREFIX)?).ok()?.parse().ok()
}
