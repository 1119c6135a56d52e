//! What other nodes have listed at this one, and for which topics they say that they are settled.

use super::topic::{Entry, Topics};
use crate::proto::IndexUpdate;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_runtime::hash::{HashMap, HashSet};

/// Most entries of one node: 300 MB. A node with more is asked for every key that this one owns.
pub const MAX_ENTRIES: usize = 1 << 24;

/// A table for each node that has an open stream to this one.
#[derive(Default)]
pub struct Tables(HashMap<NodeRun, Table>);

struct Table {
    /// Digest of the view by which the node has chosen the entries.
    view: u64,
    /// Number of its last update.
    number: u64,
    settled: Topics,
    is_cut_short: bool,
    entries: HashSet<Entry>,
}

impl Tables {
    /// Applies an update. Returns false if an earlier one is missing: the node has to begin anew.
    pub fn apply(&mut self, from: &NodeRun, update: &IndexUpdate) -> bool {
        if update.anew && self.0.get(from).is_none_or(|table| table.number < update.number) {
            let view = update.view;
            let number = update.number - 1;
            let entries = HashSet::default();
            self.0.insert(from.clone(), Table { view, number, settled: Topics::NONE, is_cut_short: false, entries });
        }
        let Some(table) = self.0.get_mut(from).filter(|table| table.number + 1 == update.number) else { return false };
        (table.number, table.settled) = (update.number, Topics(update.settled as u16));
        for entry in &update.removed {
            table.entries.remove(&Entry(*entry));
        }
        table.is_cut_short |= table.entries.len() + update.added.len() > MAX_ENTRIES;
        if !table.is_cut_short {
            table.entries.extend(update.added.iter().copied().map(Entry));
        }
        if table.entries.capacity() > 64 && table.entries.capacity() > 4 * table.entries.len() {
            table.entries.shrink_to_fit();
        }
        true
    }

    /// Drops the table of a node. Returns the number of its last update, if it had one.
    pub fn remove(&mut self, node: &NodeRun) -> Option<u64> {
        self.0.remove(node).map(|table| table.number)
    }

    pub fn nodes(&self) -> Vec<NodeRun> {
        self.0.keys().cloned().collect()
    }

    /// Whether a node has said that the owners of this view know all that it has in these topics.
    pub fn is_settled(&self, node: &NodeRun, view: u64, topics: Topics) -> bool {
        self.settled(node, view, topics).is_some()
    }

    /// Whether a node may have something of a key that this node owns in this view.
    pub fn may_have(&self, node: &NodeRun, view: u64, topics: Topics, key: KeyHash) -> bool {
        let is_listed = |table: &Table| topics.entries(key).any(|entry| table.entries.contains(&entry));
        self.settled(node, view, topics).is_none_or(|table| table.is_cut_short || is_listed(table))
    }

    fn settled(&self, node: &NodeRun, view: u64, topics: Topics) -> Option<&Table> {
        self.0.get(node).filter(|table| table.view == view && table.settled.contains(topics))
    }

    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.0.values().map(|table| table.entries.capacity()).sum()
    }

    /// Number of entries in all tables.
    pub fn len(&self) -> usize {
        self.0.values().map(|table| table.entries.len()).sum()
    }
}
