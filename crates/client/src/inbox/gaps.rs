//! Counts the messages that are missing directly before one that has arrived. It does no I/O.
//!
//! The inbox remembers nothing of earlier runs. So the messages before the first one that it sees of a stream count as
//! missing only if the backlog was incomplete, or if the stream is too young for an earlier run to have handled any.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use waystation_crypto::identity::ClientId;
use waystation_domain::clock::Millis;
use waystation_wire::blob::MessageId;

/// The most streams, and the most gaps in each, that are remembered.
const MAX_STREAMS: usize = 65_536;
const MAX_GAPS: usize = 16;

/// A sender whose clock is further ahead of the relay's than this says nothing about the age of its stream.
const MAX_SKEW: Duration = Duration::from_secs(5);

struct Stream {
    /// The sequence after the highest that has arrived.
    next: u64,
    gaps: Vec<Range<u64>>,
}

#[derive(Default)]
pub(super) struct Gaps {
    streams: HashMap<(ClientId, [u8; 16]), Stream>,
    /// The time by the relay's clock since which all streams are remembered.
    pub(super) known_since: Option<Millis>,
    pub(super) is_backlog_incomplete: bool,
}

impl Gaps {
    /// Notes a message that the relay has stored at this time, and returns the number that are missing before it.
    pub(super) fn arrived(&mut self, from: ClientId, id: MessageId, stored_at: Millis) -> u64 {
        // Other streams, such as those of replies, are not numbered one by one.
        let Some(earlier) = id.earlier() else { return 0 };
        if self.streams.len() >= MAX_STREAMS {
            self.streams.clear();
            self.known_since = self.known_since.max(Some(stored_at));
        }
        let began_at = Millis(id.sequence / 1000);
        let is_young = self.known_since.is_some_and(|since| (since..=stored_at.plus(MAX_SKEW)).contains(&began_at));
        let next = if is_young || self.is_backlog_incomplete { id.sequence - earlier } else { id.sequence };
        self.streams.entry((from, id.stream)).or_insert(Stream { next, gaps: Vec::new() }).add(id.sequence)
    }
}

impl Stream {
    fn add(&mut self, sequence: u64) -> u64 {
        if let Some(index) = self.gaps.iter().position(|gap| gap.contains(&sequence)) {
            let gap = self.gaps.remove(index);
            self.add_gap(sequence + 1..gap.end);
            self.add_gap(gap.start..sequence);
        }
        self.add_gap(self.next..sequence);
        self.next = self.next.max(sequence + 1);
        self.gaps.iter().find(|gap| gap.end == sequence).map_or(0, |gap| gap.end - gap.start)
    }

    fn add_gap(&mut self, gap: Range<u64>) {
        if !gap.is_empty() {
            self.gaps.push(gap);
        }
        if self.gaps.len() > MAX_GAPS {
            self.gaps.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGAN_AT: Millis = Millis(1_000_000);

    fn missing<const N: usize>(mut gaps: Gaps, numbers: [u64; N]) -> [u64; N] {
        let id = |number| MessageId { stream: [0; 16], sequence: BEGAN_AT.0 * 1000 + number };
        numbers.map(|number| gaps.arrived(ClientId([1; 32]), id(number), BEGAN_AT))
    }

    #[test]
    fn a_gap_is_reported_until_it_is_filled() {
        assert_eq!(missing(Gaps::default(), [0, 1, 5, 6, 5, 3, 5, 2, 4, 5]), [0, 0, 3, 0, 3, 1, 1, 0, 0, 0]);
    }

    #[test]
    fn the_first_messages_are_missing_unless_an_earlier_run_may_have_handled_them() {
        let since = |millis| Gaps { known_since: Some(BEGAN_AT.shifted(millis)), ..Gaps::default() };
        assert_eq!(missing(since(1), [2, 4]), [0, 1]);
        assert_eq!(missing(since(-1), [2, 4]), [2, 1]);
        assert_eq!(missing(Gaps { is_backlog_incomplete: true, ..since(1) }, [2, 0, 1]), [2, 0, 0]);
    }
}
