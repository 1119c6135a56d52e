//! The handshake of a connection: says who connects, and with what proof. A Noise handshake may come before it.

use bytes::Bytes;

use super::answers::id_to_echo;
use super::{Connections, MailboxProtocol};
use crate::refusal::HandshakeRefusal;
use crate::session::{Channel, Identity, frame};
use waystation_crypto::ed25519::PublicKey;
use waystation_crypto::identity::key_of_peer_id;
use waystation_platform::time;
use waystation_runtime::outbox::Outgoing;
use waystation_runtime::protocol::{Incoming, Step};
use waystation_wire::vauchi::extensions::Reason;
use waystation_wire::vauchi::frame::{NOISE_MAGIC, starts_noise};
use waystation_wire::vauchi::incoming::{Incoming as Message, Salvaged};
use waystation_wire::vauchi::outgoing::RelayPayload;
use waystation_wire::vauchi::payload::ClientPayload;
use waystation_wire::vauchi::proof::Proof;

/// The number of bytes of a refused first frame that are searched for its message id and extensions. A handshake has
/// about 700 bytes.
const SALVAGED_BYTES: usize = 4096;

impl MailboxProtocol {
    /// Whether the first message, on a path that several protocols share, belongs to this one: it is binary and not
    /// JSON. A frame that began like a JSON object would have a length of two gigabytes.
    #[must_use]
    pub fn is_spoken(first: Incoming<'_>) -> bool {
        let is_json = |bytes: &[u8]| bytes.trim_ascii_start().first().is_none_or(|byte| *byte == b'{');
        matches!(first, Incoming::Binary(bytes) if !is_json(bytes))
    }

    /// Serves a libp2p peer with this id. Its transport is encrypted up to this node, and has proven the peer's key.
    #[must_use]
    pub fn of_peer(mut self, peer_id: &[u8]) -> Self {
        self.peer = Some(peer_id.into());
        self
    }

    /// The frame that tells a libp2p peer why its stream ends.
    #[must_use]
    pub fn close_frame(code: u16, reason: &str) -> Bytes {
        frame(RelayPayload::Close { code, reason })
    }

    /// Returns a proof of this moment if the client is a peer with the key of `client_id`. Nothing reads its signature.
    fn proof_of_peer(&self, client_id: &str) -> Option<Proof> {
        let key = key_of_peer_id(self.peer.as_deref()?).filter(|key| hex::encode(key) == client_id)?;
        Some(Proof { key: PublicKey(key), nonce: rand::random(), timestamp: time::now().0 / 1000, signature: [0; _] })
    }

    pub(super) fn handshake(&mut self, first: Incoming<'_>) -> Step {
        let Incoming::Binary(message) = first else { return self.reject(&[], HandshakeRefusal::Text) };
        let is_sealed = self.channel.is_sealed() || self.peer.is_some();
        if !is_sealed && starts_noise(message) {
            return self.start_noise(message).unwrap_or_else(|why| self.reject(&[], why));
        }
        if !is_sealed && self.shared.require_noise {
            return self.reject(message, HandshakeRefusal::NoiseRequired);
        }
        match self.channel.receive(message) {
            Some(frame) => self.open(&frame).unwrap_or_else(|why| self.reject(&frame, why)),
            None => self.reject(&[], HandshakeRefusal::Undecryptable),
        }
    }

    /// Answers a Noise handshake. All later frames are encrypted.
    fn start_noise(&mut self, message: &[u8]) -> Result<Step, HandshakeRefusal> {
        let (answer, transport) =
            self.shared.noise.respond(&message[NOISE_MAGIC.len()..]).map_err(|_| HandshakeRefusal::Noise)?;
        if transport.by_secondary {
            self.shared.context.metrics.used_secondary("noise");
        }
        let answer = [NOISE_MAGIC.as_slice(), &answer].concat();
        // An outbox that refuses the answer belongs to a connection that is closing.
        let _ = self.channel.outbox.push(Outgoing::Binary(answer.into()));
        self.channel = Channel::sealed(self.channel.outbox.clone(), transport);
        Ok(Step::Continue)
    }

    /// Sends a random challenge for the client to sign. The handshake timeout keeps running until the response arrives.
    fn send_challenge(&mut self) -> Step {
        let challenge = self.challenge.insert(Box::new(rand::random()));
        self.channel.send(frame(RelayPayload::Challenge(challenge.as_slice())));
        Step::Continue
    }

    /// Opens the session, at once or when the client's proof has been checked.
    fn open(&mut self, frame: &[u8]) -> Result<Step, HandshakeRefusal> {
        let message = Message::decode(frame).map_err(|_| HandshakeRefusal::Malformed)?;
        let ClientPayload::Handshake(handshake) = message.payload else { return Err(HandshakeRefusal::NoHandshake) };
        let of_peer = self.proof_of_peer(&handshake.client_id);
        let proof = match self.challenge.take() {
            _ if of_peer.is_some() => handshake.check_ids().map(|()| of_peer)?,
            Some(challenge) => Some(handshake.check_response(*challenge, time::now())?),
            None if handshake.asks_for_challenge() => return Ok(self.send_challenge()),
            None => handshake.check(time::now())?,
        };
        self.greeted = true;
        self.channel.extensions = handshake.features;
        let key = proof.as_ref().map(|proof| proof.key);
        if self.shared.is_blocked(key) {
            return Err(HandshakeRefusal::Blocked);
        }
        let who = Identity { subject: self.subject.take(), ..Identity::new(&handshake, key, self.address) };
        let origin = who.origin();
        let bucket = origin.bucket(&who.routing_id);
        if origin.subject.is_none() {
            let permit = self.shared.admission.client(origin.address, bucket);
            self.permit = Some(permit.ok_or(HandshakeRefusal::FairShare)?);
        }
        if !handshake.features.answers {
            self.waiting = self.shared.waiting_room.behind(bucket);
        }
        let Some(proof) = proof else {
            let channel = self.shared.offering_push(self.channel.clone());
            self.session.get_or_init(|| self.shared.access.open_unproven(who, channel));
            return Ok(Step::Continue);
        };
        let shared = self.shared.clone();
        let channel = self.channel.clone();
        let session = self.session.clone();
        let id = id_to_echo(&message.message_id).to_owned();
        Ok(Step::Wait(Box::pin(async move {
            if let Some(push) = &shared.push {
                push.await_key().await;
            }
            match shared.access.claim(&who, &proof).await {
                Ok(()) => {
                    session.get_or_init(|| shared.access.open_proven(who, shared.offering_push(channel)));
                }
                Err(why) => shared.reject(&channel, &id, why),
            }
        })))
    }

    /// Rejects the handshake and ends the connection. The client is told the reason if its first frame asks for the
    /// extension `answers`, even if that frame is otherwise invalid.
    pub(super) fn reject(&mut self, frame: &[u8], why: HandshakeRefusal) -> Step {
        self.greeted = true;
        let Salvaged { message_id, features } = Salvaged::from_frame(frame.get(..SALVAGED_BYTES).unwrap_or(frame));
        self.channel.extensions = features;
        self.shared.reject(&self.channel, id_to_echo(&message_id), why);
        Step::Continue
    }
}

impl Connections {
    fn reject(&self, channel: &Channel, message_id: &str, why: HandshakeRefusal) {
        if channel.extensions.answers {
            let failure = Reason::from(why).into();
            channel.send(frame(RelayPayload::Refusal { message_id, failure, server_time: Some(time::now()) }));
        }
        self.access.reject(channel, why);
    }
}
