//! The accounting and scheduling of the memory budget, without locks or a clock.
//!
//! Each direction has a fair queue, in which users take *turns* in round-robin order. Transfers that are granted in
//! turn may fill three quarters of the budget. The last quarter is a *fast lane* for the newest transfers, and is
//! handed out slowly enough to last even if all of them stall. A new client therefore need not wait until each of a
//! thousand stalled transfers before it has had its turn and has timed out.
//!
//! The limits below are in eighths of the budget.

use std::collections::BTreeMap;
use std::task::Waker;

use tokio::time::Instant;

use super::stall::STALL_TIMEOUT;
use waystation_domain::key_counts::KeyCounts;

/// The share that transfers granted in turn may fill: in both directions together, and in one direction.
const TURNS_SHARE: usize = 6;
const TURNS_SHARE_PER_DIRECTION: usize = 5;

/// The share that each direction gets even if the other direction is busy.
const GUARANTEED_SHARE: usize = 1;

/// A user who would hold more than this share may not use the fast lane.
const FAST_LANE_USER_SHARE: usize = 6;

/// The budget counts as overdrawn when charges bring its use above this, which is 150%.
const OVERDRAWN: usize = 12;

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From a client to the node.
    Incoming,
    /// From the node to a client.
    Outgoing,
}

/// An amount of memory that one user holds or wants in one direction.
#[derive(Debug, Clone, Copy)]
pub struct Transfer {
    pub user: u64,
    pub direction: Direction,
    pub bytes: usize,
}

/// A place in a queue. A user's transfers get successive rounds, so that other users' transfers come in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    round: usize,
    number: u64,
}

/// The memory in use and the waiting transfers. The caller keeps `queued_bytes`, which belong to no user, up to date.
#[derive(Debug)]
pub struct Ledger {
    pub limit: usize,
    pub queued_bytes: usize,
    queues: [Queue; 2],
    used_by: KeyCounts<u64>,
    last_number: u64,
}

/// The memory in use and the waiting transfers of one direction.
#[derive(Debug)]
struct Queue {
    used: usize,
    waiting: BTreeMap<Ticket, (Transfer, Waker)>,
    by_arrival: BTreeMap<u64, Ticket>,
    waiting_of: KeyCounts<u64>,
    round: usize,
    /// When the queue last granted a turn, or stopped being empty.
    last_turn: Instant,
    /// The earliest time at which the fast lane may grant another transfer.
    fast_lane_due: Instant,
}

impl Queue {
    fn new(now: Instant) -> Self {
        let (waiting, by_arrival, waiting_of) = Default::default();
        Self { used: 0, waiting, by_arrival, waiting_of, round: 0, last_turn: now, fast_lane_due: now }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<(Transfer, Waker)> {
        self.by_arrival.remove(&ticket.number);
        self.waiting.remove(&ticket).inspect(|(transfer, _)| self.waiting_of.subtract(&transfer.user, 1))
    }
}

impl Ledger {
    pub fn new(limit: usize, now: Instant) -> Self {
        let queues = [Queue::new(now), Queue::new(now)];
        Self { limit, queued_bytes: 0, queues, used_by: KeyCounts::default(), last_number: 0 }
    }

    pub fn used(&self) -> usize {
        self.queued_bytes + self.queues.iter().map(|queue| queue.used).sum::<usize>()
    }

    pub fn waiting(&self) -> usize {
        self.queues.iter().map(|queue| queue.waiting.len()).sum()
    }

    pub fn is_overdrawn(&self) -> bool {
        self.used() > self.eighths(OVERDRAWN)
    }

    /// The bytes that a transfer could get at once. This is zero while others wait in that direction.
    pub fn spare(&self, direction: Direction) -> usize {
        if self.queues[direction as usize].waiting.is_empty() { self.room(direction) } else { 0 }
    }

    pub fn add(&mut self, transfer: Transfer) {
        if transfer.bytes > 0 {
            self.queues[transfer.direction as usize].used += self.weight(transfer);
            self.used_by.add(transfer.user, self.weight(transfer));
        }
    }

    pub fn remove(&mut self, transfer: Transfer) {
        self.queues[transfer.direction as usize].used -= self.weight(transfer);
        self.used_by.subtract(&transfer.user, self.weight(transfer));
    }

    /// Grants a transfer if it fits and no other transfer waits in its direction. Returns whether it did.
    pub fn try_add(&mut self, transfer: Transfer) -> bool {
        let is_granted = self.queues[transfer.direction as usize].waiting.is_empty() && self.fits(transfer);
        if is_granted {
            self.add(transfer);
        }
        is_granted
    }

    pub fn enqueue(&mut self, transfer: Transfer, waker: Waker, now: Instant) -> Ticket {
        self.last_number += 1;
        let queue = &mut self.queues[transfer.direction as usize];
        if queue.waiting.is_empty() {
            queue.last_turn = now;
        }
        queue.waiting_of.add(transfer.user, 1);
        let ticket = Ticket { round: queue.round + queue.waiting_of.get(&transfer.user), number: self.last_number };
        queue.waiting.insert(ticket, (transfer, waker));
        queue.by_arrival.insert(ticket.number, ticket);
        ticket
    }

    /// Updates the waker of a waiting transfer. Returns false if the transfer has been granted.
    pub fn keeps_waiting(&mut self, transfer: Transfer, ticket: Ticket, waker: &Waker) -> bool {
        let entry = self.queues[transfer.direction as usize].waiting.get_mut(&ticket);
        entry.map(|(_, known)| known.clone_from(waker)).is_some()
    }

    /// Removes a transfer from its queue, or releases its memory if it has been granted already.
    pub fn cancel(&mut self, transfer: Transfer, ticket: Ticket) {
        if self.queues[transfer.direction as usize].remove(ticket).is_none() {
            self.remove(transfer);
        }
    }

    /// Grants all waiting transfers that may start now, and returns their wakers.
    pub fn serve(&mut self, now: Instant) -> Vec<Waker> {
        let mut served = Vec::new();
        // The direction that uses less memory goes first.
        let first = usize::from(self.queues[1].used < self.queues[0].used);
        for at in [first, 1 - first] {
            while let Some((transfer, waker)) = self.next_in_turn(at, now).or_else(|| self.next_in_fast_lane(at, now)) {
                self.add(transfer);
                served.push(waker);
            }
        }
        served
    }

    /// Takes the first transfer of queue `at` if it fits, or if the queue has been starved for too long.
    fn next_in_turn(&mut self, at: usize, now: Instant) -> Option<(Transfer, Waker)> {
        let (&ticket, &(transfer, _)) = self.queues[at].waiting.first_key_value()?;
        // Charges do not queue, so a steady stream of them could otherwise keep a queue waiting for ever.
        let is_starved = now >= self.queues[at].last_turn + 2 * STALL_TIMEOUT && !self.is_overdrawn();
        if !is_starved && !self.fits(transfer) {
            return None;
        }
        let queue = &mut self.queues[at];
        (queue.round, queue.last_turn) = (ticket.round, now);
        queue.remove(ticket)
    }

    /// Takes a transfer of queue `at` for the fast lane, which grants one eighth of the budget per [`STALL_TIMEOUT`].
    fn next_in_fast_lane(&mut self, at: usize, now: Instant) -> Option<(Transfer, Waker)> {
        let queue = Some(&self.queues[at]).filter(|queue| now >= queue.fast_lane_due)?;
        let is_modest = |ticket: &&Ticket| {
            let (transfer, _) = queue.waiting[*ticket];
            self.used_by.get(&transfer.user) + self.weight(transfer) <= self.eighths(FAST_LANE_USER_SHARE)
        };
        // If the newest transfer's user holds too much, try the front of the queue, where other users' transfers are.
        let ticket =
            *queue.by_arrival.values().next_back().into_iter().chain(queue.waiting.keys().take(2)).find(is_modest)?;
        let bytes = self.weight(queue.waiting[&ticket].0);
        if self.used() + bytes > self.limit || queue.used + bytes > self.limit - self.eighths(GUARANTEED_SHARE) {
            return None;
        }
        self.queues[at].fast_lane_due = now + STALL_TIMEOUT.mul_f64(bytes as f64 / self.eighths(1) as f64);
        self.queues[at].remove(ticket)
    }

    /// Whether a transfer fits into the share for turns, or into the guaranteed share of its direction.
    fn fits(&self, transfer: Transfer) -> bool {
        let (used, bytes) = (self.queues[transfer.direction as usize].used, self.weight(transfer));
        let is_guaranteed = used == 0 || used + bytes <= self.eighths(GUARANTEED_SHARE);
        bytes <= self.room(transfer.direction) || (is_guaranteed && self.used() < self.limit)
    }

    fn room(&self, direction: Direction) -> usize {
        let of_direction = self.eighths(TURNS_SHARE_PER_DIRECTION).saturating_sub(self.queues[direction as usize].used);
        of_direction.min(self.eighths(TURNS_SHARE).saturating_sub(self.used()))
    }

    /// The bytes that a transfer counts for. The cap of half the budget lets every message that the settings allow
    /// pass.
    fn weight(&self, transfer: Transfer) -> usize {
        transfer.bytes.min(self.limit / 2)
    }

    fn eighths(&self, count: usize) -> usize {
        self.limit / 8 * count
    }
}
