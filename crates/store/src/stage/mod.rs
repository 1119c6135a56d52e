//! Key-value changes on their way to a backend. A change reads the database as if everything staged before it were
//! written already.

mod changes;
mod recent;
#[cfg(test)]
mod tests;

use std::ops::Deref;

use bytes::Bytes;

use self::recent::{Recent, Slot, Small};
use super::StoreError;
use waystation_platform::time;

pub(super) use self::changes::{Changes, Value};

/// A key space. In RocksDB: a column family, with its own sorted files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    /// Records by key.
    Records,
    /// The keys of records that expire, in order of expiry.
    RecordsByExpiry,
    /// Blobs, by mailbox and position.
    Blobs,
    /// The entry of each message (live, tombstone or forwarding entry), by mailbox and message.
    Messages,
    /// The positions of all blobs, sorted by age.
    BlobsByAge,
    /// The keys of tombstones and forwarding entries, sorted by expiry.
    TombstonesByExpiry,
    /// Blobs and bytes: in the whole store, for each mailbox, and for each sender in it.
    Usage,
    /// Blobs that expire earlier than their age implies, sorted by expiry.
    BlobsByExpiry,
    /// The keys of forwarding entries, by mailbox.
    ForwardingByMailbox,
}

impl Family {
    /// All families, each at the index of its discriminant.
    pub(super) const ALL: &[Self] = &[
        Self::Records,
        Self::RecordsByExpiry,
        Self::Blobs,
        Self::Messages,
        Self::BlobsByAge,
        Self::TombstonesByExpiry,
        Self::Usage,
        Self::BlobsByExpiry,
        Self::ForwardingByMailbox,
    ];

    /// Its name on disk.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::RecordsByExpiry => "records_expiry",
            Self::Blobs => "blobs",
            Self::Messages => "messages",
            Self::BlobsByAge => "ages",
            Self::TombstonesByExpiry => "done",
            Self::Usage => "usage",
            Self::BlobsByExpiry => "ends",
            Self::ForwardingByMailbox => "moved",
        }
    }

    /// Whether a change may read the family, with what others staged before it. The other families are only written.
    pub(super) fn is_looked_up(self) -> bool {
        matches!(self, Self::Records | Self::Messages | Self::Usage)
    }
}

/// Looks up keys.
pub(super) trait Lookup {
    /// Returns the value of a key.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
}

/// The callback of [`Scan::scan`]: gets a key and its value, and returns whether to go on.
pub(super) type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, StoreError> + 'a;

/// How a scan goes on after an entry.
#[derive(Debug)]
pub(super) enum Next {
    /// With the entry after it.
    Entry,
    /// With the first entry from this key on.
    Seek(Vec<u8>),
    /// Not at all.
    End,
}

/// The callback of [`Scan::scan_with_seeks`]: gets a key and its value, and returns how to go on.
pub(super) type SeekingVisit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<Next, StoreError> + 'a;

/// Also scans ranges of keys.
pub(super) trait Scan: Lookup {
    /// Passes the entries from the key `from` up to but not including `upper_bound` (`None`: to the end) to `visit`, in
    /// key order, until it ends the scan. All of them are as they were when the scan began.
    fn scan_with_seeks(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError>;

    /// Like [`Scan::scan_with_seeks`], without seeks: until `visit` returns false.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.scan_with_seeks(family, from, upper_bound, &mut |key, value| {
            Ok(if visit(key, value)? { Next::Entry } else { Next::End })
        })
    }
}

/// Also writes.
pub(super) trait Engine: Lookup + Send + Sync {
    /// Whether a write may succeed. It may reopen the database, so values read before may be out of date after it.
    fn ready(&self) -> Result<(), StoreError>;

    /// Writes all changes or none. They are durable when it returns `Ok`, if the engine is persistent.
    fn write(&self, changes: &Changes) -> Result<(), StoreError>;

    /// Called after the last write. Reads may go on.
    fn end_writes(&self) {}
}

/// The least key that is greater than this one.
pub(super) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The least key that is greater than all keys with this prefix; `None` if there is none.
pub(super) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// The value of a key.
#[derive(Debug)]
pub(super) enum Found<'a> {
    /// It is staged, or was staged recently.
    Staged(&'a [u8]),
    /// It comes from the database.
    Stored(Bytes),
}

impl Found<'_> {
    /// Its bytes, owned.
    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Staged(value) => Bytes::copy_from_slice(value),
            Self::Stored(value) => value,
        }
    }
}

impl Deref for Found<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Staged(value) => value,
            Self::Stored(value) => value,
        }
    }
}

/// The group of changes that is being staged. The current change can be rolled back until it is committed as a whole.
///
/// While a group is being written, the next one is staged on top of it, so staged values are remembered until they are
/// in the database, and for a while longer.
pub(super) struct Stage<'a> {
    database: &'a (dyn Lookup + Sync),
    /// The group that is being staged, and its number.
    changes: Changes,
    group: u64,
    recent: Recent,
    /// How many writes of the group were committed.
    committed: usize,
    /// The values that the current change replaced, in order, to roll it back: the index of the write, and the previous
    /// value.
    replaced: Vec<(usize, Option<Slot>)>,
}

impl<'a> Stage<'a> {
    /// An empty group on a database.
    pub(super) fn new(database: &'a (dyn Lookup + Sync)) -> Self {
        let changes = Changes::default();
        let recent = Recent::default();
        Self { database, changes, group: 0, recent, committed: 0, replaced: Vec::new() }
    }

    /// Returns the value of a key with everything staged so far, in a family that [is looked up](Family::is_looked_up).
    pub(super) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Found<'_>>, StoreError> {
        debug_assert!(family.is_looked_up(), "{family:?}");
        match self.recent.get(family, key) {
            Some(slot) => Ok(slot.value.as_ref().map(|value| Found::Staged(value))),
            None => Ok(self.database.get(family, key)?.map(Found::Stored)),
        }
    }

    /// Returns the value of a key in the database, without anything staged since.
    pub(super) fn get_written(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.database.get(family, key)
    }

    /// Stages a value.
    pub(super) fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.set(family, key, Some(Value::Small(value)));
    }

    /// Stages a value without copying it.
    pub(super) fn put_shared(&mut self, family: Family, key: &[u8], value: &Bytes) {
        self.set(family, key, Some(Value::Shared(value)));
    }

    /// Stages a deletion.
    pub(super) fn delete(&mut self, family: Family, key: &[u8]) {
        self.set(family, key, None);
    }

    fn set(&mut self, family: Family, key: &[u8], value: Option<Value<'_>>) {
        if !family.is_looked_up() {
            self.changes.push(family, key, value);
            return;
        }
        let staged = self.recent.get(family, key).filter(|slot| slot.group == self.group).map(|slot| slot.index);
        let index = match staged {
            Some(index) => {
                self.changes.replace(index, value);
                index
            }
            None => self.changes.push(family, key, value),
        };
        let slot = Slot { value: value.map(|value| Small::from(value.as_slice())), group: self.group, index };
        let before = self.recent.set(family, key, slot);
        self.replaced.push((index, before));
    }

    /// Makes the current change part of the group.
    pub(super) fn commit(&mut self) {
        self.replaced.clear();
        self.committed = self.changes.len();
    }

    /// Rolls the current change back.
    pub(super) fn rollback(&mut self) {
        while let Some((index, before)) = self.replaced.pop() {
            if let Some(before) = before.as_ref().filter(|before| before.group == self.group) {
                self.changes.replace(index, before.value.as_deref().map(Value::Small));
            }
            let (family, key) = self.changes.key(index);
            match before {
                Some(before) => drop(self.recent.set(family, key, before)),
                None => self.recent.unset(family, key),
            }
        }
        self.changes.truncate(self.committed);
    }

    /// Whether nothing is staged.
    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The group including the current change, for a backend that writes it at once.
    pub(super) fn into_changes(self) -> Changes {
        self.changes
    }

    /// Returns the group, to be written, and begins the next one on top of it. All groups before it must be in the
    /// database. The memory of `written_group` is used again.
    pub(super) fn take_group(&mut self, mut written_group: Changes) -> Changes {
        written_group.clear();
        self.committed = 0;
        self.group += 1;
        self.recent.age(time::monotonic());
        std::mem::replace(&mut self.changes, written_group)
    }

    /// Starts over after a failed write: the last group may or may not be in the database, and everything staged on top
    /// of it is void.
    pub(super) fn reset(&mut self) {
        self.changes.clear();
        self.committed = 0;
        self.recent.clear();
    }
}
