//! The updates that this node sends to one other node, and how far that has confirmed them.

use std::collections::VecDeque;

use super::own::SHARDS;
use super::topic::{Entry, Topics};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;

/// Most updates without a reply beside which a handover goes on. With [`PAGE`](super::state::PAGE), they take a
/// thirtieth of a link's queue.
const WINDOW: u64 = 8;

/// Whether updates reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Up,
    /// A reply is overdue. Nothing is known to be lost, so updates go on, but no look-up waits for the node.
    Late,
    /// The link has refused an update, so the handover has to begin anew.
    Down,
}

/// One round of updates, from a handover until the view changes or an update is lost. `W` waits for a look-up.
pub struct Outgoing<W> {
    pub run: NodeRun,
    pub health: Health,
    /// Numbers of updates: the first of the round, the last that was sent, and the last that was confirmed.
    pub first: u64,
    pub sent: u64,
    pub confirmed: u64,
    /// The update with which the node has all entries that this one has relied on.
    pub complete_at: u64,
    /// The last update that took back a claim to be settled.
    pub retracted_at: u64,
    /// Since when a reply is awaited.
    pub awaited_since: Millis,
    /// The next shard of the handover.
    pub shard: usize,
    /// The topics that the last update called settled.
    pub settled: Topics,
    /// Entries that have come or gone since the last update.
    pub changed: Vec<Entry>,
    /// Look-ups by the numbers of their updates.
    pub waiting: VecDeque<(u64, Topics, W)>,
}

impl<W> Outgoing<W> {
    /// A round whose first update will have this number.
    pub fn new(run: NodeRun, first: u64, now: Millis) -> Self {
        Self {
            run,
            health: Health::Up,
            first,
            sent: first - 1,
            confirmed: first - 1,
            complete_at: first,
            retracted_at: first,
            awaited_since: now,
            shard: 0,
            settled: Topics::NONE,
            changed: Vec::new(),
            waiting: VecDeque::new(),
        }
    }

    /// Whether the node has confirmed all entries of the handover, and answers.
    pub fn is_complete(&self) -> bool {
        self.health == Health::Up && self.shard == SHARDS && self.confirmed >= self.complete_at
    }

    /// Whether the node takes this one for settled only as far as that is true.
    pub fn is_informed(&self) -> bool {
        self.health != Health::Down && self.confirmed >= self.retracted_at
    }

    pub fn has_room_for_handover(&self) -> bool {
        self.health == Health::Up && self.shard < SHARDS && self.sent - self.confirmed < WINDOW
    }

    /// Whether a timer has anything to do.
    pub fn is_busy(&self) -> bool {
        !self.is_complete() || self.sent > self.confirmed || !self.changed.is_empty()
    }
}
