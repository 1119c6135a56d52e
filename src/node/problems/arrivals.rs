//! Notes in a store when blobs have last moved to it.
//!
//! The note is a record, so a backup has the note of its time, while the [ledgers](super::ledger) have the latest.
//! After a restore, a difference between them shows that moved blobs are missing.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ledger::{Origin, Statement};
use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records};

/// The record. Its fields are those of a [`Statement`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    store: u64,
    last_arrival: u64,
    restored_arrivals: Option<u64>,
}

/// Keeps the note of one store.
pub struct Arrivals {
    records: Arc<dyn Records>,
    note: Note,
    is_saved: bool,
    /// The number of blobs that had arrived in this run when the note was last changed.
    count: u64,
}

impl Arrivals {
    /// Reads the note. One that is missing or cannot be read vouches for no blob.
    pub async fn read(records: Arc<dyn Records>, statement: Statement) -> Self {
        let record = records.get(&key(), time::now()).await.ok().flatten();
        let found: Note = record.and_then(|record| serde_json::from_slice(&record.value).ok()).unwrap_or_default();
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
            let record = Record::lasting(serde_json::to_vec(&self.note).unwrap_or_default());
            self.is_saved = self.records.put(key(), record, time::now()).await.is_ok();
        }
    }

    pub fn add_to(&self, statement: Statement) -> Statement {
        Statement { last_arrival: self.note.last_arrival, restored_arrivals: self.note.restored_arrivals, ..statement }
    }
}

fn key() -> Bytes {
    format!("{}arrivals", RecordKind::Lease.prefix()).into()
}
