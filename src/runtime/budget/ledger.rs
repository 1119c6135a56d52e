//! The rules of the budget, without locks or a clock.
//!
//! Each direction has a queue in which users take turns. Those turns may fill three quarters of the budget. The last
//! quarter goes to the *newest* transfers, slowly enough that it lasts even if all of them stall. A client therefore
//! need not wait until each of a thousand stalled ones before it has had its turn and has been found out.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Instant;

use super::stall::STALL_TIMEOUT;
use crate::domain::key_counts::KeyCounts;

/// The eighths of the budget that turns may fill: in both directions together, and in one.
const TURNS: usize = 6;
const TURNS_OF_DIRECTION: usize = 5;

/// The eighths that each direction gets although the other is busy.
const GUARANTEED: usize = 1;

/// The eighths beyond which a user's newest transfers get no precedence.
const OF_USER: usize = 6;

/// The eighths beyond which the budget is overdrawn.
const OVERDRAWN: usize = 12;

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Direction {
    /// From a client to the node.
    Incoming,
    /// From the node to a client.
    Outgoing,
}

#[derive(Debug, Clone, Copy)]
pub struct Transfer {
    pub user: u64,
    pub direction: Direction,
    pub bytes: usize,
}

/// A place in a queue. A user's transfers are in successive rounds, so that those of others come in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    round: usize,
    number: u64,
}

#[derive(Debug)]
pub struct Ledger {
    pub limit: usize,
    pub link_bytes: usize,
    queues: [Queue; 2],
    used_by: KeyCounts<u64>,
    last_number: u64,
}

#[derive(Debug)]
struct Queue {
    used: usize,
    waiting: BTreeMap<Ticket, (Transfer, Waker)>,
    by_arrival: BTreeMap<u64, Ticket>,
    waiting_of: KeyCounts<u64>,
    round: usize,
    /// When the queue began, or last gave a turn.
    moved: Instant,
    /// When the newest transfer may be served again.
    newest_due: Instant,
}

impl Queue {
    fn new(now: Instant) -> Self {
        let (waiting, by_arrival, waiting_of) = Default::default();
        Self { used: 0, waiting, by_arrival, waiting_of, round: 0, moved: now, newest_due: now }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<(Transfer, Waker)> {
        self.by_arrival.remove(&ticket.number);
        self.waiting.remove(&ticket).inspect(|(transfer, _)| self.waiting_of.subtract(&transfer.user, 1))
    }
}

impl Ledger {
    pub fn new(limit: usize, now: Instant) -> Self {
        let queues = [Queue::new(now), Queue::new(now)];
        Self { limit, link_bytes: 0, queues, used_by: KeyCounts::default(), last_number: 0 }
    }

    pub fn used(&self) -> usize {
        self.link_bytes + self.queues.iter().map(|queue| queue.used).sum::<usize>()
    }

    pub fn waiting(&self) -> usize {
        self.queues.iter().map(|queue| queue.waiting.len()).sum()
    }

    pub fn is_overdrawn(&self) -> bool {
        self.used() > self.eighths(OVERDRAWN)
    }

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
            queue.moved = now;
        }
        queue.waiting_of.add(transfer.user, 1);
        let ticket = Ticket { round: queue.round + queue.waiting_of.get(&transfer.user), number: self.last_number };
        queue.waiting.insert(ticket, (transfer, waker));
        queue.by_arrival.insert(ticket.number, ticket);
        ticket
    }

    /// Returns false once the transfer has been served.
    pub fn keeps_waiting(&mut self, transfer: Transfer, ticket: Ticket, waker: &Waker) -> bool {
        let entry = self.queues[transfer.direction as usize].waiting.get_mut(&ticket);
        entry.map(|(_, known)| known.clone_from(waker)).is_some()
    }

    /// Forgets a transfer, whether it still waits or has been served.
    pub fn cancel(&mut self, transfer: Transfer, ticket: Ticket) {
        if self.queues[transfer.direction as usize].remove(ticket).is_none() {
            self.remove(transfer);
        }
    }

    /// Grants the transfers whose time has come, and returns their wakers.
    pub fn serve(&mut self, now: Instant) -> Vec<Waker> {
        let mut served = Vec::new();
        // The direction that has less goes first.
        let first = usize::from(self.queues[1].used < self.queues[0].used);
        for at in [first, 1 - first] {
            while let Some((transfer, waker)) = self.next_in_turn(at, now).or_else(|| self.newest(at, now)) {
                self.add(transfer);
                served.push(waker);
            }
        }
        served
    }

    fn next_in_turn(&mut self, at: usize, now: Instant) -> Option<(Transfer, Waker)> {
        let (&ticket, &(transfer, _)) = self.queues[at].waiting.first_key_value()?;
        // Charges do not queue, so a steady stream of them could otherwise keep a queue waiting for ever.
        let is_starved = now >= self.queues[at].moved + 2 * STALL_TIMEOUT && !self.is_overdrawn();
        if !is_starved && !self.fits(transfer) {
            return None;
        }
        let queue = &mut self.queues[at];
        (queue.round, queue.moved) = (ticket.round, now);
        queue.remove(ticket)
    }

    fn newest(&mut self, at: usize, now: Instant) -> Option<(Transfer, Waker)> {
        let queue = Some(&self.queues[at]).filter(|queue| now >= queue.newest_due)?;
        let is_modest = |ticket: &&Ticket| {
            let (transfer, _) = queue.waiting[*ticket];
            self.used_by.get(&transfer.user) + self.weight(transfer) <= self.eighths(OF_USER)
        };
        // If the newest transfer is that of a user with a flood of them, any other user's is at the front.
        let ticket =
            *queue.by_arrival.values().next_back().into_iter().chain(queue.waiting.keys().take(2)).find(is_modest)?;
        let bytes = self.weight(queue.waiting[&ticket].0);
        if self.used() + bytes > self.limit || queue.used + bytes > self.limit - self.eighths(GUARANTEED) {
            return None;
        }
        self.queues[at].newest_due = now + STALL_TIMEOUT.mul_f64(bytes as f64 / self.eighths(1) as f64);
        self.queues[at].remove(ticket)
    }

    fn fits(&self, transfer: Transfer) -> bool {
        let (used, bytes) = (self.queues[transfer.direction as usize].used, self.weight(transfer));
        let is_guaranteed = used == 0 || used + bytes <= self.eighths(GUARANTEED);
        bytes <= self.room(transfer.direction) || (is_guaranteed && self.used() < self.limit)
    }

    fn room(&self, direction: Direction) -> usize {
        let of_direction = self.eighths(TURNS_OF_DIRECTION).saturating_sub(self.queues[direction as usize].used);
        of_direction.min(self.eighths(TURNS).saturating_sub(self.used()))
    }

    /// A message of any size that the settings allow must pass, so none counts for more than half of the budget.
    fn weight(&self, transfer: Transfer) -> usize {
        transfer.bytes.min(self.limit / 2)
    }

    fn eighths(&self, count: usize) -> usize {
        self.limit / 8 * count
    }
}
