//! A peer that speaks gossipsub.

use std::num::NonZeroU32;
use std::sync::Arc;

use libp2p::PeerId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use waystation_observe::metrics::Metrics;
use waystation_security::limiter::ConnectionLimiter;

use super::queue::Queue;
use super::subscriptions::Subscriptions;

/// Maximum number of RPCs, messages and subscriptions that are read from one peer per minute. Over it, reading pauses.
/// Duplicates of messages that others brought first count only here.
const MAX_READ_PER_MINUTE: NonZeroU32 = NonZeroU32::new(12_000).unwrap();

/// Maximum number of messages per minute that may be refused through the peer's own fault. Over it, its stream is
/// closed. It is twice the default limit on messages from one peer.
const MAX_REFUSED_PER_MINUTE: NonZeroU32 = NonZeroU32::new(1_200).unwrap();

/// The state of a gossipsub peer, on all its connections. Only subscriptions to the relay's own topics are kept.
pub struct Subscriber {
    pub peer: PeerId,
    /// Its number, unique among all subscribers.
    pub number: u64,
    /// The messages that wait to be sent to it.
    pub queue: Queue,
    /// Notified when it has opened a stream on another connection, or a connection has ended.
    pub connections_changed: Notify,
    /// Notifies all who wait when it opens a stream.
    pub stream_opened: Notify,
    /// Limits what is read from it.
    pub read_limit: ConnectionLimiter,
    /// Limits its refused messages.
    pub refusal_limit: ConnectionLimiter,
    pub subscriptions: Mutex<Subscriptions>,
}

impl Subscriber {
    pub fn new(peer: PeerId, number: u64, metrics: Arc<Metrics>) -> Self {
        Self {
            peer,
            number,
            queue: Queue::new(metrics),
            connections_changed: Notify::new(),
            stream_opened: Notify::new(),
            read_limit: ConnectionLimiter::new(MAX_READ_PER_MINUTE),
            refusal_limit: ConnectionLimiter::new(MAX_REFUSED_PER_MINUTE),
            subscriptions: Mutex::default(),
        }
    }

    pub fn has_subscriptions(&self) -> bool {
        !self.subscriptions.lock().topics.is_empty()
    }
}
