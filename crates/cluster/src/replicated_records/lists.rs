//! Merges the records that are lists, entry by entry, so that two nodes or regions which change one list at the same
//! time both keep their change.
//!
//! An entry that only one version has was either added there, or removed in the other. To tell these apart, a list has
//! a *history*: its latest removals, and the time up to which it is complete. A blank has no history, and neither
//! has a list that was stored before 0.5.0. Such a version replaces all earlier ones.

use std::cmp::Reverse;

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::proto::{ListHistory, ListRemoval, MailAuthor, RefusedSender, RefusedSenders, SharedRecord};
use waystation_domain::clock::Epoch;
use waystation_domain::placement::KeyHash;

/// Most removals in a history. Beyond it, the list counts as complete up to the time of the oldest.
const MAX_REMOVALS: usize = 64;

/// An entry of a list.
pub trait Entry: Clone + PartialEq {
    /// Most entries in a list.
    const MAX: usize;

    /// Identifies what the entry is about, and says when it was added.
    fn removal(&self) -> ListRemoval;

    /// Changes the time at which the entry was added.
    fn set_since(&mut self, since_ms: u64);

    /// Whether the entry goes before a later one that is not as important, when only one of them can stay.
    fn is_important(&self) -> bool;

    /// Whether a list has only one of the two entries.
    fn excludes(&self, other: &Self) -> bool;

    /// Decodes a record's value. A value that is malformed counts as empty.
    fn decode(value: &Bytes) -> List<Self>;

    /// Encodes a record's value.
    fn encode(list: List<Self>) -> Bytes;
}

/// The value of a record that is a list.
#[derive(Debug, Clone)]
pub struct List<E> {
    /// The entries. Change them with [`List::replace`].
    pub entries: Vec<E>,
    /// The client that has written the list, if it may lose the name to another key.
    pub author: Option<MailAuthor>,
    history: Option<ListHistory>,
}

impl<E: Entry> List<E> {
    /// Decodes a record. A list without a history is complete up to the time of its version.
    #[must_use]
    pub fn of(record: &SharedRecord) -> Self {
        let mut list = E::decode(&record.value);
        let complete_until_ms = Epoch(record.version).time().0;
        list.history.get_or_insert(ListHistory { complete_until_ms, removals: Vec::new() });
        list
    }

    /// Returns the value of the next version, which has these entries.
    #[must_use]
    pub fn replace(self, mut entries: Vec<E>) -> Bytes {
        let mut history = self.history.unwrap_or_default();
        for new in entries.iter_mut().filter(|entry| !self.entries.contains(entry)) {
            // With a clock that is behind, a new entry would look like one that has been removed.
            let ListRemoval { id, since_ms } = new.removal();
            let earlier = history.removals.iter().copied().chain(self.entries.iter().map(E::removal));
            let latest = earlier.filter(|earlier| earlier.id == id).map(|earlier| earlier.since_ms).max();
            new.set_since(since_ms.max(latest.unwrap_or(0).max(history.complete_until_ms).saturating_add(1)));
        }
        let kept: Vec<_> = entries.iter().map(|entry| entry.removal().id).collect();
        history.removals.extend(self.entries.iter().map(E::removal).filter(|old| !kept.contains(&old.id)));
        E::encode(Self { entries, author: self.author, history: Some(trimmed(history)) })
    }

    /// Whether this version has an entry of another version, or has never heard of it.
    fn allows(&self, entry: &E) -> bool {
        let ListRemoval { id, since_ms } = entry.removal();
        let is_removed = |history: &ListHistory| {
            since_ms <= history.complete_until_ms
                || history.removals.iter().any(|removal| removal.id == id && removal.since_ms >= since_ms)
        };
        self.entries.contains(entry) || !self.history.as_ref().is_some_and(is_removed)
    }
}

/// Merges two versions of a list. Every node gets the same result, which is `newer` unless `older` adds something.
pub(super) fn merge<E: Entry>(older: &SharedRecord, newer: SharedRecord) -> SharedRecord {
    let (old, new) = (List::<E>::of(older), E::decode(&newer.value));
    let (Some(old_history), Some(new_history), true) = (&old.history, &new.history, old.author == new.author) else {
        return newer;
    };
    let history = trimmed(ListHistory {
        complete_until_ms: old_history.complete_until_ms.max(new_history.complete_until_ms),
        removals: [&old_history.removals[..], &new_history.removals].concat(),
    });
    let mut all: Vec<_> =
        old.entries.iter().chain(&new.entries).filter(|it| old.allows(it) && new.allows(it)).collect();
    all.sort_by_cached_key(|entry| Reverse((entry.is_important(), entry.removal().since_ms, entry.removal().id)));
    let mut entries = Vec::<E>::new();
    for entry in all {
        if entries.len() < E::MAX && !entries.iter().any(|kept| kept.excludes(entry)) {
            entries.push(entry.clone());
        }
    }
    let is_unchanged = entries.len() == new.entries.len() && entries.iter().all(|entry| new.entries.contains(entry));
    if is_unchanged && history == *new_history {
        return newer;
    }
    SharedRecord {
        value: E::encode(List { entries, author: new.author, history: Some(history) }),
        version: newer.version.saturating_add(1),
        expires_ms: newer.expires_ms.max(older.expires_ms),
        ..newer
    }
}

/// Keeps only the latest removals, and of each id only one.
fn trimmed(ListHistory { mut complete_until_ms, mut removals }: ListHistory) -> ListHistory {
    removals.sort_by_key(|removal| (removal.id, Reverse(removal.since_ms)));
    removals.dedup_by_key(|removal| removal.id);
    removals.sort_by_key(|removal| Reverse(removal.since_ms));
    complete_until_ms = complete_until_ms.max(removals.get(MAX_REMOVALS).map_or(0, |dropped| dropped.since_ms));
    removals.retain(|removal| removal.since_ms > complete_until_ms);
    ListHistory { complete_until_ms, removals }
}

impl Entry for RefusedSender {
    /// So many fit into a record that federated clusters accept.
    const MAX: usize = 200;

    fn removal(&self) -> ListRemoval {
        ListRemoval { id: KeyHash::of(&[&self.sender]).0, since_ms: self.since_ms }
    }

    fn set_since(&mut self, since_ms: u64) {
        self.since_ms = since_ms;
    }

    fn is_important(&self) -> bool {
        !self.is_muted
    }

    fn excludes(&self, other: &Self) -> bool {
        self.sender == other.sender
    }

    fn decode(value: &Bytes) -> List<Self> {
        let RefusedSenders { senders, author, history } = Message::decode(value.clone()).unwrap_or_default();
        List { entries: senders, author, history }
    }

    fn encode(List { entries: mut senders, author, history }: List<Self>) -> Bytes {
        senders.sort_by_key(|entry| entry.since_ms);
        RefusedSenders { senders, author, history }.encode_to_vec().into()
    }
}

/// The push token of one of a vault's phones. A record's value is a JSON array of these, the latest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredToken {
    /// The token for the push service.
    pub token: String,
    /// The phone's operating system.
    pub platform: String,
    /// The id by which the phone has named itself, if it has.
    pub device_id: Option<String>,
    /// When the phone has last registered the token, in milliseconds since 1970.
    pub updated_at: u64,
    /// The list's history in hexadecimal. It is in a last element whose time is zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<String>,
}

impl Entry for StoredToken {
    const MAX: usize = 8;

    fn removal(&self) -> ListRemoval {
        ListRemoval { id: KeyHash::of(&[self.token.as_bytes()]).0, since_ms: self.updated_at }
    }

    fn set_since(&mut self, since_ms: u64) {
        self.updated_at = since_ms;
    }

    fn is_important(&self) -> bool {
        true
    }

    fn excludes(&self, other: &Self) -> bool {
        self.token == other.token || (self.device_id.is_some() && self.device_id == other.device_id)
    }

    fn decode(value: &Bytes) -> List<Self> {
        let mut entries: Vec<Self> = serde_json::from_slice(value).unwrap_or_default();
        let history = entries.pop_if(|last| last.updated_at == 0).and_then(|last| hex::decode(last.history?).ok());
        List { entries, author: None, history: history.and_then(|bytes| Message::decode(&*bytes).ok()) }
    }

    fn encode(List { mut entries, history, .. }: List<Self>) -> Bytes {
        entries.push(Self { history: history.map(|history| hex::encode(history.encode_to_vec())), ..Self::default() });
        serde_json::to_vec(&entries).unwrap_or_default().into()
    }
}

#[cfg(test)]
mod tests;
