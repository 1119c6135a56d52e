//! The ledger, by which a cluster detects lost data. It records which runs of which nodes may have left data behind,
//! and whether that data has come back.
//!
//! Each live node gossips a *statement*: which store it has, and which run had that store before. If the statement does
//! not continue an earlier run of the node, that run's data is lost.
//!
//! Every node keeps a ledger on disk, and gossips its entries about runs that have ended. The state of an entry only
//! advances, so ledgers can be merged in any order, and a node that was down learns of an evacuation or a dismissal
//! from any other node. The statement of a live run overrides the entries that other nodes have about that run.
//!
//! This module has the rules, and does no I/O. `text` has the format for gossip and for the disk.

#[cfg(test)]
mod tests;
mod text;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use waystation_admin::DismissError;
use waystation_cluster::membership::{AbsentRun, DEAD_MEMORY};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeId;

/// The most entries in a ledger. Entries that report no problem are dropped first, beginning with the oldest.
const MAX_ENTRIES: usize = 1024;

/// How long a starting node expects the others to tell it about its last run. They may know nothing themselves.
const NEWS_TIMEOUT: Duration = Duration::from_secs(30);

/// The store id of a run that kept its data in memory, or made no statement.
const UNKNOWN_STORE: u64 = 0;

/// How a store came to its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// The node started with an empty store.
    Created,
    /// The store existed already, from an earlier release or under another node id.
    Found,
    /// The store was restored from a backup.
    Restored,
}

/// A live run's description of its store on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// Identifies the store by the generation of the first run that had it.
    pub store: u64,
    pub origin: Origin,
    /// The generation of the run that had the store before this one; zero if there was none.
    pub previous_run: u64,
    /// Whether the node has been evacuated, so that other stores have all its data.
    pub is_evacuated: bool,
    /// When blobs have last moved to the store; zero if none have.
    #[serde(default)]
    pub last_arrival: u64,
    /// For a restored store: the time up to which its backup has all blobs that had moved to the node.
    #[serde(default)]
    pub restored_arrivals: Option<u64>,
}

impl Statement {
    /// The statement of a node that keeps nothing on disk.
    pub const IN_MEMORY: Self = Self::new(UNKNOWN_STORE, Origin::Found, 0);

    pub const fn new(store: u64, origin: Origin, previous_run: u64) -> Self {
        Self { store, origin, previous_run, is_evacuated: false, last_arrival: 0, restored_arrivals: None }
    }
}

/// The statement of a live run, if it has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreReport {
    /// The statement has not arrived yet.
    NotYet,
    Stated(Statement),
}

/// The live run of a node.
#[derive(Debug, Clone, Copy)]
pub struct LiveRun {
    /// The generation of the run.
    pub run: u64,
    /// Whether the node's blobs are in a database, so that its data directory may be thrown away.
    pub shares_store: bool,
    pub report: StoreReport,
}

/// The live run of each node in the view.
pub type Live = BTreeMap<NodeId, LiveRun>;

/// The subject of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A run with a store of its own.
    Run,
    /// Damaged files that a node has found.
    Damage,
    /// Blobs that had moved to a node after the backup from which it was restored.
    Moves,
}

/// Identifies an entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub node: NodeId,
    pub topic: Topic,
    /// The generation of the run, the time at which the damage was found, or the id of the restored store.
    pub at: u64,
}

/// The fate of a run's data. When two ledgers are merged, the state that comes later in this list wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// The run is live, or nobody has seen how it ended.
    Open,
    /// The run has died, and had no blobs according to its last report.
    Died,
    /// The run has ended while it held blobs.
    HeldBlobs,
    /// The node is back without the data of this run, or has found damage.
    Loss,
    /// The run has left nothing behind.
    Empty,
    /// The run's data is back, was restored, or is in a database.
    Resolved,
    /// An operator has given up the run's data.
    Dismissed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    store: u64,
    state: State,
    /// When the entry got its state; zero while the run is live.
    since: Millis,
    /// See [`Statement::last_arrival`].
    last_arrival: u64,
    /// Whether the run has ended with a drain.
    has_drained: bool,
}

impl Entry {
    fn new(state: State, since: Millis) -> Self {
        Self { store: UNKNOWN_STORE, state, since, last_arrival: 0, has_drained: false }
    }

    /// Moves to `state` if that is a later one, and notes the time if the entry has none yet.
    fn advance(&mut self, state: State, since: Millis) {
        if state > self.state || (state == self.state && self.since == Millis(0)) {
            (self.state, self.since) = (state, since);
        }
    }

    /// Whether the run may have left data behind, and no later run has shown yet whether that data survived.
    fn is_pending(&self) -> bool {
        self.state < State::Loss
    }
}

/// One node's copy of the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ledger {
    /// How long blobs are kept. After that time, a lost node no longer holds anything of value.
    blob_lifetime: Duration,
    entries: BTreeMap<Key, Entry>,
}

impl Ledger {
    pub fn new(blob_lifetime: Duration) -> Self {
        Self { blob_lifetime: blob_lifetime.max(DEAD_MEMORY), entries: BTreeMap::new() }
    }

    /// Updates the entries from gossip about the live runs and the absent ones.
    pub fn observe(&mut self, live: &Live, absent: &[AbsentRun], now: Millis) {
        for AbsentRun { run, has_left, has_drained, has_blobs } in absent {
            let key = Key { node: run.node.clone(), topic: Topic::Run, at: run.generation.0 };
            let state = match (has_blobs, has_left) {
                (true, _) => State::HeldBlobs,
                (false, true) => State::Empty,
                (false, false) => State::Died,
            };
            // Gossip remembers a run for an hour, even after a later run has continued it. The entry that was dropped
            // then must not come back.
            if self.entries.contains_key(&key) || !live.contains_key(&run.node) {
                self.merge(key, Entry { has_drained: *has_drained, ..Entry::new(state, now) });
            }
        }
        for (node, run) in live {
            let StoreReport::Stated(Statement { store, is_evacuated, last_arrival, .. }) = run.report else { continue };
            if !run.shares_store {
                let key = Key { node: node.clone(), topic: Topic::Run, at: run.run };
                let state = if is_evacuated { State::Empty } else { State::Open };
                let last_arrival = self.entries.get(&key).map_or(0, |entry| entry.last_arrival).max(last_arrival);
                self.entries.insert(key, Entry { store, state, since: Millis(0), last_arrival, has_drained: false });
            }
        }
    }

    /// Compares earlier runs with the live ones to find losses, and drops the entries that are no longer needed. Merge
    /// the gossip of all other nodes first, because they may know that a run was evacuated.
    pub fn judge(&mut self, live: &Live, now: Millis) {
        self.drop_continued(live);
        self.find_lost_arrivals(live, now);
        self.entries.retain(|key, entry| {
            if is_live(key, live) {
                return true;
            }
            entry.advance(entry.state, now);
            match live.get(&key.node).map_or(Some(entry.state), |successor| verdict(key, entry, successor)) {
                Some(state) => entry.advance(state, now),
                None => return false,
            }
            !has_expired(entry, self.blob_lifetime, now)
        });
        if self.entries.len() > MAX_ENTRIES {
            let kept = self.by_importance().into_iter().take(MAX_ENTRIES);
            self.entries = kept.map(|(key, entry)| (key.clone(), *entry)).collect();
        }
    }

    /// Records a loss for each restored node to which blobs had moved after its backup. They may be older than all
    /// backups, so the operator would not expect them to be gone.
    fn find_lost_arrivals(&mut self, live: &Live, now: Millis) {
        for (node, run) in live {
            let StoreReport::Stated(Statement { store, restored_arrivals: Some(restored), .. }) = run.report else {
                continue;
            };
            let mut earlier = self.entries.iter().filter(|(key, _)| key.node == *node && key.at < store);
            if earlier.any(|(_, entry)| entry.last_arrival > restored) {
                self.merge(Key { node: node.clone(), topic: Topic::Moves, at: store }, Entry::new(State::Loss, now));
            }
        }
    }

    /// Drops each run whose store was taken over by a later run that has ended too. Any loss was detected while the
    /// later run was live.
    fn drop_continued(&mut self, live: &Live) {
        let ended = self.entries.iter().filter(|(key, _)| key.topic == Topic::Run && !is_live(key, live));
        let mut last_runs = BTreeMap::new();
        for (key, entry) in ended {
            last_runs.insert((key.node.clone(), entry.store), key.at);
            last_runs.insert((key.node.clone(), UNKNOWN_STORE), key.at);
        }
        self.entries.retain(|key, entry| {
            let is_continued = last_runs.get(&(key.node.clone(), entry.store)).is_some_and(|last| *last > key.at);
            !(is_continued && (entry.is_pending() || entry.state == State::Empty) && !is_live(key, live))
        });
    }

    /// Records that this node has moved blobs to a run, at a time on that run's clock. The run says so itself a moment
    /// later, unless its disk dies first.
    pub fn add_arrival(&mut self, node: NodeId, run: u64, at: Millis) {
        if let Some(entry) = self.entries.get_mut(&Key { node, topic: Topic::Run, at: run }) {
            entry.last_arrival = entry.last_arrival.max(at.0);
        }
    }

    /// Records that a node has found damaged files.
    pub fn add_damage(&mut self, node: NodeId, now: Millis) {
        let entry = Entry::new(State::Loss, now);
        self.merge(Key { node, topic: Topic::Damage, at: now.0 }, entry);
    }

    /// Sets how old the oldest blobs may be. After a jump of the clock, they seem older than the relay keeps any.
    pub fn set_blob_lifetime(&mut self, lifetime: Duration) {
        self.blob_lifetime = lifetime.max(DEAD_MEMORY);
    }

    /// Records that the store of this run is now used under another node id.
    pub fn add_renamed(&mut self, node: NodeId, run: u64, now: Millis) {
        let entry = Entry::new(State::Resolved, now);
        self.merge(Key { node, topic: Topic::Run, at: run }, entry);
    }

    /// Records a database that has no running node as if it were a lost node, so that its dismissal reaches all stores.
    pub fn add_database(&mut self, store: NodeId, now: Millis) {
        let entry = Entry::new(State::HeldBlobs, now);
        self.merge(Key { node: store, topic: Topic::Run, at: now.0 }, entry);
    }

    /// Forgets the runs whose fate is undecided. Call this if the ledger may have missed evacuations since it was
    /// saved.
    pub fn forget_pending(&mut self) {
        self.entries.retain(|_, entry| !entry.is_pending());
    }

    /// Gives up all data of an absent node, or the losses of a live one.
    pub fn dismiss(&mut self, node: &NodeId, live: &Live, now: Millis) -> Result<(), DismissError> {
        let is_live = live.contains_key(node);
        let of_node = self.entries.iter_mut().filter(|(key, _)| key.node == *node);
        let mut outcome = Err(if is_live { DismissError::Live } else { DismissError::Unknown });
        for (_, entry) in of_node.filter(|(_, entry)| !is_live || entry.state == State::Loss) {
            entry.advance(State::Dismissed, now);
            outcome = Ok(());
        }
        outcome
    }

    /// The absent nodes that count as lost, and whether each may have held blobs.
    pub fn lost_nodes(&self, live: &Live, now: Millis) -> BTreeMap<NodeId, bool> {
        let mut lost = BTreeMap::new();
        for (key, entry) in self.entries.iter().filter(|(key, _)| !live.contains_key(&key.node)) {
            let has_blobs = entry.state != State::Died;
            let lifetime = if has_blobs { self.blob_lifetime } else { DEAD_MEMORY };
            // An entry from the file has no time if its run was live then, until this node has joined its cluster.
            if entry.is_pending() && (entry.since == Millis(0) || now.since(entry.since) < lifetime) {
                *lost.entry(key.node.clone()).or_default() |= has_blobs;
            }
        }
        lost
    }

    /// The nodes on whose disks blobs may be: the live ones that are not evacuated, and the lost ones.
    pub fn nodes_with_data(&self, live: &Live, now: Millis) -> BTreeSet<NodeId> {
        let serving = self.entries.iter().filter(|(key, entry)| entry.is_pending() && live.contains_key(&key.node));
        serving.map(|(key, _)| key.node.clone()).chain(self.lost_nodes(live, now).into_keys()).collect()
    }

    /// The nodes with a loss that no operator has dismissed, and those that have come back and are not yet known to
    /// have brought their data.
    pub fn nodes_in_doubt(&self, live: &Live) -> BTreeSet<NodeId> {
        let ended = self.entries.iter().filter(|(key, entry)| !is_live(key, live) && entry.state <= State::Loss);
        let in_doubt = ended.filter(|(key, entry)| match live.get(&key.node) {
            Some(successor) => verdict(key, entry, successor).is_some_and(|state| state <= State::Loss),
            None => entry.state == State::Loss,
        });
        in_doubt.map(|(key, _)| key.node.clone()).collect()
    }

    /// Whether a node has just started, and one of its `runs` that gossip remembers has had another store. It learns
    /// only from the ledgers of the others what has become of that run's data.
    pub fn awaits_own_past(&self, node: &NodeId, runs: &[u64], live: &Live, now: Millis) -> bool {
        let Some(LiveRun { run, report: StoreReport::Stated(statement), .. }) = live.get(node) else { return false };
        let has_entry = |at| self.entries.contains_key(&Key { node: node.clone(), topic: Topic::Run, at });
        let last = runs.iter().copied().filter(|at| (statement.previous_run + 1..*run).contains(at)).max();
        statement.store != UNKNOWN_STORE
            && now.since(Millis(*run)) < NEWS_TIMEOUT
            && last.is_some_and(|at| !has_entry(at))
    }

    /// Whether a node has begun its live run within the last hour, after a run with another store.
    pub fn has_returned(&self, node: &NodeId, live: &Live, now: Millis) -> bool {
        let Some(LiveRun { run, report: StoreReport::Stated(statement), .. }) = live.get(node) else { return false };
        let is_between = |key: &Key| key.topic == Topic::Run && statement.previous_run < key.at && key.at < *run;
        (statement.previous_run > 0 || statement.origin == Origin::Restored)
            && now.since(Millis(*run)) < DEAD_MEMORY
            && self.entries.keys().any(|key| key.node == *node && is_between(key))
    }

    /// The losses that no operator has dismissed, by topic and node, each with the time at which it was last found.
    pub fn losses(&self) -> BTreeMap<(Topic, NodeId), Millis> {
        let mut losses = BTreeMap::new();
        for (key, entry) in self.entries.iter().filter(|(_, entry)| entry.state == State::Loss) {
            let since = losses.entry((key.topic, key.node.clone())).or_insert(entry.since);
            *since = entry.since.max(*since);
        }
        losses
    }

    /// The absent nodes whose last run is dismissed.
    pub fn dismissed_nodes(&self, live: &Live) -> BTreeSet<NodeId> {
        self.absent_nodes(live, |last_run| last_run.state == State::Dismissed)
    }

    /// The absent nodes whose last run has ended with a drain.
    pub fn drained_nodes(&self, live: &Live) -> BTreeSet<NodeId> {
        self.absent_nodes(live, |last_run| last_run.has_drained)
    }

    /// The absent nodes whose last run `is_wanted`.
    fn absent_nodes(&self, live: &Live, is_wanted: fn(&Entry) -> bool) -> BTreeSet<NodeId> {
        let runs = self.entries.iter().filter(|(key, _)| key.topic == Topic::Run && !live.contains_key(&key.node));
        let last_runs: BTreeMap<_, _> = runs.map(|(key, entry)| (&key.node, entry)).collect();
        last_runs.into_iter().filter(|(_, entry)| is_wanted(entry)).map(|(node, _)| node.clone()).collect()
    }

    fn merge(&mut self, key: Key, other: Entry) {
        let entry = self.entries.entry(key).or_insert(other);
        entry.store = entry.store.max(other.store);
        entry.last_arrival = entry.last_arrival.max(other.last_arrival);
        entry.has_drained |= other.has_drained;
        entry.advance(other.state, other.since);
    }

    /// All entries, beginning with those that report a problem. Within both groups, the newest entry comes first.
    fn by_importance(&self) -> Vec<(&Key, &Entry)> {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by_key(|(_, entry)| (entry.state > State::Loss, Reverse(entry.since)));
        entries
    }
}

fn is_live(key: &Key, live: &Live) -> bool {
    key.topic == Topic::Run && live.get(&key.node).is_some_and(|live| live.run == key.at)
}

/// A loss never expires. Any other entry is kept until the blobs have expired and gossip has forgotten the run, because
/// gossip would otherwise bring the entry back.
fn has_expired(entry: &Entry, blob_lifetime: Duration, now: Millis) -> bool {
    entry.state != State::Loss && now.since(entry.since) >= blob_lifetime.saturating_add(DEAD_MEMORY)
}

/// Returns the new state of an entry, given the live run of its node; `None` if the live run continues the store, so
/// that its own entry replaces this one.
fn verdict(key: &Key, entry: &Entry, successor: &LiveRun) -> Option<State> {
    let statement = match successor.report {
        StoreReport::Stated(statement) => statement,
        StoreReport::NotYet => return Some(entry.state),
    };
    if statement.origin == Origin::Restored && key.at < statement.store {
        return Some(State::Resolved);
    }
    let is_continued = match entry.store {
        UNKNOWN_STORE => statement.origin != Origin::Created || statement.store <= key.at,
        store => statement.store == store && statement.previous_run >= key.at,
    };
    match entry.state {
        // A store that continued from an older copy also has later runs, so only a direct successor of the lost run
        // resolves the loss.
        State::Loss if key.topic == Topic::Run && statement.previous_run == key.at => Some(State::Resolved),
        State::Loss | State::Resolved | State::Dismissed => Some(entry.state),
        _ if !is_continued => Some(State::Loss),
        // A run with a database has no entry of its own, so this entry stays to inform the nodes that are down.
        _ if successor.shares_store => Some(State::Resolved),
        _ => None,
    }
}
