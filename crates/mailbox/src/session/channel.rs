//! Encodes the frames of a connection, and sends and receives them in plain text or encrypted with Noise.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Session;
use waystation_crypto::noise::{MAX_FRAME_BYTES, Transport};
use waystation_platform::time;
use waystation_runtime::budget::SMALL_BYTES;
use waystation_runtime::outbox::{Outbox, Outgoing, Timing};
use waystation_security::blocklist::BLOCKED;
use waystation_security::web_push::VapidKey;
use waystation_wire::vauchi::extensions::{Extensions, Limits, Offers, Reason};
use waystation_wire::vauchi::outgoing::{Outgoing as Message, RelayPayload};
use waystation_wire::vauchi::payload::Status;

/// Close codes for a client with the extension `answers`: its handshake is refused, or cannot be checked now.
const REFUSED: u16 = 4400;
const TRY_AGAIN_LATER: u16 = 1013;

/// Both directions of one connection; clones share them.
#[derive(Clone)]
pub struct Channel {
    /// Messages that wait to be written to the socket.
    pub outbox: Outbox,
    /// The extensions that the client has asked for in its handshake.
    pub extensions: Extensions,
    /// Whether `HandshakeAck` offers Web Push.
    pub offers_push: bool,
    /// The VAPID key that `HandshakeAck` gives to the client, if the node knows one.
    pub push_key: Option<Arc<VapidKey>>,
    noise: Option<Arc<Mutex<Transport>>>,
}

impl Channel {
    pub fn plain(outbox: Outbox) -> Self {
        Self { outbox, extensions: Extensions::default(), offers_push: false, push_key: None, noise: None }
    }

    pub fn sealed(outbox: Outbox, transport: Transport) -> Self {
        Self { noise: Some(Arc::new(Mutex::new(transport))), ..Self::plain(outbox) }
    }

    pub fn is_sealed(&self) -> bool {
        self.noise.is_some()
    }

    /// The largest frame that can be sent, in bytes.
    pub fn limit(&self) -> usize {
        let limit = self.outbox.limit();
        if self.is_sealed() { limit.min(MAX_FRAME_BYTES) } else { limit }
    }

    /// Returns the memory to charge for delivering contents of this size. Without the extension `raw`, they are encoded
    /// as a JSON array, which takes up to four characters per byte.
    pub fn weight(&self, bytes: usize) -> usize {
        if self.extensions.raw || bytes <= SMALL_BYTES { bytes } else { 4 * bytes }
    }

    /// Encodes the delivery of a blob of `bytes` in the form that the client reads; `None` if that frame cannot be
    /// sent.
    pub fn delivery(&self, message_id: &str, payload: RelayPayload<'_>, bytes: usize) -> Option<Bytes> {
        let message = Message { message_id, now: time::now(), payload };
        let frame = match self.extensions.raw {
            true => message.encode_raw(),
            // A byte takes up to four characters in JSON. Compute the length first, so that a frame that is too long is
            // never allocated.
            false if bytes > self.limit() / 4 && message.frame_len() > self.limit() => return None,
            false => message.encode(),
        };
        (frame.len() <= self.limit()).then_some(frame)
    }

    /// Queues a frame. False if the connection accepts no more frames, or the frame is too large.
    pub fn send(&self, frame: Bytes) -> bool {
        self.send_with(frame, Timing::Now)
    }

    pub fn send_with(&self, frame: Bytes, timing: Timing) -> bool {
        let push = |message| self.outbox.push_with(Outgoing::Binary(message), timing).is_ok();
        let Some(noise) = &self.noise else { return push(frame) };
        // The frame is queued under the lock: the client decrypts messages in the order in which they were encrypted.
        let mut noise = noise.lock();
        noise.seal(&frame).is_ok_and(|message| push(message.into()))
    }

    /// Ends a connection whose handshake is refused. Vauchi's clients expect no close frame.
    pub fn reject(&self, reason: Reason) {
        match reason {
            _ if !self.extensions.answers => self.outbox.cut("handshake"),
            Reason::Unavailable => self.outbox.close(TRY_AGAIN_LATER, reason.name()),
            Reason::Blocked => self.outbox.turn_away(BLOCKED.0, BLOCKED.1),
            Reason::RateLimited => self.outbox.turn_away(TRY_AGAIN_LATER, reason.name()),
            _ => self.outbox.close(REFUSED, reason.name()),
        }
    }

    /// Returns the frame in a received message; `None` if it cannot be decrypted.
    pub fn receive<'a>(&self, message: &'a Bytes) -> Option<Cow<'a, Bytes>> {
        match &self.noise {
            None => Some(Cow::Borrowed(message)),
            Some(noise) => noise.lock().open(message).ok().map(|frame| Cow::Owned(frame.into())),
        }
    }
}

/// Returns the first frame of a session.
pub fn handshake_ack(session: &Session, limits: Limits, store_id: &str) -> Bytes {
    frame(RelayPayload::HandshakeAck {
        server_version: env!("CARGO_PKG_VERSION"),
        noise: session.channel.is_sealed(),
        terms: session.wants_answers().then(|| (time::now(), &limits)),
        offers: Offers {
            token: session.who.subject.is_some(),
            push: session.channel.offers_push,
            push_key: session.channel.push_key.as_deref().map(VapidKey::public),
            store_id: session.wants_answers().then_some(store_id),
        },
    })
}

impl Session {
    /// Whether the client has asked for the extension `answers`.
    pub fn wants_answers(&self) -> bool {
        self.channel.extensions.answers
    }

    /// Queues a frame regardless of how much is queued already. False if the connection accepts no more frames.
    pub fn send(&self, frame: Bytes) -> bool {
        self.touch();
        self.channel.send(frame)
    }
}

/// Encodes a message with a new random id.
pub fn frame(payload: RelayPayload<'_>) -> Bytes {
    frame_as(&random_id(), payload)
}

/// Encodes a message with the given id.
pub fn frame_as(message_id: &str, payload: RelayPayload<'_>) -> Bytes {
    Message { message_id, now: time::now(), payload }.encode()
}

pub fn acknowledgment(message_id: &str, status: Status) -> Bytes {
    frame(RelayPayload::Acknowledgment { message_id, status })
}

pub fn random_id() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().as_hyphenated().to_string()
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use super::*;
    use waystation_crypto::noise::{Initiator, Responder, StaticKey};
    use waystation_runtime::outbox::Next;

    fn written(outbox: &Outbox) -> Vec<Vec<u8>> {
        let mut context = Context::from_waker(futures::task::noop_waker_ref());
        std::iter::from_fn(|| match outbox.poll_next(&mut context) {
            Poll::Ready(Next::Write(Outgoing::Binary(bytes))) => Some(bytes.to_vec()),
            _ => None,
        })
        .collect()
    }

    #[test]
    fn sealed_frames_are_opened_in_their_order_and_too_large_ones_are_left_out() {
        let relay = Responder::new(StaticKey::from_private([7; 32]).unwrap());
        let (client, start) = Initiator::start(relay.key().public()).unwrap();
        let (answer, transport) = relay.respond(&start).unwrap();
        let mut client = client.finish(&answer).unwrap();
        let channel = Channel::sealed(Outbox::new(1 << 20), transport);
        assert!(channel.send(Bytes::from_static(b"one")));
        assert!(!channel.send(vec![0; channel.limit() + 1].into()));
        assert!(channel.send(vec![2; channel.limit()].into()));
        let opened: Vec<_> = written(&channel.outbox).iter().map(|message| client.open(message).unwrap()).collect();
        assert_eq!(opened, [b"one".to_vec(), vec![2; MAX_FRAME_BYTES]]);
        assert!(channel.receive(&"no message of the client's".into()).is_none());
        assert_eq!(channel.receive(&client.seal(b"three").unwrap().into()).unwrap().as_ref(), "three");
    }

    #[test]
    fn plain_frames_are_sent_unchanged() {
        let channel = Channel::plain(Outbox::new(10));
        assert!(channel.send(Bytes::from_static(b"one")));
        assert_eq!(written(&channel.outbox), [b"one".to_vec()]);
        assert_eq!(channel.receive(&"two".into()).unwrap().as_ref(), "two");
    }
}
