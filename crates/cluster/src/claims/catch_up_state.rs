//! Remembers whether this node's store has ever caught up with its cluster.
//!
//! A store that is empty or has lost data is called *new*. It may lack bindings of any age, so until it has caught up,
//! a missing binding does not prove that a name is free. The state is kept in a record, so that it survives restarts. A
//! store that has bindings but no such record was filled by an older release. It counts as caught up, because it is no
//! less complete than it was under that release.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::OnceCell;

use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records, StoreError};

/// The two values that the record can have.
const NEW: &[u8] = b"new";
const CAUGHT_UP: &[u8] = b"caught up";

/// Whether the store has caught up, cached in memory and saved in the store itself.
pub struct CatchUpState {
    records: Arc<dyn Records>,
    /// Whether the store has yet to catch up. It is read from the store at the first use.
    is_new: OnceCell<AtomicBool>,
    /// Is set once [`CatchUpState::before_write`] has made sure that the record exists.
    marked: OnceCell<()>,
}

impl CatchUpState {
    pub fn new(records: Arc<dyn Records>) -> Self {
        Self { records, is_new: OnceCell::new(), marked: OnceCell::new() }
    }

    pub async fn is_new(&self) -> Result<bool, StoreError> {
        Ok(self.flag().await?.load(Ordering::Relaxed))
    }

    /// Saves the fact that the store is new, if it is. This must succeed before a binding is written. Otherwise, after
    /// a restart, a new store with its first bindings would be mistaken for the store of an older release.
    pub async fn before_write(&self) -> Result<(), StoreError> {
        if self.is_new().await? {
            let mark = async || self.records.put_new(key(), Record::lasting(NEW), time::now()).await.map(drop);
            self.marked.get_or_try_init(mark).await?;
        }
        Ok(())
    }

    /// Records whether the store has yet to catch up. If the write fails, the value still applies until the node
    /// restarts, because the clients of a node with a full disk must be able to connect and free space.
    pub async fn set_new(&self, is_new: bool) -> Result<(), StoreError> {
        self.flag().await?.store(is_new, Ordering::Relaxed);
        self.records.put(key(), Record::lasting(if is_new { NEW } else { CAUGHT_UP }), time::now()).await
    }

    /// Whether another node has recorded in a shared store that the store has caught up.
    pub async fn is_recorded_as_caught_up(&self) -> Result<bool, StoreError> {
        Ok(self.records.get(&key(), time::now()).await?.is_some_and(|record| record.value == CAUGHT_UP))
    }

    /// Marks the store as caught up without reading it, so that tests need no seeds.
    #[cfg(any(test, feature = "testing"))]
    pub fn assume_caught_up(&self) {
        drop(self.is_new.set(AtomicBool::new(false)));
    }

    async fn flag(&self) -> Result<&AtomicBool, StoreError> {
        let read = async || {
            let is_new = match self.records.get(&key(), time::now()).await? {
                Some(record) => record.value != CAUGHT_UP,
                None => {
                    self.records.scan(RecordKind::Binding.prefix().as_bytes(), None, 1, time::now()).await?.is_empty()
                }
            };
            Ok(AtomicBool::new(is_new))
        };
        self.is_new.get_or_try_init(read).await
    }
}

/// The record's key. It uses the prefix of leases, which also concern only one store.
fn key() -> Bytes {
    format!("{}bindings", RecordKind::Lease.prefix()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_store::MemoryRecords;

    async fn bind(records: &Arc<dyn Records>) {
        records.put("bind/vname".into(), Record::lasting("binding"), time::now()).await.unwrap();
    }

    #[tokio::test]
    async fn a_store_stays_new_over_restarts_until_it_has_caught_up() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let restart = || CatchUpState::new(records.clone());
        restart().before_write().await.unwrap();
        bind(&records).await;
        assert_eq!(restart().is_new().await, Ok(true));
        restart().set_new(false).await.unwrap();
        assert_eq!(restart().is_new().await, Ok(false));
    }

    #[tokio::test]
    async fn a_store_with_bindings_of_an_older_release_is_not_new() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        bind(&records).await;
        assert_eq!(CatchUpState::new(records).is_new().await, Ok(false));
    }
}
