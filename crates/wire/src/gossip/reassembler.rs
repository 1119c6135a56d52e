//! Reassembles long gossip payloads from their parts.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{MAX_PAYLOAD_BYTES, Part};

/// Most incomplete payloads that are kept.
const MAX_INCOMPLETE: usize = 64;

/// Most incomplete payloads that are kept for one address.
const MAX_INCOMPLETE_PER_SENDER: usize = 4;

/// Time-out for the other parts of a payload.
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Reassembles payloads from their parts. The number of incomplete payloads and their age are limited; when there is no
/// room, the oldest is dropped.
#[derive(Debug, Default)]
pub struct Reassembler {
    /// Oldest first, because all have the same time-out.
    incomplete: VecDeque<IncompletePayload>,
    dropped: u64,
}

#[derive(Debug)]
struct IncompletePayload {
    from: SocketAddr,
    since: Instant,
    message: [u8; 4],
    count: u8,
    /// The parts that have arrived, by index.
    parts: BTreeMap<u8, Vec<u8>>,
}

impl Reassembler {
    /// Adds a part that arrived from `from` at `now`. Returns the payload once it is complete.
    pub fn add(&mut self, from: SocketAddr, part: Part, now: Instant) -> Option<Vec<u8>> {
        self.expire(now);
        if part.parts == 1 {
            return Some(part.payload);
        }
        let same =
            |known: &IncompletePayload| (known.from, known.message, known.count) == (from, part.message, part.parts);
        let Some(at) = self.incomplete.iter().position(same) else {
            let parts = BTreeMap::from([(part.index, part.payload)]);
            self.insert(IncompletePayload { from, since: now, message: part.message, count: part.parts, parts });
            return None;
        };
        let known = self.incomplete.get_mut(at)?;
        known.parts.insert(part.index, part.payload);
        if known.parts.values().map(Vec::len).sum::<usize>() > MAX_PAYLOAD_BYTES {
            self.drop_payload(at);
            return None;
        }
        if known.parts.len() < usize::from(known.count) {
            return None;
        }
        Some(self.incomplete.remove(at)?.parts.into_values().collect::<Vec<_>>().concat())
    }

    /// Returns how many payloads were dropped since the last call, because a part did not arrive or there was no
    /// room.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    fn expire(&mut self, now: Instant) {
        while self
            .incomplete
            .front()
            .is_some_and(|known| now.saturating_duration_since(known.since) >= REASSEMBLY_TIMEOUT)
        {
            self.drop_payload(0);
        }
    }

    fn insert(&mut self, new: IncompletePayload) {
        let mut of_sender =
            self.incomplete.iter().enumerate().filter(|(_, known)| known.from == new.from).map(|(i, _)| i);
        let oldest = of_sender.next();
        if let Some(oldest) = oldest.filter(|_| 1 + of_sender.count() >= MAX_INCOMPLETE_PER_SENDER) {
            self.drop_payload(oldest);
        } else if self.incomplete.len() >= MAX_INCOMPLETE {
            self.drop_payload(0);
        }
        self.incomplete.push_back(new);
    }

    fn drop_payload(&mut self, at: usize) {
        self.dropped += u64::from(self.incomplete.remove(at).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn half(message: u8, index: u8) -> Part {
        Part { message: [message; 4], index, parts: 2, payload: vec![index; 3], by_secondary: false }
    }

    #[test]
    fn parts_of_different_senders_or_messages_are_not_mixed() {
        let (mut reassembler, now) = (Reassembler::default(), Instant::now());
        assert_eq!(reassembler.add(from(1), half(1, 0), now), None);
        assert_eq!(reassembler.add(from(2), half(1, 1), now), None);
        assert_eq!(reassembler.add(from(1), half(2, 1), now), None);
        assert_eq!(reassembler.add(from(1), half(1, 0), now), None, "a part that comes twice does not finish it");
        assert_eq!(reassembler.add(from(1), half(1, 1), now), Some(vec![0, 0, 0, 1, 1, 1]));
    }

    #[test]
    fn parts_that_add_up_to_more_than_a_payload_are_dropped() {
        let (mut reassembler, now) = (Reassembler::default(), Instant::now());
        for index in 0..2 {
            let part = Part { parts: 3, payload: vec![0; MAX_PAYLOAD_BYTES], ..half(1, index) };
            assert_eq!(reassembler.add(from(1), part, now), None);
        }
        assert_eq!((reassembler.incomplete.len(), reassembler.take_dropped()), (0, 1));
    }

    #[test]
    fn a_part_is_dropped_after_the_timeout() {
        let (mut reassembler, start) = (Reassembler::default(), Instant::now());
        assert_eq!(reassembler.add(from(1), half(1, 0), start), None);
        assert_eq!(reassembler.add(from(1), half(1, 1), start + REASSEMBLY_TIMEOUT), None);
        assert_eq!(reassembler.take_dropped(), 1);
        assert_eq!(reassembler.take_dropped(), 0);
    }

    #[test]
    fn incomplete_payloads_are_bounded_per_sender_and_in_total() {
        let (mut reassembler, now) = (Reassembler::default(), Instant::now());
        for message in 0..10 {
            reassembler.add(from(1), half(message, 0), now);
        }
        assert_eq!(reassembler.incomplete.len(), MAX_INCOMPLETE_PER_SENDER);
        assert_eq!(reassembler.add(from(1), half(9, 1), now), Some(vec![0, 0, 0, 1, 1, 1]), "the newest are kept");
        for port in 2..200 {
            reassembler.add(from(port), half(0, 0), now);
        }
        assert_eq!(reassembler.incomplete.len(), MAX_INCOMPLETE);
        assert_eq!(reassembler.take_dropped(), 10 + 198 - 1 - MAX_INCOMPLETE as u64);
    }
}
