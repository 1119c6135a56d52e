//! Keeps the messages to one recipient in order. It does no I/O.
//!
//! Messages of one chunk follow each other without a wait, as a *chain*, in which the relay stores a blob only if it
//! has stored the one before. After a refusal, the rest of the chain comes back, and a new one starts at the first
//! message. A message of several chunks has the lane to itself, because its chunks may be stored in any order.

use std::collections::VecDeque;

use crate::error::Error;
use waystation_platform::time;
use waystation_wire::blob::MessageId;
use waystation_wire::vauchi::payload::Chain;

#[derive(Debug)]
pub(super) struct Lane {
    next_id: MessageId,
    /// The numbers of the messages that have not ended for this recipient, in ascending order.
    queue: VecDeque<u64>,
    /// The unanswered blobs of the chain, and the number of the last one's message.
    chained: usize,
    last_chained: u64,
    is_broken: bool,
    /// The most unanswered blobs. It starts again at one after a break, or each attempt would cause many refusals.
    window: usize,
    /// The first message that has failed, if that is to stop the later ones.
    failure: Option<(u64, Error)>,
    /// Whether the user has been told that the mailbox is full.
    pub(super) has_warned: bool,
}

impl Default for Lane {
    fn default() -> Self {
        Self {
            next_id: MessageId::first(time::now()),
            queue: VecDeque::new(),
            chained: 0,
            last_chained: 0,
            is_broken: false,
            window: usize::MAX,
            failure: None,
            has_warned: false,
        }
    }
}

impl Lane {
    pub(super) fn take_id(&mut self) -> MessageId {
        let next = MessageId { sequence: self.next_id.sequence + 1, ..self.next_id };
        std::mem::replace(&mut self.next_id, next)
    }

    pub(super) fn add(&mut self, number: u64) {
        self.queue.push_back(number);
    }

    /// Removes a message that has ended, and has no unanswered blob.
    pub(super) fn remove(&mut self, number: u64) {
        self.queue.binary_search(&number).ok().and_then(|index| self.queue.remove(index));
    }

    /// Whether forgetting the lane would only make the next message begin a new stream.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.failure.is_none()
    }

    /// Returns the message that is the next to send.
    pub(super) fn turn(&self) -> Option<u64> {
        match self.chained {
            0 => self.queue.front().copied(),
            _ if self.is_broken || self.chained >= self.window => None,
            _ => self.queue.get(self.queue.partition_point(|number| *number <= self.last_chained)).copied(),
        }
    }

    /// Whether a message may send a frame now. Only one that has the whole message can join a chain.
    pub(super) fn admits(&self, number: u64, is_whole: bool) -> bool {
        self.turn() == Some(number) && (is_whole || self.chained == 0)
    }

    /// Adds a message to the chain, and returns its place there.
    pub(super) fn chain(&mut self, number: u64) -> Chain {
        (self.chained, self.last_chained) = (self.chained + 1, number);
        if self.chained == 1 { Chain::Start } else { Chain::Continue }
    }

    /// Takes the oldest blob out of the chain. Returns whether an earlier one had broken the chain.
    pub(super) fn unchain(&mut self, is_stored: bool) -> bool {
        self.chained -= 1;
        self.window = if is_stored { self.window.saturating_add(1) } else { 1 };
        let is_broken = self.chained > 0 && (self.is_broken || !is_stored);
        std::mem::replace(&mut self.is_broken, is_broken)
    }

    /// Notes a failure. New messages get a new stream, because a recipient would wait for the number that is missing.
    pub(super) fn fail(&mut self, number: u64, error: &Error, stops_later: bool) {
        self.next_id = MessageId::first(time::now());
        if stops_later && self.failure.as_ref().is_none_or(|(first, _)| number < *first) {
            self.failure = Some((number, error.clone()));
        }
    }

    /// Returns the error of a message that an earlier failure stops.
    pub(super) fn stops(&self, number: u64) -> Option<Error> {
        let (_, error) = self.failure.as_ref().filter(|(first, _)| *first < number)?;
        Some(Error::EarlierFailed(error.clone().into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_all(lane: &mut Lane) -> Vec<(u64, Chain)> {
        std::iter::from_fn(|| lane.turn().map(|number| (number, lane.chain(number)))).collect()
    }

    #[test]
    fn after_a_refusal_the_chain_drains_and_starts_again_with_one_blob() {
        let mut lane = Lane::default();
        (1..=4).for_each(|number| lane.add(number));
        assert_eq!(send_all(&mut lane).len(), 4);
        assert!(!lane.unchain(true));
        lane.remove(1);
        lane.add(5);
        for was_broken in [false, true, true] {
            assert_eq!(lane.turn().is_none(), was_broken);
            assert_eq!(lane.unchain(false), was_broken);
        }
        assert_eq!(send_all(&mut lane), [(2, Chain::Start)]);
        lane.unchain(true);
        lane.remove(2);
        assert_eq!(send_all(&mut lane), [(3, Chain::Start), (4, Chain::Continue)]);
    }

    #[test]
    fn a_message_of_several_chunks_waits_for_the_chain_and_holds_up_the_next() {
        let mut lane = Lane::default();
        (1..=3).for_each(|number| lane.add(number));
        lane.chain(1);
        assert!(!lane.admits(2, false) && !lane.admits(3, true));
        lane.unchain(true);
        lane.remove(1);
        assert!(lane.admits(2, false) && !lane.admits(3, true));
    }
}
