//! The changes that neither thread has taken yet, in the order in which they came.

use std::collections::BTreeMap;
use std::mem;

use super::Entry;
use crate::backend::Size;

/// Most bytes that the changes in the queue and in the threads take; above it, callers wait.
pub(super) const QUEUE_BYTES: usize = 16 << 20;

/// The least that a change takes of it: at most 8,192 changes fit.
const CHANGE_BYTES: usize = 2048;

/// Overhead of a write in the queue, besides its key and value.
const WRITE_OVERHEAD_BYTES: usize = 128;

/// A queue of this many changes is written at once, even if none of them is urgent.
pub(super) const MAX_LINGERING: usize = 8;

impl Size {
    /// Its share of the queue, at most the whole queue, or it would wait for ever.
    pub(super) fn in_queue(self) -> usize {
        (self.bytes + self.writes * WRITE_OVERHEAD_BYTES).clamp(CHANGE_BYTES, QUEUE_BYTES)
    }
}

/// The number of a change that had to wait for room, in the order in which they came.
pub(super) type Ticket = u64;

/// A change that finds the queue full waits outside, and not in its caller: callers are woken in any order, and some
/// only come back to their futures much later. A waiting change belongs to its caller, who takes it back when it gives
/// up.
#[derive(Default)]
pub(super) struct Queue {
    admitted: Vec<Entry>,
    outside: BTreeMap<Ticket, Entry>,
    next_ticket: Ticket,
    /// The part of [`QUEUE_BYTES`] that admitted changes use until they are answered.
    used_bytes: usize,
}

impl Queue {
    /// How many changes the threads may take.
    pub(super) fn len(&self) -> usize {
        self.admitted.len()
    }

    /// Whether the changes must be written without waiting for more.
    pub(super) fn is_due(&self) -> bool {
        self.len() >= MAX_LINGERING || !self.outside.is_empty() || self.admitted.iter().any(|entry| !entry.may_wait)
    }

    /// Adds a change. Returns a ticket if it has to wait for room.
    pub(super) fn push(&mut self, entry: Entry) -> Option<Ticket> {
        if self.outside.is_empty() && self.has_room_for(entry.size) {
            self.admit(entry);
            return None;
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.outside.insert(ticket, entry);
        Some(ticket)
    }

    /// Removes a change that still waits for room. Later ones may have room now.
    pub(super) fn cancel(&mut self, ticket: Ticket) -> Option<Entry> {
        let entry = self.outside.remove(&ticket);
        self.admit_waiting();
        entry
    }

    /// Gives back the room of answered changes to those that wait for it.
    pub(super) fn release(&mut self, bytes: usize) {
        self.used_bytes -= bytes;
        self.admit_waiting();
    }

    /// Takes all changes that were admitted.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Entry> {
        self.admitted.drain(..)
    }

    /// Takes all changes, also those that wait for room.
    pub(super) fn take_all(&mut self) -> (Vec<Entry>, BTreeMap<Ticket, Entry>) {
        (mem::take(&mut self.admitted), mem::take(&mut self.outside))
    }

    fn has_room_for(&self, size: Size) -> bool {
        self.used_bytes + size.in_queue() <= QUEUE_BYTES
    }

    fn admit(&mut self, entry: Entry) {
        self.used_bytes += entry.size.in_queue();
        self.admitted.push(entry);
    }

    fn admit_waiting(&mut self) {
        while self.outside.first_key_value().is_some_and(|(_, first)| self.has_room_for(first.size))
            && let Some((_, first)) = self.outside.pop_first()
        {
            self.admit(first);
        }
    }
}
