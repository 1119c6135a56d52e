//! The records of one vault, by the ids of their requests. Several agents may have chosen the same id.

use hashbrown::HashTable;

use crate::record::Record;
use waystation_domain::ids::RequestId;
use waystation_wire::dcp::envelope::RecordId;

/// The table holds only pointers, so that much of it stays in the processor's cache although answers are kept.
#[derive(Debug, Default)]
pub struct Records(HashTable<Box<Record>>);

impl Records {
    /// The records of all requests with this id, in no particular order.
    pub fn named(&self, request: &RequestId) -> impl Iterator<Item = &Record> {
        self.0.iter_hash(request.keyed_hash()).map(Box::as_ref).filter(|record| record.request == *request)
    }

    pub fn get(&self, request: &RequestId, id: RecordId) -> Option<&Record> {
        self.0.find(request.keyed_hash(), |record| record.is(request, id)).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, request: &RequestId, id: RecordId) -> Option<&mut Record> {
        self.0.find_mut(request.keyed_hash(), |record| record.is(request, id)).map(Box::as_mut)
    }

    /// Adds a record that is not here yet.
    pub fn insert(&mut self, record: Box<Record>) {
        self.0.insert_unique(record.request.keyed_hash(), record, |record| record.request.keyed_hash());
    }

    pub fn remove(&mut self, request: &RequestId, id: RecordId) -> Option<Box<Record>> {
        Some(self.0.find_entry(request.keyed_hash(), |record| record.is(request, id)).ok()?.remove().0)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.0.iter().map(Box::as_ref)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        self.0.iter_mut().map(Box::as_mut)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
