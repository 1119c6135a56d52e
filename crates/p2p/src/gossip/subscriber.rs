//! A peer that speaks gossipsub.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use libp2p::PeerId;
use tokio::sync::Notify;

use waystation_observe::metrics::Metrics;
use waystation_security::limiter::ConnectionLimiter;

use super::queue::Queue;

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
    /// One bit per topic.
    topics: AtomicU32,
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
            topics: AtomicU32::new(0),
        }
    }

    /// Whether it has subscribed to the topic with this index.
    pub fn is_subscribed(&self, topic: usize) -> bool {
        self.topics.load(Ordering::Relaxed) & bit(topic) != 0
    }

    /// Adds or cancels a subscription. Returns whether this changes anything.
    pub fn set_subscribed(&self, topic: usize, subscribed: bool) -> bool {
        let bit = bit(topic);
        let before = if subscribed {
            self.topics.fetch_or(bit, Ordering::Relaxed)
        } else {
            self.topics.fetch_and(!bit, Ordering::Relaxed)
        };
        (before & bit != 0) != subscribed
    }

    pub fn subscriptions(&self) -> u32 {
        self.topics.load(Ordering::Relaxed).count_ones()
    }
}

fn bit(topic: usize) -> u32 {
    u32::try_from(topic).ok().and_then(|topic| 1_u32.checked_shl(topic)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_has_its_own_subscription() {
        let subscriber = Subscriber::new(PeerId::random(), 0, Metrics::new());
        assert!(
            subscriber.set_subscribed(0, true)
                && subscriber.set_subscribed(31, true)
                && !subscriber.set_subscribed(31, true)
        );
        assert_eq!([0, 1, 31, 32].map(|topic| subscriber.is_subscribed(topic)), [true, false, true, false]);
        assert_eq!(subscriber.subscriptions(), 2);
        assert!(
            subscriber.set_subscribed(0, false) && !subscriber.set_subscribed(0, false) && !subscriber.is_subscribed(0)
        );
    }
}
