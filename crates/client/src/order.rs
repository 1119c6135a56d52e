//! Keeps each sender's messages in order during the backlog. It does no I/O.
//!
//! The relay delivers what is in the recipient's region first, although a sender who has changed regions has earlier
//! messages elsewhere. A chunk that has a gap before it in its stream therefore waits, together with its sender's later
//! ones, until the gap is filled or the backlog ends. Other senders do not wait.

use std::collections::{HashMap, VecDeque};

use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{Chunk, MessageId};
use waystation_wire::vauchi::handshake::MAX_HELD;

/// Beyond this many waiting chunks or bytes, the sender of the latest chunk goes on in spite of its gap.
const MAX_CHUNKS: usize = 4096;
const MAX_BYTES: usize = 32_000_000;

/// The most streams whose place is remembered. To forget one only makes its next message wait.
const MAX_STREAMS: usize = 65_536;

/// A decrypted blob.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) blob: BlobId,
    pub(super) from: ClientId,
    pub(super) chunk: Chunk,
}

#[derive(Debug, Default)]
pub(super) struct Order {
    /// The chunks of each sender are in the order in which they were sent.
    waiting: VecDeque<Arrival>,
    bytes: usize,
    /// The sender of the latest chunk. Only its chunks can have become ready.
    latest: Option<ClientId>,
    /// The sequence that has no gap before it, for each stream that this backlog has had.
    expected: HashMap<(ClientId, [u8; 16]), u64>,
    has_backlog_ended: bool,
    /// Whether all chunks go on although the backlog has not ended.
    is_flushing: bool,
}

impl Order {
    pub(super) fn add(&mut self, new: Arrival) {
        if self.waiting.iter().any(|other| other.blob == new.blob) {
            return;
        }
        let id = new.chunk.id;
        let is_in_stream = |other: &Arrival| other.from == new.from && other.chunk.id.stream == id.stream;
        let is_earlier = |other: &Arrival| is_in_stream(other) && other.chunk.id.sequence <= id.sequence;
        let first = self.waiting.iter().rposition(is_earlier).map_or(0, |index| index + 1);
        // Between two streams, only the relay's clocks can tell.
        let is_later =
            |other: &Arrival| is_in_stream(other) || (other.from == new.from && other.blob.time() > new.blob.time());
        let index = self.waiting.range(first..).position(is_later).map_or(self.waiting.len(), |index| first + index);
        (self.bytes, self.latest) = (self.bytes + new.chunk.data.len(), Some(new.from));
        self.waiting.insert(index, new);
    }

    /// Takes a chunk that need not wait any longer. Call [`Order::completed`] first if the last one ended its message.
    pub(super) fn take(&mut self) -> Option<Arrival> {
        let mut index = 0;
        if !self.has_backlog_ended && !self.is_flushing {
            index = self.waiting.iter().position(|arrival| Some(arrival.from) == self.latest)?;
            let (from, id) = (self.waiting[index].from, self.waiting[index].chunk.id);
            if self.has_gap_before(from, id) && self.waiting.len() <= MAX_CHUNKS && self.bytes <= MAX_BYTES {
                return None;
            }
            self.expect(from, id);
        }
        let arrival = self.waiting.remove(index)?;
        self.bytes -= arrival.chunk.data.len();
        self.is_flushing &= !self.waiting.is_empty();
        Some(arrival)
    }

    /// Notes that a message is whole or withdrawn, so that the next one of its stream may follow.
    pub(super) fn completed(&mut self, from: ClientId, id: MessageId) {
        if !self.has_backlog_ended {
            self.expect(from, MessageId { sequence: id.sequence + 1, ..id });
        }
    }

    /// Prepares for the backlog of a new connection, and lists the blobs that it need not deliver. If a handshake
    /// cannot name them all, they stop waiting, or a line that keeps breaking would carry the same ones for ever.
    pub(super) fn begin_backlog(&mut self) -> impl Iterator<Item = BlobId> {
        (self.has_backlog_ended, self.is_flushing) = (false, self.waiting.len() > MAX_HELD);
        self.waiting.iter().map(|arrival| arrival.blob)
    }

    /// Lets all chunks go on, because what is missing now will not come soon.
    pub(super) fn end_backlog(&mut self) {
        (self.has_backlog_ended, self.expected) = (true, HashMap::new());
    }

    fn has_gap_before(&self, from: ClientId, id: MessageId) -> bool {
        match self.expected.get(&(from, id.stream)) {
            Some(expected) => id.sequence > *expected,
            None => id.earlier().is_some_and(|earlier| earlier > 0),
        }
    }

    fn expect(&mut self, from: ClientId, id: MessageId) {
        if self.expected.len() >= MAX_STREAMS {
            self.expected.clear();
        }
        let expected = self.expected.entry((from, id.stream)).or_default();
        *expected = id.sequence.max(*expected);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use waystation_wire::blob::Kind;

    /// Adds whole messages, each given by its sender and sequence, and returns the sequences that are handed over.
    fn pass(order: &mut Order, messages: impl IntoIterator<Item = (u8, u64)>, data: &Bytes) -> Vec<u64> {
        let mut taken = take_all(order);
        for (sender, sequence) in messages {
            let blob = format!("00000000-0000-7000-8000-{sender:02x}{sequence:010x}").parse().unwrap();
            let id = MessageId { stream: [0; 16], sequence };
            let chunk = Chunk { kind: Kind::Message, id, total: data.len(), offset: 0, data: data.clone() };
            order.add(Arrival { blob, from: ClientId([sender; 32]), chunk });
            taken.extend(take_all(order));
        }
        taken
    }

    fn take_all(order: &mut Order) -> Vec<u64> {
        let next = || order.take().inspect(|it| order.completed(it.from, it.chunk.id)).map(|it| it.chunk.id.sequence);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_gap_holds_back_only_its_sender_until_it_is_filled_or_the_backlog_ends() {
        let (mut order, data) = (Order::default(), Bytes::new());
        assert_eq!(pass(&mut order, [(1, 2), (1, 3), (1, 6), (2, 1000), (1, 5), (1, 2)], &data), [1000]);
        assert_eq!(pass(&mut order, [(1, 0), (1, 1)], &data), [0, 1, 2, 3]);
        assert_eq!(order.begin_backlog().count(), 2);
        assert!(take_all(&mut order).is_empty());
        order.end_backlog();
        assert_eq!(pass(&mut order, [(1, 9)], &data), [5, 6, 9]);
    }

    #[test]
    fn a_sender_who_exceeds_a_bound_goes_on_and_the_others_keep_their_order() {
        for (count, bytes) in [(MAX_CHUNKS as u64, 0), (3, MAX_BYTES / 3)] {
            let (mut order, data) = (Order::default(), Bytes::from(vec![0; bytes]));
            assert!(pass(&mut order, (1..count).map(|sequence| (2, sequence)).chain([(1, 1)]), &data).is_empty());
            assert!(pass(&mut order, [(2, count)], &data).into_iter().eq(1..=count));
            assert_eq!(pass(&mut order, [(1, 0)], &data), [0, 1]);
        }
    }

    #[test]
    fn chunks_that_a_new_connection_would_deliver_again_stop_waiting() {
        let (mut order, count) = (Order::default(), MAX_HELD as u64 + 1);
        assert!(pass(&mut order, (1..=count).map(|sequence| (1, sequence)), &Bytes::new()).is_empty());
        drop(order.begin_backlog());
        assert!(pass(&mut order, [(2, 1)], &Bytes::new()).into_iter().eq(1..=count));
    }
}
