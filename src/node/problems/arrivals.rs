//! Notes in a store when blobs have last moved to it.
//!
//! The note is a record, so a backup has the note of its time, while the [ledgers](super::ledger) have the latest.
//! After a restore, a difference between them shows that moved blobs are missing.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ledger::{Origin, Statement};
use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records, StoreError};

/// The record. Its fields are those of a [`Statement`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    store: u64,
    last_arrival: u64,
    restored_arrivals: Option<u64>,
}

impl Note {
    async fn read(records: &dyn Records) -> Result<Option<Self>, StoreError> {
        Ok(records.get(&key(), time::now()).await?.and_then(|record| serde_json::from_slice(&record.value).ok()))
    }

    async fn save(self, records: &dyn Records) -> Result<(), StoreError> {
        records.put(key(), Record::lasting(serde_json::to_vec(&self).unwrap_or_default()), time::now()).await
    }
}

/// Notes that a restored store has got all blobs of the one that it has replaced. That vouches for the later arrivals
/// only if the backup is of that very store. Otherwise, some may have been lost with a store between the two.
pub async fn merge(restored: &dyn Records, replaced: &dyn Records) -> Result<(), StoreError> {
    match Note::read(restored).await?.zip(Note::read(replaced).await?) {
        Some((backup, later)) if later.store == backup.store && later.last_arrival > backup.last_arrival => {
            later.save(restored).await
        }
        _ => Ok(()),
    }
}

/// Keeps the note of one store.
pub(super) struct Arrivals {
    records: Arc<dyn Records>,
    note: Note,
    is_saved: bool,
    /// The number of blobs that had arrived in this run when the note was last changed.
    count: u64,
}

impl Arrivals {
    /// Reads the note. One that is missing or cannot be read vouches for no blob.
    pub async fn read(records: Arc<dyn Records>, statement: Statement) -> Self {
        let found = Note::read(&*records).await.ok().flatten().unwrap_or_default();
        let is_newly_restored = statement.origin == Origin::Restored && found.store != statement.store;
        let restored_arrivals = match statement.origin {
            // What an earlier restore has lost was reported then. The id of a store is the time of its first run.
            Origin::Restored if is_newly_restored => Some(found.last_arrival.max(found.store)),
            Origin::Restored => found.restored_arrivals,
            Origin::Created | Origin::Found => None,
        };
        let note = Note { store: statement.store, restored_arrivals, ..found };
        Self { records, note, is_saved: !is_newly_restored, count: 0 }
    }

    /// Brings the note up to date with the number of blobs that have arrived in this run. If it cannot be saved, the
    /// next call tries again.
    pub async fn update(&mut self, count: u64) {
        if std::mem::replace(&mut self.count, count) != count {
            self.note.last_arrival = time::now().0.max(self.note.last_arrival.max(self.note.store) + 1);
            self.is_saved = false;
        }
        if !self.is_saved {
            self.is_saved = self.note.save(&*self.records).await.is_ok();
        }
    }

    /// Has the next update save the note even if no blob has arrived, so that a backup tells which store it is of.
    pub fn prepare_backup(&mut self) {
        self.is_saved = false;
    }

    pub fn add_to(&self, statement: Statement) -> Statement {
        Statement { last_arrival: self.note.last_arrival, restored_arrivals: self.note.restored_arrivals, ..statement }
    }
}

fn key() -> Bytes {
    format!("{}arrivals", RecordKind::Lease.prefix()).into()
}
