//! Remembers whether this node's store has ever caught up with its cluster.
//!
//! A store that is new, or has lost data, lacks bindings of any age. Until it has caught up, the absence of a binding in
//! it means nothing. A store that an older release has filled counts as caught up, because it is no worse off than it
//! was.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::OnceCell;

use crate::runtime::time;
use crate::store::{Record, RecordKind, Records, StoreError};

/// The values of the record.
const NEW: &[u8] = b"new";
const CAUGHT_UP: &[u8] = b"caught up";

pub struct Standing {
    records: Arc<dyn Records>,
    /// Whether the store has yet to catch up. It is read from the store at the first use.
    is_new: OnceCell<AtomicBool>,
    /// Is set once the store says that it is new.
    marked: OnceCell<()>,
}

impl Standing {
    pub fn new(records: Arc<dyn Records>) -> Self {
        Self { records, is_new: OnceCell::new(), marked: OnceCell::new() }
    }

    pub async fn is_new(&self) -> Result<bool, StoreError> {
        Ok(self.flag().await?.load(Ordering::Relaxed))
    }

    /// Must succeed before a binding is written. Otherwise a new store with its first bindings would look like one of an
    /// older release after a restart.
    pub async fn before_write(&self) -> Result<(), StoreError> {
        if self.is_new().await? {
            let mark = async || self.records.put_new(key(), Record::lasting(NEW), time::now()).await.map(drop);
            self.marked.get_or_try_init(mark).await?;
        }
        Ok(())
    }

    /// Records whether the store has yet to catch up. If the write fails, that still holds until the node restarts: the
    /// clients of a node whose disk is full must be able to empty it.
    pub async fn set_new(&self, is_new: bool) -> Result<(), StoreError> {
        self.flag().await?.store(is_new, Ordering::Relaxed);
        self.records.put(key(), Record::lasting(if is_new { NEW } else { CAUGHT_UP }), time::now()).await
    }

    /// Sets the standing before the store is read, so that tests need no seeds.
    #[cfg(test)]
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

/// The record is kept among the leases, which concern one store only, too. A kind of its own would keep an older release
/// from completing an evacuation after a rollback.
fn key() -> Bytes {
    format!("{}bindings", RecordKind::Lease.prefix()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryRecords;

    async fn bind(records: &Arc<dyn Records>) {
        records.put("bind/vname".into(), Record::lasting("binding"), time::now()).await.unwrap();
    }

    #[tokio::test]
    async fn a_store_stays_new_over_restarts_until_it_has_caught_up() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let restart = || Standing::new(records.clone());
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
        assert_eq!(Standing::new(records).is_new().await, Ok(false));
    }
}
