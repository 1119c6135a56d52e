//! Remembers which messages have arrived, to drop duplicates.
//!
//! A message is forgotten after two to four minutes. From then on anybody can replay it with its valid signature, so
//! applications must put a time into their messages if that matters.

use std::collections::HashSet;
use std::time::Duration;

use libp2p::PeerId;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use waystation_wire::p2p::pubsub::Published;

/// How long a message is remembered at least, unless there are too many.
const PERIOD: Duration = Duration::from_secs(120);

/// Maximum number of messages in one such period. If there are more, the oldest are forgotten sooner.
const MAX_PER_PERIOD: usize = 1 << 16;

type Key = [u8; 16];

/// The messages of the current period and of the one before it. Messages with the same source and sequence number are
/// duplicates.
#[derive(Debug)]
pub struct SeenCache {
    periods: Mutex<Periods>,
    max: usize,
}

#[derive(Debug)]
struct Periods {
    current: HashSet<Key>,
    previous: HashSet<Key>,
    since: Instant,
}

impl SeenCache {
    pub fn new() -> Self {
        Self::at_most(MAX_PER_PERIOD)
    }

    fn at_most(max: usize) -> Self {
        let current = HashSet::new();
        let previous = HashSet::new();
        Self { periods: Mutex::new(Periods { current, previous, since: Instant::now() }), max }
    }

    pub fn contains(&self, message: &Published) -> bool {
        self.contains_key(key(&message.source, &message.number))
    }

    /// Whether a message has arrived that has this id by default: its source, followed by its sequence number.
    pub fn contains_id(&self, id: &[u8]) -> bool {
        self.contains_key(key(id, &[]))
    }

    fn contains_key(&self, key: Key) -> bool {
        let periods = self.periods.lock();
        periods.current.contains(&key) || periods.previous.contains(&key)
    }

    /// Records a message that arrived at `now`, once its signature is verified. Returns false if it had arrived before.
    pub fn insert(&self, message: &Published, now: Instant) -> bool {
        self.insert_key(key(&message.source, &message.number), now)
    }

    /// Records that `peer` is asked for the message with this id. Returns false if it has been asked before.
    pub fn insert_request(&self, peer: &PeerId, id: &[u8], now: Instant) -> bool {
        self.insert_key(key(&peer.to_bytes(), id), now)
    }

    fn insert_key(&self, key: Key, now: Instant) -> bool {
        let mut periods = self.periods.lock();
        periods.advance(now, self.max);
        !periods.previous.contains(&key) && periods.current.insert(key)
    }

    /// Forgets old messages even when no new ones arrive.
    pub fn sweep(&self, now: Instant) {
        self.periods.lock().advance(now, usize::MAX);
    }
}

impl Periods {
    /// Begins a new period if the current one is over, or has `max` messages.
    fn advance(&mut self, now: Instant, max: usize) {
        if self.current.len() >= max || now.saturating_duration_since(self.since) >= PERIOD {
            self.previous = std::mem::take(&mut self.current);
            self.since = now;
        }
    }
}

/// Hashes two parts as one string of bytes.
fn key(first: &[u8], second: &[u8]) -> Key {
    let digest: [u8; 32] = Sha256::new().chain_update(first).chain_update(second).finalize().into();
    std::array::from_fn(|at| digest[at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::signature::tests::message;

    #[test]
    fn a_message_is_remembered_for_its_time() {
        let (seen, start, first) = (SeenCache::new(), Instant::now(), message(1, "x"));
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!seen.contains(&first) && seen.insert(&first, at(0)) && !seen.insert(&first, at(119)));
        assert!(seen.insert(&message(2, "x"), at(121)), "another one");
        assert!(seen.contains(&first) && !seen.insert(&first, at(122)));
        seen.sweep(at(242));
        assert!(!seen.contains(&first) && seen.insert(&first, at(243)));
    }

    #[test]
    fn the_number_of_messages_is_limited() {
        let (seen, now) = (SeenCache::at_most(2), Instant::now());
        for number in 0..10 {
            assert!(seen.insert(&message(number, "x"), now));
            let periods = seen.periods.lock();
            assert!(periods.current.len() + periods.previous.len() <= 4);
        }
        assert!(seen.contains(&message(9, "x")) && !seen.contains(&message(0, "x")));
    }
}
