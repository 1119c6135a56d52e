//! The stores to which an evacuation of this one moves the blobs of each mailbox.
//!
//! A reader of this store must also read those, or it would go on behind the blobs that have left. Mailboxes are divided
//! into 256 groups that move together, so the memory does not grow with their number.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cluster::proto::MailMove;
use crate::domain::ids::StoreId;
use crate::domain::mailbox::MailboxKey;

/// Time for which readers are told of a move. By then the other store has announced the blobs itself.
const MEMORY: Duration = Duration::from_secs(30);

/// Maximum number of stores that are remembered for a group. It gets a further one only if a store refuses blobs.
pub const MAX_MOVES: usize = 4;

/// The moves of each group, the latest first.
#[derive(Debug, Default)]
pub struct Moves(Mutex<HashMap<u8, Vec<Move>>>);

#[derive(Debug)]
struct Move {
    to: StoreId,
    shift_millis: i64,
    at: Instant,
}

impl Moves {
    /// Returns the group of a mailbox. Keys of mailboxes are hashes, so the groups are equally large.
    pub fn group(mailbox: &MailboxKey) -> u8 {
        mailbox.0[0]
    }

    /// Notes that a store has taken blobs of a mailbox. Call this before they are deleted here.
    pub fn add(&self, mailbox: &MailboxKey, to: &StoreId, shift_millis: i64, now: Instant) {
        let mut groups = self.0.lock();
        let moves = groups.entry(Self::group(mailbox)).or_default();
        moves.retain(|known| known.to != *to);
        moves.insert(0, Move { to: to.clone(), shift_millis, at: now });
        moves.truncate(MAX_MOVES);
    }

    /// Returns the store that has last taken blobs of a mailbox's group.
    pub fn last(&self, mailbox: &MailboxKey) -> Option<StoreId> {
        Some(self.0.lock().get(&Self::group(mailbox))?.first()?.to.clone())
    }

    /// Returns the recent moves of a mailbox's group, the latest first. Call this after its page was read.
    pub fn recent(&self, mailbox: &MailboxKey) -> Vec<MailMove> {
        let groups = self.0.lock();
        let moves = groups.get(&Self::group(mailbox)).into_iter().flatten();
        let recent = moves.filter(|known| known.at.elapsed() < MEMORY);
        recent.map(|known| MailMove { store: known.to.to_string(), shift_ms: known.shift_millis }).collect()
    }
}
