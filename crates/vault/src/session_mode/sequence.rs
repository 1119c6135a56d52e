//! Sequence numbers of a session's messages, which show when one is lost between two nodes.

/// The sequence numbers of one endpoint of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SequenceNumbers {
    sent: u64,
    received: u64,
}

impl SequenceNumbers {
    /// The number of the next message that this endpoint sends.
    pub fn send(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    /// Records a message from the other endpoint. Returns false if an earlier one is missing.
    pub fn receive(&mut self, seq: u64) -> bool {
        let next = seq == self.received + 1;
        self.received += u64::from(next);
        next
    }

    /// Number of messages that this endpoint has sent.
    pub fn sent(self) -> u64 {
        self.sent
    }

    /// Whether this endpoint has received all of the `sent` messages of the other.
    pub fn has_received(self, sent: u64) -> bool {
        self.received == sent
    }
}
