//! Remembers the stores to which an evacuation has moved this store's blobs.
//!
//! A session that reads a mailbox here must be told to read those stores too, or it would deliver later blobs before
//! the moved ones. To keep the memory constant, mailboxes are divided into 256 *groups*. All mailboxes of a group move
//! to the same store, and moves are recorded per group.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_cluster::proto::MailMove;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;

/// How long readers are told about a move. After this time, the other store has announced the blobs itself.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// Maximum number of stores that are remembered for a group. A group moves to a further store only if one refuses its
/// blobs.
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

    /// Records that the store `to` has accepted blobs of a mailbox, with `shift_millis` added to their timestamps. Call
    /// this before the blobs are deleted here.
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

    /// Returns the recent moves of a mailbox's group, the latest first. Call this after reading a page, so that the
    /// result covers every blob that the page lacks.
    pub fn recent(&self, mailbox: &MailboxKey) -> Vec<MailMove> {
        let groups = self.0.lock();
        let moves = groups.get(&Self::group(mailbox)).into_iter().flatten();
        let recent = moves.filter(|known| known.at.elapsed() < REPORT_TIME);
        recent.map(|known| MailMove { store: known.to.to_string(), shift_ms: known.shift_millis }).collect()
    }
}
