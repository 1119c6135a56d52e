//! Why a valid message is refused, or does not reach a subscriber.

use waystation_observe::log_limiter::once_a_minute;
use waystation_observe::metrics::Metrics;
use waystation_observe::refusals;
use waystation_observe::refusals::Refusal;
use waystation_wire::p2p::pubsub::MessageError;

/// The name of the subscribers' queues in the metrics.
pub const QUEUE: &str = "gossip";

/// Logs what to change, because the protocol cannot tell a peer of a refusal.
pub fn advise(advice: &'static str) {
    if let Some(left_out) = once_a_minute(advice) {
        tracing::warn!(left_out, "dropped libp2p gossip: {advice}");
    }
}

pub const UNSIGNED: &str = "a message is unsigned, or lacks a source or a sequence number of up to 8 bytes. Use the \
    signature policy StrictSign, and in rust-libp2p gossipsub instead of floodsub";
pub const TOO_LARGE: &str = "a message is larger than 1 MiB. Publish smaller ones, or send the data over a circuit";
pub const TOO_LARGE_FOR_RUST: &str = "a message is too large for a rust-libp2p subscriber. Publish at most 64 KiB, \
    or 2 KiB if it uses floodsub";
pub const TOO_MANY: &str = "a peer has too many topics, or messages in one RPC. Keep both to 1,000";

refusals! {
    /// The limit on subscriptions by pattern that is reached.
    pub enum OverQuota {
        Peer = "peer_topics";
        Address = "address_topics";
        Node = "node_topics";
    }
}

impl OverQuota {
    pub fn advice(self) -> &'static str {
        match self {
            Self::Peer => TOO_MANY,
            Self::Address => "an address or subject has too many subscriptions. Raise RELAY_MEMORY_BYTES",
            Self::Node => "this node has too many subscriptions. Raise RELAY_MEMORY_BYTES, or add nodes",
        }
    }
}

refusals! {
    /// The limit on received messages that is exhausted.
    pub enum OverRate {
        PeerRate = "peer_rate", "RELAY_P2P_GOSSIP_RATE_LIMIT";
        PeerBytes = "peer_bytes", "RELAY_P2P_GOSSIP_BYTES";
        AddressRate = "address_rate", "RELAY_P2P_GOSSIP_ADDRESS_RATE_LIMIT";
        AddressBytes = "address_bytes", "RELAY_P2P_GOSSIP_ADDRESS_BYTES";
    }
}

refusals! {
    /// Why an RPC is skipped unread.
    pub enum SkipReason {
        TooLarge = "too_large";
        /// Other large RPCs fill the memory for them.
        Memory = "memory";
    }
}

refusals! {
    /// Why subscribers miss a message.
    pub enum DropReason {
        SendRate = "send_rate", "RELAY_P2P_GOSSIP_SEND_BYTES";
        SendShare = "send_share", "RELAY_P2P_GOSSIP_SEND_BYTES";
        Memory = "memory", "RELAY_P2P_GOSSIP_QUEUE_BYTES";
        Old = "old";
        Full = "full";
        /// The queue is paused or closed.
        Shut = "shut";
        Slow = "slow";
        Broken = "broken";
        /// The subscriber accepts no stream.
        Refused = "refused";
        /// The subscriber would end its stream at a message of this size.
        TooLarge = "too_large";
    }
}

impl DropReason {
    /// Counts a dropped message, and logs the setting behind it.
    pub fn count(self, metrics: &Metrics) {
        metrics.drop_one(QUEUE, self.label());
        metrics.refusal_log.log(&self, None);
    }
}

refusals! {
    /// Why a published message is not forwarded, whoever sends it.
    pub enum InvalidMessage {
        Malformed = "malformed";
        Source = "source";
        Number = "number";
        /// It has no topic, several, or one that the relay does not have.
        Topic = "topic", "RELAY_P2P_GOSSIP_TOPICS";
        Unsigned = "unsigned";
        Signature = "signature";
        TooLarge = "too_large";
        Duplicate = "duplicate";
    }
}

impl From<MessageError> for InvalidMessage {
    fn from(error: MessageError) -> Self {
        match error {
            MessageError::Malformed => Self::Malformed,
            MessageError::Source => Self::Source,
            MessageError::Number => Self::Number,
            MessageError::Topic => Self::Topic,
            MessageError::Unsigned => Self::Unsigned,
            MessageError::TooLarge => Self::TooLarge,
        }
    }
}
