//! The entries of one replicated table, in memory.
//!
//! Of two entries under one key, the one with the larger stamp wins. So nodes that have received the same entries
//! agree, in whichever order they received them. When a peer removes its entry, a tombstone replaces it until the entry
//! would have expired. If an entry expires before an older one that it has replaced would have, a tombstone replaces it
//! until then, because a node that was away may still have the older one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use libp2p::PeerId;

use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::key_counts::KeyCounts;

use super::account::Account;

/// Entries from one address may take an eighth of the table's memory.
const ADDRESS_SHARE: usize = 8;

/// An entry of a replicated table: what a peer publishes about itself.
pub trait Entry: Send + Sync + 'static {
    /// The table has one entry per key.
    type Key: Clone + Eq + Hash + Send + Sync + 'static;

    /// Its key.
    fn key(&self) -> Self::Key;

    /// The peer that published it.
    fn peer(&self) -> PeerId;

    /// Orders all entries. Of two entries under one key, the larger stamp wins.
    fn stamp(&self) -> Epoch;

    /// When it expires.
    fn expires(&self) -> Millis;

    /// The client address to which its memory is charged, if any.
    fn account(&self) -> Option<Account>;

    /// The memory that it is charged, in bytes.
    fn charge(&self) -> usize;

    /// Whether it stands for an entry that its peer has removed.
    fn is_tombstone(&self) -> bool;

    /// A tombstone with the same key and stamp.
    fn to_tombstone(&self, expires: Millis) -> Self;
}

/// An index that finds entries otherwise than by key. The table passes it each entry that it adds or removes.
pub trait Index<E>: Default + Send + 'static {
    /// Lets the entry share data with others in the index.
    fn intern(&self, entry: E) -> E {
        entry
    }

    /// Adds an entry.
    fn insert(&mut self, position: Position, entry: &Arc<E>);

    /// Removes an entry.
    fn remove(&mut self, position: Position, entry: &E);
}

/// Position of an entry in the table: its stamp, then its order of arrival.
pub type Position = (Epoch, u64);

/// Entries by position.
pub type Entries<E> = BTreeMap<Position, Arc<E>>;

/// All entries of one kind.
pub struct Table<E: Entry, I> {
    /// Finds entries otherwise than by key.
    pub index: I,
    entries: Entries<E>,
    /// The position of the entry under each key, and the latest expiry of that entry and all that it has replaced.
    positions: HashMap<E::Key, (Position, Millis)>,
    by_expiry: BTreeSet<(Millis, Position)>,
    by_peer: HashMap<PeerId, Usage>,
    bytes_by_account: KeyCounts<Account>,
    bytes: usize,
    arrivals: u64,
}

/// The number of one peer's entries.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// Number of entries, tombstones included.
    pub entries: usize,
    /// Number of those that are no tombstones.
    pub live: usize,
}

impl<E: Entry, I: Index<E>> Default for Table<E, I> {
    fn default() -> Self {
        Self {
            index: I::default(),
            entries: Entries::new(),
            positions: HashMap::new(),
            by_expiry: BTreeSet::new(),
            by_peer: HashMap::new(),
            bytes_by_account: KeyCounts::default(),
            bytes: 0,
            arrivals: 0,
        }
    }
}

impl<E: Entry, I: Index<E>> Table<E, I> {
    /// Checks the memory limits for a new entry: `max_bytes` for the whole table, and an eighth of that for each
    /// address. Returns the account to charge.
    ///
    /// An entry that takes no more memory than the one it replaces is always accepted. If the share of its address is
    /// full, it stays on the account of the entry that it replaces.
    ///
    /// # Errors
    /// `full` or `address_full`, for the limit that is reached.
    pub fn check_memory<R>(&self, entry: &E, max_bytes: usize, full: R, address_full: R) -> Result<Option<Account>, R> {
        let charge = entry.charge();
        let replaced = self.get(&entry.key());
        let more = charge.saturating_sub(replaced.map_or(0, |replaced| replaced.charge()));
        let account = match entry.account() {
            Some(account) if !self.fits_share(account, charge, replaced, max_bytes / ADDRESS_SHARE) => match replaced {
                Some(replaced) if more == 0 => replaced.account(),
                _ => return Err(address_full),
            },
            account => account,
        };
        if more > 0 && self.bytes + more > max_bytes { Err(full) } else { Ok(account) }
    }

    /// Whether `charge` bytes fit into the share of `account`. The replaced entry may be on another account, or on
    /// none.
    fn fits_share(&self, account: Account, charge: usize, replaced: Option<&Arc<E>>, share: usize) -> bool {
        let own = replaced.filter(|replaced| replaced.account() == Some(account));
        let own = own.map_or(0, |replaced| replaced.charge());
        let others = self.bytes_by_account.get(&account).saturating_sub(own);
        charge <= own || others + charge <= share
    }

    /// Adds an entry. Returns false if the table has the same or a newer one under its key.
    pub fn insert(&mut self, entry: E) -> bool {
        let entry = self.index.intern(entry);
        let key = entry.key();
        let mut last_expiry = entry.expires();
        if let Some((position, expiry)) = self.positions.get(&key).copied() {
            if position.0 >= entry.stamp() {
                return false;
            }
            last_expiry = last_expiry.max(expiry);
            self.remove(position);
        }
        self.arrivals += 1;
        let position = (entry.stamp(), self.arrivals);
        let charge = entry.charge();
        self.bytes += charge;
        let usage = self.by_peer.entry(entry.peer()).or_default();
        usage.entries += 1;
        usage.live += usize::from(!entry.is_tombstone());
        if let Some(account) = entry.account() {
            self.bytes_by_account.add(account, charge);
        }
        self.by_expiry.insert((entry.expires(), position));
        self.positions.insert(key, (position, last_expiry));
        let entry = Arc::new(entry);
        self.index.insert(position, &entry);
        self.entries.insert(position, entry);
        true
    }

    /// The entry under this key.
    #[must_use]
    pub fn get(&self, key: &E::Key) -> Option<&Arc<E>> {
        self.at(&self.positions.get(key)?.0)
    }

    /// The entry at this position.
    #[must_use]
    pub fn at(&self, position: &Position) -> Option<&Arc<E>> {
        self.entries.get(position)
    }

    /// The number of this peer's entries.
    #[must_use]
    pub fn usage(&self, peer: &PeerId) -> Usage {
        self.by_peer.get(peer).copied().unwrap_or_default()
    }

    /// Removes entries that have expired by `now`, at most `max` of them. Returns the keys of those that tombstones
    /// have replaced.
    pub fn expire(&mut self, now: Millis, max: usize) -> Vec<E::Key> {
        let mut replaced = Vec::new();
        for _ in 0..max {
            let Some((_, position)) = self.by_expiry.first().copied().filter(|(expires, _)| *expires <= now) else {
                break;
            };
            let tombstone = self.at(&position).and_then(|entry| {
                let (_, last_expiry) = self.positions.get(&entry.key())?;
                (*last_expiry > now).then(|| entry.to_tombstone(*last_expiry))
            });
            self.remove(position);
            if let Some(tombstone) = tombstone {
                replaced.push(tombstone.key());
                self.insert(tombstone);
            }
        }
        replaced
    }

    /// Number of entries, tombstones included, and the memory that they are charged.
    #[must_use]
    pub fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }

    /// The largest stamp in the table, of those up to `max`.
    #[must_use]
    pub fn newest(&self, max: Epoch) -> Epoch {
        self.entries.range(..=(max, u64::MAX)).next_back().map_or(Epoch::default(), |((stamp, _), _)| *stamp)
    }

    /// Removes the entry under `key` if its stamp is larger than `max`.
    pub fn remove_beyond(&mut self, key: &E::Key, max: Epoch) {
        if let Some((position, _)) = self.positions.get(key).copied().filter(|((stamp, _), _)| *stamp > max) {
            self.remove(position);
        }
    }

    /// A page of the wanted entries after `stamp`, in order, tombstones included. It has `length` entries, plus any
    /// others with the stamp of the last one.
    #[must_use]
    pub fn page(&self, stamp: Epoch, length: usize, is_wanted: impl Fn(&E) -> bool) -> Vec<Arc<E>> {
        let mut page = Vec::new();
        for entry in newer(&self.entries, stamp).filter(|entry| is_wanted(entry)) {
            if page.len() >= length && page.last().is_some_and(|last: &Arc<E>| last.stamp() < entry.stamp()) {
                break;
            }
            page.push(entry.clone());
        }
        page
    }

    fn remove(&mut self, position: Position) {
        let Some(entry) = self.entries.remove(&position) else { return };
        let charge = entry.charge();
        self.bytes -= charge;
        self.by_expiry.remove(&(entry.expires(), position));
        self.positions.remove(&entry.key());
        if let Some(usage) = self.by_peer.get_mut(&entry.peer()) {
            usage.entries -= 1;
            usage.live -= usize::from(!entry.is_tombstone());
            if usage.entries == 0 {
                self.by_peer.remove(&entry.peer());
            }
        }
        if let Some(account) = entry.account() {
            self.bytes_by_account.subtract(&account, charge);
        }
        self.index.remove(position, &entry);
    }

    /// Whether the table is empty. Does not check `index`.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        let Self { index: _, entries, positions, by_expiry, by_peer, bytes_by_account, bytes, arrivals: _ } = self;
        let maps = positions.is_empty() && by_peer.is_empty() && bytes_by_account.is_empty();
        maps && entries.is_empty() && by_expiry.is_empty() && *bytes == 0
    }
}

/// The entries after this stamp, oldest first.
pub fn newer<E>(entries: &Entries<E>, than: Epoch) -> impl Iterator<Item = &Arc<E>> {
    entries.range((Excluded((than, u64::MAX)), Unbounded)).map(|(_, entry)| entry)
}

/// The entries before this stamp, newest first.
pub fn older<E>(entries: &Entries<E>, than: Epoch) -> impl Iterator<Item = &Arc<E>> {
    entries.range(..(than, 0)).rev().map(|(_, entry)| entry)
}
