//! Joins chunks into messages, and recognises the chunks of messages that have been handled already. It does no I/O.
//!
//! Chunks may arrive in any order, twice, and cut in different ways. Memory grows only with the chunks that arrive, so
//! a sender gains nothing by announcing a huge message.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use bytes::Bytes;

use super::message::Message;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{Chunk, MessageId};

/// Limit of the memory for incomplete messages, in bytes.
const MAX_INCOMPLETE_BYTES: usize = 256_000_000;

/// Each chunk counts this much beyond its data against that limit, which also bounds the number of chunks.
const ENTRY_BYTES: usize = 1024;

/// The most messages that are remembered for having lost a chunk. Beyond that, any message may be one of them.
const MAX_DROPPED: usize = 65_536;

/// Number of handled messages that are remembered. The relay's own tombstones cover older duplicates.
const MAX_HANDLED: usize = 100_000;

/// A message of which some chunks are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incomplete {
    /// The sender.
    pub from: ClientId,
    /// The bytes that have arrived without a gap, from the message's beginning.
    pub received: usize,
    /// The size of the whole message.
    pub total: usize,
}

/// The result of adding a chunk.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Added {
    Incomplete(Incomplete),
    Complete(Message),
    /// These blobs can be deleted, because their message has been handled or its sender has withdrawn it.
    Obsolete(BTreeSet<BlobId>),
    /// The chunk was dropped because of [`MAX_INCOMPLETE_BYTES`].
    NoRoom,
}

/// The sender, the id and the size of a message. With the size in the key, all chunks of an assembly agree on it.
type Key = (ClientId, MessageId, usize);

#[derive(Debug, Default)]
struct Assembly {
    /// The message's beginning, as far as it has no gap.
    start: Vec<u8>,
    /// The chunks behind the first gap, by offset.
    later: BTreeMap<usize, Bytes>,
    blobs: BTreeSet<BlobId>,
    counted_bytes: usize,
}

impl Assembly {
    fn add(&mut self, offset: usize, data: Bytes) {
        if self.later.get(&offset).is_none_or(|known| known.len() < data.len()) {
            self.later.insert(offset, data);
        }
        while let Some(next) = self.later.first_entry().filter(|next| *next.key() <= self.start.len()) {
            let (offset, data) = next.remove_entry();
            self.start.extend_from_slice(data.get(self.start.len() - offset..).unwrap_or_default());
        }
    }
}

/// The incomplete messages of one recipient, and the ids of the latest handled ones.
#[derive(Debug, Default)]
pub(super) struct Assembler {
    assemblies: HashMap<Key, Assembly>,
    counted_bytes: usize,
    /// The messages of which a chunk has found no room. They may be whole at the relay.
    dropped: HashSet<Key>,
    handled: HashSet<(ClientId, MessageId)>,
    handled_in_order: VecDeque<(ClientId, MessageId)>,
}

impl Assembler {
    /// Adds the chunk that `from` has sent in `blob`.
    pub(super) fn add(&mut self, blob: BlobId, from: ClientId, chunk: Chunk) -> Added {
        let key = (from, chunk.id, chunk.total);
        if chunk.is_withdrawal() || self.handled.contains(&(from, chunk.id)) {
            self.mark_handled(from, chunk.id);
            let mut blobs = self.remove(&key).blobs;
            blobs.insert(blob);
            return Added::Obsolete(blobs);
        }
        if chunk.data.len() == chunk.total {
            let mut message = Message::from_chunk(blob, from, chunk);
            message.blobs.append(&mut self.remove(&key).blobs);
            return Added::Complete(message);
        }
        let Chunk { id, total, offset, data, .. } = chunk;
        let cost = data.len() + ENTRY_BYTES;
        if self.counted_bytes + cost > MAX_INCOMPLETE_BYTES {
            if self.dropped.len() < MAX_DROPPED {
                self.dropped.insert(key);
            }
            return Added::NoRoom;
        }
        let assembly = self.assemblies.entry(key).or_default();
        if assembly.blobs.insert(blob) {
            assembly.add(offset, data);
            assembly.counted_bytes += cost;
            self.counted_bytes += cost;
        }
        if assembly.start.len() < total {
            return Added::Incomplete(Incomplete { from, received: assembly.start.len(), total });
        }
        let Assembly { start, blobs, .. } = self.remove(&key);
        Added::Complete(Message::new(from, id, start.into(), blobs))
    }

    /// Whether the message of a chunk is being assembled, or has been handled.
    pub(super) fn knows(&self, from: ClientId, chunk: &Chunk) -> bool {
        self.assemblies.contains_key(&(from, chunk.id, chunk.total)) || self.handled.contains(&(from, chunk.id))
    }

    /// Remembers that a message needs no more handling, so that its duplicates are [`Added::Obsolete`].
    pub(super) fn mark_handled(&mut self, from: ClientId, id: MessageId) {
        if self.handled.insert((from, id)) {
            self.handled_in_order.push_back((from, id));
        }
        if self.handled.len() > MAX_HANDLED
            && let Some(oldest) = self.handled_in_order.pop_front()
        {
            self.handled.remove(&oldest);
        }
    }

    /// Lists the messages of which chunks are missing.
    pub(super) fn incomplete(&self) -> impl Iterator<Item = Incomplete> {
        self.assemblies.iter().map(|(&(from, _, total), each)| Incomplete { from, received: each.start.len(), total })
    }

    /// Lists the blobs of the incomplete messages.
    pub(super) fn held_blobs(&self) -> impl Iterator<Item = BlobId> {
        self.assemblies.values().flat_map(|assembly| assembly.blobs.iter().copied())
    }

    /// Whether a chunk has found no room since the last call of [`Assembler::clear`].
    pub(super) fn has_dropped_chunk(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Forgets all incomplete messages, and returns the blobs of those of which no chunk was dropped.
    pub(super) fn clear(&mut self) -> Vec<BlobId> {
        let dropped = std::mem::take(&mut self.dropped);
        self.counted_bytes = 0;
        let lacks_no_room = |key: &Key| dropped.len() < MAX_DROPPED && !dropped.contains(key);
        self.assemblies.drain().filter(|(key, _)| lacks_no_room(key)).flat_map(|(_, it)| it.blobs).collect()
    }

    fn remove(&mut self, key: &Key) -> Assembly {
        let assembly = self.assemblies.remove(key).unwrap_or_default();
        self.counted_bytes -= assembly.counted_bytes;
        assembly
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use proptest::prelude::*;

    use super::*;
    use waystation_wire::blob::Kind;

    const ALICE: ClientId = ClientId([1; 32]);
    const TEXT: Bytes = Bytes::from_static(b"abcdefghijklmnopqrst");

    fn blob(number: usize) -> BlobId {
        format!("00000000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    fn id(sequence: usize) -> MessageId {
        MessageId { stream: [0; 16], sequence: sequence as u64 }
    }

    fn chunk(range: Range<usize>) -> Chunk {
        Chunk { kind: Kind::Message, id: id(0), total: TEXT.len(), offset: range.start, data: TEXT.slice(range) }
    }

    proptest! {
        #[test]
        fn a_message_is_complete_exactly_when_its_chunks_cover_it(
            cuts in prop::collection::vec((0..20_usize, 1..12_usize), 40),
        ) {
            let (mut assembler, mut covered) = (Assembler::default(), [false; 20]);
            for (number, (start, length)) in cuts.into_iter().enumerate() {
                let range = start..TEXT.len().min(start + length);
                covered[range.clone()].fill(true);
                let added = assembler.add(blob(number), ALICE, chunk(range));
                prop_assert_eq!(matches!(added, Added::Complete(_)), covered == [true; 20]);
                if let Added::Complete(message) = added {
                    prop_assert_eq!((message.data, message.blobs.len()), (TEXT, number + 1));
                    prop_assert_eq!(assembler.counted_bytes, 0);
                    break;
                }
            }
        }
    }

    #[test]
    fn another_sender_can_neither_complete_nor_withdraw_a_message() {
        let mut assembler = Assembler::default();
        assembler.add(blob(1), ALICE, chunk(0..10));
        assert!(matches!(assembler.add(blob(2), ClientId([2; 32]), chunk(10..20)), Added::Incomplete(_)));
        assert_eq!(assembler.add(blob(3), ClientId([3; 32]), chunk(0..0)), Added::Obsolete([blob(3)].into()));
        assert_eq!(assembler.add(blob(4), ALICE, chunk(0..0)), Added::Obsolete([blob(1), blob(4)].into()));
        assert_eq!(assembler.add(blob(5), ALICE, chunk(10..20)), Added::Obsolete([blob(5)].into()));
    }

    #[test]
    fn incomplete_messages_are_bounded_and_leave_whole_ones_through() {
        let mut assembler = Assembler::default();
        let data = Bytes::from(vec![0; 1_000_000 - ENTRY_BYTES]);
        let beyond_gap =
            |number| Chunk { id: id(number), total: 2_000_000, offset: 1, data: data.clone(), ..chunk(0..0) };
        for number in 1..=256 {
            assert!(matches!(assembler.add(blob(number), ALICE, beyond_gap(number)), Added::Incomplete(_)));
        }
        assert_eq!(assembler.add(blob(257), ALICE, beyond_gap(257)), Added::NoRoom);
        assert!(matches!(assembler.add(blob(0), ALICE, chunk(0..20)), Added::Complete(_)));
        assert_eq!(assembler.add(blob(258), ALICE, Chunk { offset: 1_000_000, ..beyond_gap(1) }), Added::NoRoom);
        assert_eq!(assembler.clear().len(), 255, "a message that may be whole at the relay is offered for deletion");
        assert!(matches!(assembler.add(blob(257), ALICE, beyond_gap(257)), Added::Incomplete(_)));
    }

    #[test]
    fn only_the_latest_handled_messages_are_remembered() {
        let mut assembler = Assembler::default();
        (0..MAX_HANDLED).for_each(|number| assembler.mark_handled(ALICE, id(number)));
        assert!(matches!(assembler.add(blob(1), ALICE, chunk(0..20)), Added::Obsolete(_)));
        assembler.mark_handled(ALICE, id(MAX_HANDLED));
        assert!(matches!(assembler.add(blob(1), ALICE, chunk(0..20)), Added::Complete(_)));
    }
}
