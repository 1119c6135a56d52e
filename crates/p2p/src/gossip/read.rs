//! Reads and checks the messages of one peer.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use libp2p::Stream;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use crate::framing;
use crate::refusal::StreamRefusal;
use crate::streams::Connection;
use waystation_observe::refusals::Refusal;
use waystation_platform::time;
use waystation_wire::p2p::pubsub::{self, Announced, MAX_READ_BYTES, MessageError, Published, Rpc, Subscription};

use super::rate_limiter::kib;
use super::refusal::{InvalidMessage, OverRate, SkipReason, TOO_LARGE, TOO_MANY, UNSIGNED, advise};
use super::subscriber::Subscriber;
use super::{Gossip, signature};

/// Time-out for the rest of an RPC, once its first byte has arrived.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// An RPC of at most this size is always read. A larger one needs a share of [`LARGE_RPCS_BYTES`], and counts towards
/// the peer's read limit once for each such size.
const SMALL_RPC_BYTES: usize = 65 << 10;

/// Memory for the large RPCs that all peers together are sending, on a node with 1 GiB or more.
pub const LARGE_RPCS_BYTES: usize = 64 << 20;

/// Largest RPC that is skipped so that its stream can go on. js-libp2p sends messages of any size, and reads 4 MiB.
const MAX_SKIPPED_BYTES: usize = 64 << 20;

/// Maximum number of messages in one RPC. Stock peers send several in a batch, and in answer to a request.
const MAX_MESSAGES: usize = 1024;

/// Maximum number of announced topics and ids in one RPC; the rest is ignored. It is the default of go-libp2p-pubsub.
const MAX_ANNOUNCED: usize = 5000;

/// Number of announced topics and ids that count as one message towards the peer's read limit.
const ANNOUNCED_PER_MESSAGE: usize = 16;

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
    /// Reads RPCs from a peer until its stream ends. An RPC that is refused does not end the stream, because js-libp2p
    /// would open no other.
    pub(super) async fn read(
        &self,
        connection: &Connection,
        subscriber: &Arc<Subscriber>,
        mut stream: Stream,
    ) -> Result<(), StreamRefusal> {
        let metrics = &self.context.metrics;
        // An invalid RPC is charged like a message.
        let charge = || self.charge(connection, 0).unwrap_or_default();
        loop {
            let length = framing::next_length(&mut stream, MAX_SKIPPED_BYTES, MESSAGE_TIMEOUT).await;
            let Some(length) = length.inspect_err(|_| charge())? else { return Ok(()) };
            wait_for_limit(subscriber, 1 + length / SMALL_RPC_BYTES).await;
            let _memory = match self.take_memory(length) {
                Ok(memory) => memory,
                Err(refusal) => {
                    tracing::debug!(length, "skipping a gossipsub RPC of peer {}", connection.peer);
                    metrics.refuse(&metrics.p2p.gossip_refused, &refusal, None);
                    framing::skip_body(&mut stream, length, MESSAGE_TIMEOUT).await?;
                    continue;
                }
            };
            match parse(framing::read_body(&mut stream, length, MESSAGE_TIMEOUT).await.inspect_err(|_| charge())?) {
                Ok(rpc) => {
                    let announced: usize = rpc.announced.iter().map(|announced| 1 + announced.ids.len()).sum();
                    let parts = rpc.messages.len() + rpc.subscriptions.len() + announced / ANNOUNCED_PER_MESSAGE;
                    wait_for_limit(subscriber, parts).await;
                    self.handle_rpc(connection, subscriber, rpc)?;
                }
                Err(refusal) => {
                    charge();
                    metrics.refuse(&metrics.p2p.streams_refused, &refusal, None);
                    self.blame(connection, subscriber)?;
                }
            }
        }
    }

    /// Takes the memory for an RPC of `length` bytes, unless that is small.
    fn take_memory(&self, length: usize) -> Result<Option<SemaphorePermit<'_>>, SkipReason> {
        match length {
            ..=SMALL_RPC_BYTES => Ok(None),
            _ if length > MAX_READ_BYTES => {
                advise(TOO_LARGE);
                Err(SkipReason::TooLarge)
            }
            _ => self.large_rpcs.try_acquire_many(kib(length).get()).map(Some).map_err(|_| SkipReason::Memory),
        }
    }

    /// Counts a refusal through the peer's own fault. Fails if it has had too many.
    fn blame(&self, connection: &Connection, subscriber: &Subscriber) -> Result<(), StreamRefusal> {
        if self.is_trusted(connection) || subscriber.refusal_limit.check() {
            Ok(())
        } else {
            Err(StreamRefusal::RefusedMuch)
        }
    }

    /// Handles an RPC. Fails if too many messages of the peer have been refused.
    fn handle_rpc(&self, connection: &Connection, subscriber: &Arc<Subscriber>, rpc: Rpc) -> Result<(), StreamRefusal> {
        let metrics = &self.context.metrics;
        let (topics, subscribers) = (&self.topics, &self.subscribers);
        for Subscription { subscribe, topic } in rpc.subscriptions {
            let payer = connection.limit_key().filter(|_| !self.is_trusted(connection));
            if !subscribe {
                subscribers.unsubscribe(subscriber, &topic);
            } else if !topics.forwards(&topic) {
                topics.warn(&topic);
            } else if let Err(refusal) = subscribers.subscribe(subscriber, &topic, topics.has_name(&topic), payer) {
                advise(refusal.advice());
                metrics.refuse(&metrics.p2p.gossip_refused, &refusal, connection.address);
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
            if is_to_blame {
                self.blame(connection, subscriber)?;
            }
        }
        self.request(connection, subscriber, &rpc.announced);
        Ok(())
    }

    /// Checks a message, and forwards it. The peer that sent it need not be its source.
    fn handle_message(&self, connection: &Connection, bytes: Bytes) -> Result<(), Refused> {
        let length = bytes.len();
        let read = self.read_message(bytes);
        // Peers also pass on messages that the relay already has from others. They are not charged for these.
        if read.as_ref().is_ok_and(|message| self.seen.contains(message)) {
            return Err(Refused::Invalid(InvalidMessage::Duplicate));
        }
        self.charge(connection, length).map_err(Refused::OverRate)?;
        let message = read.map_err(Refused::Invalid)?;
        let source = signature::signer(&message).ok_or(Refused::Invalid(InvalidMessage::Signature))?;
        self.record(&message).map_err(Refused::Invalid)?;
        self.context.metrics.p2p.gossip_received.inc();
        connection.record_use(time::monotonic());
        let payer = (!self.is_trusted(connection)).then(|| connection.into());
        self.deliver(&message, payer, &[source, connection.peer]);
        self.forward_to_nodes(&message);
        Ok(())
    }

    /// Reads a message on one of the relay's topics. Warns if a configuration is at fault.
    pub(super) fn read_message(&self, bytes: Bytes) -> Result<Published, InvalidMessage> {
        let message = pubsub::read_message(bytes).inspect_err(|error| match error {
            MessageError::Source | MessageError::Number | MessageError::Unsigned => advise(UNSIGNED),
            MessageError::TooLarge => advise(TOO_LARGE),
            MessageError::Topic => advise("a message has no topic, or several. Publish each on one topic"),
            MessageError::Malformed => {}
        })?;
        if !self.topics.forwards(&message.topic) {
            self.topics.warn(&message.topic);
            return Err(InvalidMessage::Topic);
        }
        Ok(message)
    }

    /// Charges a message of `length` bytes to the peer's rate limits.
    fn charge(&self, connection: &Connection, length: usize) -> Result<(), OverRate> {
        if self.is_trusted(connection) { Ok(()) } else { self.rates.check_message(connection, length) }
    }

    pub(super) fn is_trusted(&self, connection: &Connection) -> bool {
        self.trusted.contains(&connection.peer)
    }

    /// Records a message. Fails if it has arrived before.
    pub(super) fn record(&self, message: &Published) -> Result<(), InvalidMessage> {
        if self.seen.insert(message, Instant::now()) { Ok(()) } else { Err(InvalidMessage::Duplicate) }
    }
}

/// Waits until the peer's read limit has room for `parts`.
async fn wait_for_limit(subscriber: &Subscriber, parts: usize) {
    let Some(parts) = u32::try_from(parts).ok().and_then(NonZeroU32::new) else { return };
    while !subscriber.read_limit.check_many(parts) {
        tokio::time::sleep(PAUSE).await;
    }
}

fn parse(rpc: Vec<u8>) -> Result<Rpc, StreamRefusal> {
    let mut rpc = pubsub::read(rpc.into()).map_err(|_| StreamRefusal::Malformed)?;
    if rpc.messages.len() > MAX_MESSAGES || rpc.subscriptions.len() > MAX_SUBSCRIPTIONS {
        advise(TOO_MANY);
        return Err(StreamRefusal::TooMany);
    }
    let mut room = MAX_ANNOUNCED;
    rpc.announced.retain_mut(|Announced { ids, .. }| {
        ids.truncate(room.saturating_sub(1));
        ids.shrink_to_fit();
        room = room.saturating_sub(1 + ids.len());
        !ids.is_empty()
    });
    // The RPC may wait for the read limit, and empty parts take far more memory than bytes on the wire.
    rpc.announced.shrink_to_fit();
    rpc.subscriptions.shrink_to_fit();
    Ok(rpc)
}
