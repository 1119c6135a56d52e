//! Remembers the regions to which this store has offloaded blobs, so that the node misses one that it no longer lists.
//!
//! The forwarding entries say the same, but reading them all takes too long for a start.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;

use super::LocalStore;
use crate::ClusterName;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

#[derive(Default)]
pub struct Regions {
    known: Mutex<BTreeSet<ClusterName>>,
    /// Serializes the changes, so that the record has the last.
    changing: tokio::sync::Mutex<()>,
}

impl LocalStore {
    /// The regions that may hold blobs of this store.
    pub fn regions_with_blobs(&self) -> BTreeSet<ClusterName> {
        self.regions.known.lock().clone()
    }

    /// Reads the regions that an earlier run has recorded.
    pub async fn load_regions(&self) -> Result<(), StoreError> {
        let Some(record) = self.records.get(&key(), time::now()).await? else { return Ok(()) };
        let urls = String::from_utf8_lossy(&record.value);
        *self.regions.known.lock() = urls.lines().map(|url| ClusterName(url.into())).collect();
        Ok(())
    }

    /// Changes the regions, and records them if they differ.
    pub async fn change_regions(&self, change: impl FnOnce(&mut BTreeSet<ClusterName>)) -> Result<(), StoreError> {
        let _changing = self.regions.changing.lock().await;
        let mut regions = self.regions_with_blobs();
        change(&mut regions);
        if std::mem::replace(&mut *self.regions.known.lock(), regions.clone()) == regions {
            return Ok(());
        }
        if regions.is_empty() {
            return self.records.delete(key(), time::now()).await;
        }
        let urls: Vec<_> = regions.iter().map(|region| &*region.0).collect();
        self.records.put(key(), Record::lasting(urls.join("\n")), time::now()).await
    }
}

fn key() -> Bytes {
    format!("{}regions", RecordKind::Lease.prefix()).into()
}
