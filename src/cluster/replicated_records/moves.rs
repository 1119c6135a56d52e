//! Moves replicated records into the store of this node from the one that it had before.

use super::{PREFIX, ReplicatedRecords, TAG_PREFIX, decode};
use crate::store::{Record, StoreError};

impl ReplicatedRecords {
    /// See [`Cluster::move_in`](crate::cluster::Cluster::move_in).
    pub(in crate::cluster) async fn move_in(&self, key: &[u8], row: &Record) -> Result<bool, StoreError> {
        if let Some(record) = key.starts_with(PREFIX.as_bytes()).then(|| decode(row)).flatten() {
            return self.merge(&record).await.map(|()| true);
        }
        // A merge writes the index anew.
        Ok(key.starts_with(TAG_PREFIX.as_bytes()))
    }
}
