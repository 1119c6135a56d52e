//! The message of the failure detector.
//!
//! ```text
//! an ACK of the gossip library without changes 5 | heartbeat, in Protocol Buffers
//! ```
//!
//! The library sends nothing after the end of a message, so this prefix tells heartbeats from its messages.

use std::time::Duration;

use prost::Message;

/// The library's magic number, its version 1, the type ACK, and the end of a list of changes.
const EMPTY_ACK: [u8; 5] = [0x53, 0xb0, 1, 2, 0];

/// Most questions, and most answers, in one heartbeat. A report has at most 28 bytes, so both fit into one payload.
pub const MAX_REPORTS: usize = 1024;

/// A sign of life. Nodes are named by a hash of their identity in gossip.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Heartbeat {
    /// The sender.
    #[prost(fixed64, tag = "1")]
    pub from: u64,
    /// The receiver, or zero if the sender knows only its address.
    #[prost(fixed64, tag = "2")]
    pub to: u64,
    /// Grows with each heartbeat of the sender, so that a replayed one proves nothing.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// A hash of the sender's live nodes and the versions of their metadata.
    #[prost(fixed64, tag = "4")]
    pub summary: u64,
    /// Whether the receiver is to answer at once.
    #[prost(bool, tag = "5")]
    pub is_probe: bool,
    /// How often the sender has declared the receiver dead.
    #[prost(uint32, tag = "6")]
    pub deaths: u32,
    /// The largest `deaths` that the sender has got from the receiver.
    #[prost(uint32, tag = "7")]
    pub deaths_seen: u32,
    /// Nodes of which the sender wants news.
    #[prost(message, repeated, tag = "8")]
    pub questions: Vec<Report>,
    /// News of nodes that the receiver has asked about.
    #[prost(message, repeated, tag = "9")]
    pub answers: Vec<Report>,
}

/// The sender's knowledge of a third node.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Report {
    /// The node.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// The number of its latest known heartbeat.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// How long it has been silent, in milliseconds.
    #[prost(uint32, tag = "3")]
    silence_ms: u32,
}

impl Report {
    /// Reports that `node` has been silent for `silence`, and that `number` is its latest known heartbeat.
    #[must_use]
    pub fn new(node: u64, number: u64, silence: Duration) -> Self {
        Self { node, number, silence_ms: u32::try_from(silence.as_millis()).unwrap_or(u32::MAX) }
    }

    /// How long the node has been silent.
    #[must_use]
    pub fn silence(&self) -> Duration {
        Duration::from_millis(self.silence_ms.into())
    }
}

impl Heartbeat {
    /// The payload of a datagram.
    pub(super) fn to_payload(&self) -> Vec<u8> {
        [&EMPTY_ACK[..], &self.encode_to_vec()].concat()
    }

    /// Reads the payload of a datagram. Returns `None` if it is a message of the gossip library.
    pub(super) fn from_payload(payload: &[u8]) -> Option<Result<Self, prost::DecodeError>> {
        payload.strip_prefix(&EMPTY_ACK).filter(|rest| !rest.is_empty()).map(Self::decode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_wire::gossip::MAX_PAYLOAD_BYTES;

    fn heartbeat() -> Heartbeat {
        let report = |node| vec![Report::new(node, 9, Duration::from_millis(10))];
        let (questions, answers) = (report(7), report(8));
        Heartbeat {
            from: 1,
            to: 2,
            number: 3,
            summary: 4,
            is_probe: true,
            deaths: 5,
            deaths_seen: 6,
            questions,
            answers,
        }
    }

    #[test]
    fn the_format_stays_as_other_releases_read_it() {
        let payload = hex::decode(concat!(
            "53b0010200090100000000000000110200000000000000180321040000000000000028013005",
            "3806420d0907000000000000001009180a4a0d0908000000000000001009180a"
        ))
        .unwrap();
        assert_eq!(heartbeat().to_payload(), payload);
        assert_eq!(Heartbeat::from_payload(&payload), Some(Ok(heartbeat())));
        assert_eq!(Heartbeat::from_payload(&EMPTY_ACK), None);
    }

    #[test]
    fn the_longest_heartbeat_can_be_sealed() {
        let reports = vec![Report::new(u64::MAX, u64::MAX, Duration::MAX); MAX_REPORTS];
        let longest = Heartbeat { questions: reports.clone(), answers: reports, ..heartbeat() };
        assert!(longest.to_payload().len() <= MAX_PAYLOAD_BYTES);
    }
}
