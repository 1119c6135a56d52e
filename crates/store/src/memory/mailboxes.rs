//! Mailboxes in memory: sorted maps, with the same rules as on disk. Their size is limited by the quota that each put
//! passes.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::StoreError;
use crate::backend::{Backend, Outcome, Size, SweepState, Tails};
use crate::stage::{Changes, Family, Lookup, Next, Scan, SeekingVisit, Stage};

/// Mailboxes that live as long as the process.
///
/// A blob takes about as much memory as it is charged. Tombstones and forwarding entries add to that: up to
/// [`MAX_TOMBSTONES`](crate::MAX_TOMBSTONES) of some 300 bytes each.
#[derive(Debug, Default)]
pub struct MemoryMailboxes {
    maps: Mutex<Maps>,
    sweep_state: SweepState,
    tails: Tails,
}

impl MemoryMailboxes {
    /// Empty mailboxes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[cfg(feature = "testing")]
    pub(super) fn copy(&self) -> Self {
        Self { maps: Mutex::new(self.maps.lock().clone()), ..Self::default() }
    }
}

impl Backend for MemoryMailboxes {
    async fn commit<T, F>(&self, _: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        let mut maps = self.maps.lock();
        let mut stage = Stage::new(&*maps);
        match change(&mut stage)? {
            Outcome::Commit(answer) => {
                let changes = stage.into_changes();
                maps.write(&changes);
                Ok(answer)
            }
            Outcome::Rollback(answer) => Ok(answer),
        }
    }

    async fn read<T, F>(&self, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Scan) -> Result<T, StoreError> + Send + 'static,
    {
        read(&*self.maps.lock())
    }

    fn has_room(&self, _: usize) -> bool {
        true
    }

    fn sweep_state(&self) -> &SweepState {
        &self.sweep_state
    }

    fn tails(&self) -> &Tails {
        &self.tails
    }
}

/// One sorted map for each column family.
#[derive(Debug, Clone, Default)]
struct Maps([BTreeMap<Bytes, Bytes>; Family::ALL.len()]);

impl Maps {
    fn write(&mut self, changes: &Changes) {
        for (family, key, value) in changes.iter() {
            let map = &mut self.0[family as usize];
            match value {
                Some(value) => drop(map.insert(Bytes::copy_from_slice(key), value.to_bytes())),
                None => drop(map.remove(key)),
            }
        }
    }
}

impl Lookup for Maps {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0[family as usize].get(key).cloned())
    }
}

impl Scan for Maps {
    fn scan_with_seeks(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError> {
        let entries_from = |from: &[u8]| {
            // A range must not begin after its end.
            let from = upper_bound.map_or(from, |upper_bound| from.min(upper_bound));
            let upper_bound = upper_bound.map_or(Bound::Unbounded, Bound::Excluded);
            self.0[family as usize].range::<[u8], _>((Bound::Included(from), upper_bound))
        };
        let mut entries = entries_from(from);
        while let Some((key, value)) = entries.next() {
            match visit(key, value)? {
                Next::Entry => {}
                Next::Seek(key) => entries = entries_from(&key),
                Next::End => break,
            }
        }
        Ok(())
    }
}
