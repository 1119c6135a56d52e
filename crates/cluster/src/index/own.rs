//! The entries under which this node is listed.

use super::topic::Entry;
use waystation_runtime::hash::HashMap;

/// Number of parts. One is read at a time, so that a million entries hold up nobody for long.
pub const SHARDS: usize = 256;

/// Each entry has a value above zero: the number of its guards, or the stamp of its last insertion.
pub struct OwnEntries {
    shards: Vec<HashMap<Entry, u64>>,
    len: usize,
}

impl Default for OwnEntries {
    fn default() -> Self {
        Self { shards: vec![HashMap::default(); SHARDS], len: 0 }
    }
}

impl OwnEntries {
    /// Replaces the value of an entry; zero stands for a missing one. Returns whether the entry has come or gone.
    pub fn update(&mut self, entry: Entry, change: impl FnOnce(u64) -> u64) -> bool {
        let shard = &mut self.shards[shard_of(entry)];
        let before = shard.get(&entry).copied().unwrap_or(0);
        match change(before) {
            0 if before == 0 => return false,
            0 => {
                shard.remove(&entry);
                if shard.capacity() > 64 && shard.capacity() > 4 * shard.len() {
                    shard.shrink_to_fit();
                }
                self.len -= 1;
                return true;
            }
            value => shard.insert(entry, value),
        };
        self.len += usize::from(before == 0);
        before == 0
    }

    pub fn get(&self, entry: Entry) -> Option<u64> {
        self.shards[shard_of(entry)].get(&entry).copied()
    }

    pub fn contains(&self, entry: Entry) -> bool {
        self.get(entry).is_some()
    }

    pub fn in_shard(&self, shard: usize) -> impl ExactSizeIterator<Item = (Entry, u64)> {
        self.shards[shard].iter().map(|(entry, value)| (*entry, *value))
    }

    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.shards.iter().map(HashMap::capacity).sum()
    }

    pub fn len(&self) -> usize {
        self.len
    }
}

fn shard_of(entry: Entry) -> usize {
    usize::from(entry.0.to_be_bytes()[0])
}
