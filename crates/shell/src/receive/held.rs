//! The chunks that `--output` has saved, and that stay at the relay until their message is whole. It does no I/O.
//!
//! A part of a message is of no use to a later run with another directory. A message is therefore *moved*, which has
//! the relay delete its chunks as they are saved, only if the directory is likely to last and the relay needs the room:
//! either the incomplete messages would not fit, or one has stalled, perhaps at a limit that only its sender is told of.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use waystation_client::advanced::{BlobId, Capacity, Millis};
use waystation_client::{ClientId, MessageId};

/// A follower moves a message after this long without a chunk, well before a sender that waits for room gives up.
const FOLLOWER_PATIENCE: Duration = Duration::from_secs(15);

/// A single run moves a message whose last chunk is this old, so that a broken upload does not block its sender.
const RUN_PATIENCE: Duration = Duration::from_secs(3600);

/// The most chunks and messages that are remembered. Further chunks stay at the relay for a later run.
const MAX_BLOBS: usize = 65_536;
const MAX_MESSAGES: usize = 4096;

/// The sender, the id and the size of a message.
pub(super) type Key = (ClientId, MessageId, usize);

/// What is known of the next run's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tenure {
    /// No earlier run has used this directory, so the next run may well have another.
    Fresh,
    Reused,
    /// The command waits for the rest of each message itself.
    Followed,
}

enum State {
    Held { blobs: BTreeSet<BlobId>, stalls_at: Millis },
    Moved,
}

pub(super) struct Held {
    tenure: Tenure,
    /// Until the backlog has ended, the rest of a message may be about to come.
    pub(super) has_backlog_ended: bool,
    messages: HashMap<Key, State>,
}

/// What becomes of a saved chunk at the relay.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Held,
    Deleted,
    Forgotten,
}

impl Held {
    pub(super) fn new(tenure: Tenure) -> Self {
        Self { tenure, has_backlog_ended: false, messages: HashMap::new() }
    }

    /// Notes a chunk that is on disk.
    pub(super) fn add(&mut self, key: Key, blob: BlobId, now: Millis) -> Fate {
        if matches!(self.messages.get(&key), Some(State::Moved)) {
            return Fate::Deleted;
        }
        if self.messages.len() >= MAX_MESSAGES {
            self.messages.retain(|_, state| matches!(state, State::Held { .. }));
        }
        if self.messages.len() >= MAX_MESSAGES || self.blobs() >= MAX_BLOBS {
            return Fate::Forgotten;
        }
        let due = match self.tenure {
            Tenure::Followed => now.plus(FOLLOWER_PATIENCE),
            Tenure::Fresh | Tenure::Reused => blob.time().plus(RUN_PATIENCE),
        };
        let state = self.messages.entry(key).or_insert(State::Held { blobs: BTreeSet::new(), stalls_at: due });
        if let State::Held { blobs, stalls_at } = state {
            blobs.insert(blob);
            *stalls_at = due.max(*stalls_at);
        }
        Fate::Held
    }

    /// Forgets a message that is whole or withdrawn, and returns its chunks at the relay.
    pub(super) fn remove(&mut self, key: &Key) -> BTreeSet<BlobId> {
        self.messages.remove(key).map(State::into_blobs).unwrap_or_default()
    }

    /// Forgets all messages, and returns their chunks at the relay.
    pub(super) fn clear(&mut self) -> BTreeSet<BlobId> {
        self.messages.drain().flat_map(|(_, state)| state.into_blobs()).collect()
    }

    /// Returns the time at which [`Held::make_room`] finds the next message stalled.
    pub(super) fn next_stall(&self) -> Option<Millis> {
        self.held().map(|(_, _, stalls_at)| stalls_at).min().filter(|_| self.may_move())
    }

    /// Moves the stalled messages, and then the largest ones until the others fit. Returns the chunks to delete.
    pub(super) fn make_room(&mut self, capacity: Capacity, now: Millis) -> BTreeSet<BlobId> {
        let mut moved = BTreeSet::new();
        while let Some(key) = self.next_to_move(capacity, now) {
            moved.extend(self.messages.insert(key, State::Moved).into_iter().flat_map(State::into_blobs));
        }
        moved
    }

    fn next_to_move(&self, capacity: Capacity, now: Millis) -> Option<Key> {
        let stalled = self.held().find(|(_, _, stalls_at)| *stalls_at <= now);
        let bytes = self.held().fold(0, |sum: usize, ((_, _, size), ..)| sum.saturating_add(size));
        let is_full = bytes > capacity.bytes || self.blobs() >= capacity.blobs.min(MAX_BLOBS / 2);
        let largest = self.held().max_by_key(|((_, _, size), ..)| *size).filter(|_| is_full);
        stalled.or(largest).map(|(key, ..)| key).filter(|_| self.may_move())
    }

    fn may_move(&self) -> bool {
        self.has_backlog_ended && self.tenure != Tenure::Fresh
    }

    fn blobs(&self) -> usize {
        self.held().map(|(_, blobs, _)| blobs).sum()
    }

    /// Lists the messages that are not moved, with the number of their chunks and the time at which they stall.
    fn held(&self) -> impl Iterator<Item = (Key, usize, Millis)> {
        self.messages.iter().filter_map(|(key, state)| match state {
            State::Held { blobs, stalls_at } => Some((*key, blobs.len(), *stalls_at)),
            State::Moved => None,
        })
    }
}

impl State {
    fn into_blobs(self) -> BTreeSet<BlobId> {
        match self {
            Self::Held { blobs, .. } => blobs,
            Self::Moved => BTreeSet::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARE: Capacity = Capacity { bytes: 25, blobs: 100 };
    const START: Millis = Millis(0);

    fn blob(number: usize) -> BlobId {
        format!("00000000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    fn message(size: usize) -> Key {
        (ClientId([1; 32]), MessageId { stream: [0; 16], sequence: 0 }, size)
    }

    /// Holds one chunk of each message, whose number is the message's size.
    fn holding(tenure: Tenure, sizes: &[usize]) -> Held {
        let mut held = Held::new(tenure);
        for size in sizes {
            assert_eq!(held.add(message(*size), blob(*size), START), Fate::Held);
        }
        assert!(held.make_room(SHARE, Millis(u64::MAX)).is_empty(), "the backlog has not ended");
        held.has_backlog_ended = true;
        held
    }

    #[test]
    fn only_the_largest_messages_are_moved_and_only_until_the_others_fit() {
        for tenure in [Tenure::Reused, Tenure::Followed] {
            let mut held = holding(tenure, &[3, 20, 21, 900]);
            assert_eq!(held.make_room(SHARE, START), [blob(21), blob(900)].into());
            assert_eq!(held.add(message(900), blob(1), START), Fate::Deleted);
            assert_eq!(held.remove(&message(20)), [blob(20)].into());
        }
    }

    #[test]
    fn a_stalled_message_is_moved() {
        for (tenure, patience) in [(Tenure::Reused, RUN_PATIENCE), (Tenure::Followed, FOLLOWER_PATIENCE)] {
            let mut held = holding(tenure, &[3]);
            assert_eq!(held.next_stall(), Some(START.plus(patience)));
            assert!(held.make_room(SHARE, START.plus(patience / 2)).is_empty());
            assert_eq!(held.make_room(SHARE, START.plus(patience)), [blob(3)].into());
            assert_eq!(held.next_stall(), None);
        }
    }

    #[test]
    fn nothing_is_moved_into_a_fresh_directory() {
        let mut held = holding(Tenure::Fresh, &[900]);
        assert!(held.make_room(SHARE, Millis(u64::MAX)).is_empty() && held.next_stall().is_none());
    }

    #[test]
    fn the_chunks_in_memory_are_bounded() {
        let mut held = Held::new(Tenure::Fresh);
        let fates = (0..=MAX_BLOBS).map(|number| held.add(message(9), blob(number), START));
        assert_eq!(fates.last(), Some(Fate::Forgotten));
        assert_eq!(held.clear().len(), MAX_BLOBS);
    }
}
