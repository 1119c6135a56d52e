//! A cache of staged values, by key: everything that is not yet in the database, and counts for longer.
//!
//! Nearly every change reads counts that another one wrote not long before, and only this process writes them. Other
//! values are rarely read again.

use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use smallvec::SmallVec;

use super::Family;
use waystation_domain::clock::Millis;
use waystation_runtime::hash::RandomState;

/// Counts in one generation before it becomes the older one: some 6 MiB.
const GENERATION_COUNTS: usize = 32 << 10;

/// A generation of counts is rotated at this age even if it is not full. Otherwise the cache of a quiet node would keep
/// growing for days, with the counts of mailboxes that are no longer used.
const GENERATION_TIME: Duration = Duration::from_secs(120);

/// A key. Those of mailbox entries that are looked up have at most 48 bytes, and need no allocation.
type Key = SmallVec<u8, 48>;

/// A value; counts need no allocation.
pub(super) type Small = SmallVec<u8, 56>;

/// The last staged value of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Slot {
    /// The value; `None` if it was deleted.
    pub(super) value: Option<Small>,
    /// The group in which it was staged.
    pub(super) group: u64,
    /// The index of its write in that group.
    pub(super) index: usize,
}

/// Entries by family, in two generations. An entry that is not staged again while the younger generation grows is
/// dropped with the older one.
#[derive(Debug, Default)]
pub(super) struct Recent {
    families: [[Slots; 2]; Family::ALL.len()],
    /// When the younger generation of counts began, by the monotonic clock.
    counts_since: Millis,
}

type Slots = HashMap<Key, Slot, RandomState>;

impl Recent {
    /// Returns the last staged value of a key.
    pub(super) fn get(&self, family: Family, key: &[u8]) -> Option<&Slot> {
        self.families[family as usize].iter().find_map(|slots| slots.get(key))
    }

    /// Sets the staged value of a key; returns the previous one.
    pub(super) fn set(&mut self, family: Family, key: &[u8], slot: Slot) -> Option<Slot> {
        let [young, old] = &mut self.families[family as usize];
        if let Some(existing) = young.get_mut(key) {
            return Some(mem::replace(existing, slot));
        }
        young.insert(Key::from(key), slot);
        // The older generation is empty most of the time.
        if old.is_empty() { None } else { old.remove(key) }
    }

    /// Removes a key.
    pub(super) fn unset(&mut self, family: Family, key: &[u8]) {
        let [young, _] = &mut self.families[family as usize];
        young.remove(key);
    }

    /// Drops entries that were not staged recently. All groups but the last must be in the database.
    pub(super) fn age(&mut self, now: Millis) {
        let [counts, _] = &self.families[Family::Usage as usize];
        let are_counts_due = counts.len() >= GENERATION_COUNTS || now.since(self.counts_since) >= GENERATION_TIME;
        if are_counts_due {
            self.counts_since = now;
        }
        for (family, [young, old]) in Family::ALL.iter().zip(&mut self.families) {
            if *family != Family::Usage || are_counts_due {
                mem::swap(young, old);
                young.clear();
            }
        }
    }

    /// Removes everything.
    pub(super) fn clear(&mut self) {
        self.families.iter_mut().flatten().for_each(HashMap::clear);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_that_is_not_staged_again_is_dropped_after_two_generations() {
        let mut recent = Recent::default();
        recent.set(Family::Usage, b"mailbox", Slot { value: None, group: 0, index: 0 });
        let is_cached = [1, 2, 3, 4].map(|halves| {
            recent.age(Millis(0).plus(GENERATION_TIME / 2 * halves));
            recent.get(Family::Usage, b"mailbox").is_some()
        });
        assert_eq!(is_cached, [true, true, true, false]);
    }
}
