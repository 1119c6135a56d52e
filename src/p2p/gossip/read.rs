//! Reads and checks the messages of one peer.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use libp2p::Stream;

use crate::observe::refusals::Refusal;
use crate::p2p::framing;
use crate::p2p::refusal::StreamRefusal;
use crate::p2p::streams::Connection;
use crate::runtime::time;
use crate::wire::p2p::pubsub::{self, InvalidMessage, MAX_READ_BYTES, Published, Rpc};

use super::refusal::OverRate;
use super::subscriber::Subscriber;
use super::{Gossip, signature};

/// Time-out for the rest of an RPC, once its first byte has arrived.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of messages in one RPC. Stock peers send one per RPC, and more only in answers to requests that the
/// relay never sends.
const MAX_MESSAGES: usize = 64;

/// Maximum number of subscriptions in one RPC. Stock peers send all of theirs in one, also for topics that the relay
/// does not have.
const MAX_SUBSCRIPTIONS: usize = 1024;

/// Pause before a peer over its rate limit is read again.
const PAUSE: Duration = Duration::from_millis(100);

/// Why a message of a peer is not forwarded.
enum Refused {
    Invalid(InvalidMessage),
    OverRate(OverRate),
}

impl Gossip {
    /// Reads RPCs from a peer until its stream ends or an RPC is invalid.
    pub(super) async fn read(
        &self,
        connection: &Connection,
        subscriber: &Arc<Subscriber>,
        mut stream: Stream,
    ) -> Result<(), StreamRefusal> {
        while let Some(rpc) = framing::read_next(&mut stream, MAX_READ_BYTES, MESSAGE_TIMEOUT).await.transpose() {
            // An invalid RPC is charged like a message.
            let rpc = rpc.and_then(parse).inspect_err(|_| self.charge(connection, 0).unwrap_or_default())?;
            let parts = NonZeroU32::MIN.saturating_add(rpc.messages.len() as u32 + rpc.subscriptions.len() as u32);
            while !subscriber.read_limit.check_many(parts) {
                tokio::time::sleep(PAUSE).await;
            }
            self.handle_rpc(connection, subscriber, rpc)?;
        }
        Ok(())
    }

    /// Handles an RPC. Fails if too many messages of the peer have been refused.
    fn handle_rpc(&self, connection: &Connection, subscriber: &Arc<Subscriber>, rpc: Rpc) -> Result<(), StreamRefusal> {
        let metrics = &self.inner.context.metrics;
        for subscription in rpc.subscriptions {
            // Subscriptions to topics that the relay does not have are ignored.
            if let Some(topic) = self.topic(&subscription.topic) {
                self.inner.subscribers.set_subscribed(subscriber, topic, subscription.subscribe);
            }
        }
        for message in rpc.messages {
            let Err(refused) = self.handle_message(connection, message) else { continue };
            // A peer is not to blame for duplicates, nor for limits that it shares with others at its address.
            let (refusal, is_to_blame): (&dyn Refusal, _) = match &refused {
                Refused::Invalid(invalid) => (invalid, *invalid != InvalidMessage::Duplicate),
                Refused::OverRate(limit) => (limit, matches!(limit, OverRate::PeerRate | OverRate::PeerBytes)),
            };
            metrics.refuse(&metrics.p2p.gossip_refused, refusal, connection.address);
            if is_to_blame && !self.is_trusted(connection) && !subscriber.refusal_limit.check() {
                return Err(StreamRefusal::RefusedMuch);
            }
        }
        Ok(())
    }

    /// Checks a message, and forwards it. The peer that sent it need not be its source.
    fn handle_message(&self, connection: &Connection, bytes: Bytes) -> Result<(), Refused> {
        let length = bytes.len();
        let read = self.read_message(bytes);
        // Peers also pass on messages that the relay already has from others. They are not charged for these.
        if read.as_ref().is_ok_and(|(_, message)| self.inner.seen.contains(message)) {
            return Err(Refused::Invalid(InvalidMessage::Duplicate));
        }
        self.charge(connection, length).map_err(Refused::OverRate)?;
        let (topic, message) = read.map_err(Refused::Invalid)?;
        let source = signature::signer(&message).ok_or(Refused::Invalid(InvalidMessage::Signature))?;
        self.record(&message).map_err(Refused::Invalid)?;
        self.inner.context.metrics.p2p.gossip_received.inc();
        connection.record_use(time::monotonic());
        let payer = (!self.is_trusted(connection)).then(|| connection.into());
        self.deliver(topic, &message, payer, &[source, connection.peer]);
        self.forward_to_nodes(&message);
        Ok(())
    }

    /// Reads a message on one of the relay's topics, and returns it with the index of that topic.
    pub(super) fn read_message(&self, bytes: Bytes) -> Result<(usize, Published), InvalidMessage> {
        let message = pubsub::read_message(bytes)?;
        Ok((self.topic(&message.topic).ok_or(InvalidMessage::Topic)?, message))
    }

    /// Charges a message of `length` bytes to the peer's rate limits.
    fn charge(&self, connection: &Connection, length: usize) -> Result<(), OverRate> {
        if self.is_trusted(connection) { Ok(()) } else { self.inner.rates.check_message(connection, length) }
    }

    fn is_trusted(&self, connection: &Connection) -> bool {
        self.inner.trusted.contains(&connection.peer)
    }

    /// Records a message. Fails if it has arrived before.
    pub(super) fn record(&self, message: &Published) -> Result<(), InvalidMessage> {
        if self.inner.seen.insert(message, Instant::now()) { Ok(()) } else { Err(InvalidMessage::Duplicate) }
    }

    /// The index of the topic, if the relay has it.
    fn topic(&self, name: &str) -> Option<usize> {
        self.inner.topics.iter().position(|topic| topic == name)
    }
}

fn parse(rpc: Vec<u8>) -> Result<Rpc, StreamRefusal> {
    let rpc = pubsub::read(rpc.into()).map_err(|_| StreamRefusal::Malformed)?;
    let is_too_long = rpc.messages.len() > MAX_MESSAGES || rpc.subscriptions.len() > MAX_SUBSCRIPTIONS;
    if is_too_long { Err(StreamRefusal::TooMany) } else { Ok(rpc) }
}
