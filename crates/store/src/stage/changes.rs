//! A group of writes in the order in which they were staged. Keys and small values are in one buffer, which the next
//! group uses again, so staging allocates nothing.

use std::ops::Range;

use bytes::Bytes;

use super::Family;

/// The new value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    /// A value that is copied.
    Small(&'a [u8]),
    /// A value whose memory is shared.
    Shared(&'a Bytes),
}

impl<'a> Value<'a> {
    /// Its bytes.
    pub(crate) fn as_slice(self) -> &'a [u8] {
        match self {
            Self::Small(value) => value,
            Self::Shared(value) => value,
        }
    }

    /// Its bytes, owned.
    pub(crate) fn to_bytes(self) -> Bytes {
        match self {
            Self::Small(value) => Bytes::copy_from_slice(value),
            Self::Shared(value) => value.clone(),
        }
    }
}

/// New values by family and key. If a key is in it more than once, the last value counts.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    entries: Vec<Entry>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Entry {
    family: Family,
    key: Range<usize>,
    value: StoredValue,
}

#[derive(Debug)]
enum StoredValue {
    Deleted,
    Copied(Range<usize>),
    Shared(Bytes),
}

impl Changes {
    /// Whether there are no writes.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// About how many bytes the writes take in a batch.
    pub(crate) fn batch_bytes(&self) -> usize {
        let shared = |entry: &Entry| if let StoredValue::Shared(value) = &entry.value { value.len() } else { 0 };
        self.buffer.len() + self.entries.iter().map(|entry| ENTRY_BYTES + shared(entry)).sum::<usize>()
    }

    /// All writes, in order: family, key and value; `None` deletes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Family, &[u8], Option<Value<'_>>)> {
        self.entries.iter().map(|entry| {
            let value = match &entry.value {
                StoredValue::Deleted => None,
                StoredValue::Copied(range) => Some(Value::Small(&self.buffer[range.clone()])),
                StoredValue::Shared(value) => Some(Value::Shared(value)),
            };
            (entry.family, &self.buffer[entry.key.clone()], value)
        })
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The key of the write at this index.
    pub(super) fn key(&self, index: usize) -> (Family, &[u8]) {
        let entry = &self.entries[index];
        (entry.family, &self.buffer[entry.key.clone()])
    }

    /// Adds a write; returns its index.
    pub(crate) fn push(&mut self, family: Family, key: &[u8], value: Option<Value<'_>>) -> usize {
        let key = self.copy(key);
        let value = self.store(value);
        self.entries.push(Entry { family, key, value });
        self.entries.len() - 1
    }

    /// Replaces the value of the write at this index.
    pub(super) fn replace(&mut self, index: usize, value: Option<Value<'_>>) {
        match (&self.entries[index].value, value) {
            // Counts are replaced often, and their length stays the same.
            (StoredValue::Copied(range), Some(Value::Small(value))) if range.len() == value.len() => {
                self.buffer[range.clone()].copy_from_slice(value);
            }
            (_, value) => self.entries[index].value = self.store(value),
        }
    }

    /// Removes all writes from this index on.
    pub(super) fn truncate(&mut self, len: usize) {
        self.entries.truncate(len);
    }

    /// Removes all writes.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.buffer.clear();
    }

    fn store(&mut self, value: Option<Value<'_>>) -> StoredValue {
        match value {
            None => StoredValue::Deleted,
            Some(Value::Small(value)) => StoredValue::Copied(self.copy(value)),
            Some(Value::Shared(value)) => StoredValue::Shared(value.clone()),
        }
    }

    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(bytes);
        start..self.buffer.len()
    }
}

/// Most bytes that RocksDB adds to a key and a value in a batch: a tag, a family and two lengths.
const ENTRY_BYTES: usize = 12;
