//! The handshake of a connection: says who connects, and with what proof. A Noise handshake may come before it.

use super::MailboxProtocol;
use crate::mailbox::refusal::HandshakeRefusal;
use crate::mailbox::session::{Channel, Identity};
use crate::runtime::outbox::Outgoing;
use crate::runtime::protocol::{Incoming, Step};
use crate::runtime::time;
use crate::wire::vauchi::frame::{NOISE_MAGIC, starts_noise};
use crate::wire::vauchi::incoming::Incoming as Message;
use crate::wire::vauchi::payload::ClientPayload;

impl MailboxProtocol {
    /// Whether the first message, on a path that several protocols share, belongs to this one: it is binary and not
    /// JSON. A frame that began like a JSON object would have a length of two gigabytes.
    #[must_use]
    pub fn is_spoken(first: Incoming<'_>) -> bool {
        let is_json = |bytes: &[u8]| bytes.trim_ascii_start().first().is_none_or(|byte| *byte == b'{');
        matches!(first, Incoming::Binary(bytes) if !is_json(bytes))
    }

    pub(super) fn handshake(&mut self, first: Incoming<'_>) -> Step {
        let is_sealed = self.channel.is_sealed();
        let step = match first {
            Incoming::Text(_) => Err(HandshakeRefusal::Text),
            Incoming::Binary(bytes) if !is_sealed && starts_noise(bytes) => self.start_noise(bytes),
            Incoming::Binary(_) if !is_sealed && self.shared.require_noise => Err(HandshakeRefusal::NoiseRequired),
            Incoming::Binary(bytes) => self.open(bytes),
        };
        step.unwrap_or_else(|why| self.reject(why))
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
        self.channel.outbox.push(Outgoing::Binary(answer.into())).unwrap_or_default();
        self.channel = Channel::sealed(self.channel.outbox.clone(), transport);
        Ok(Step::Continue)
    }

    /// Opens the session, at once or when the client's proof has been checked.
    fn open(&mut self, message: &[u8]) -> Result<Step, HandshakeRefusal> {
        self.greeted = true;
        let frame = self.channel.receive(message).ok_or(HandshakeRefusal::Undecryptable)?;
        let message = Message::decode(&frame).map_err(|_| HandshakeRefusal::Malformed)?;
        let ClientPayload::Handshake(handshake) = message.payload else { return Err(HandshakeRefusal::NoHandshake) };
        let proof = handshake.check(time::now()).map_err(|_| HandshakeRefusal::Invalid)?;
        let who = Identity::new(&handshake, proof.as_ref().map(|proof| proof.key), self.address);
        let Some(proof) = proof else {
            self.session.get_or_init(|| self.shared.access.open_unproven(who, self.channel.clone()));
            return Ok(Step::Continue);
        };
        let shared = self.shared.clone();
        let channel = self.channel.clone();
        let session = self.session.clone();
        Ok(Step::Wait(Box::pin(async move {
            match shared.access.claim(&who, &proof).await {
                Ok(()) => {
                    session.get_or_init(|| shared.access.open_proven(who, channel.clone()));
                }
                Err(why) => shared.access.reject(&channel, why),
            }
        })))
    }

    pub(super) fn reject(&mut self, why: HandshakeRefusal) -> Step {
        self.greeted = true;
        self.shared.access.reject(&self.channel, why);
        Step::Continue
    }
}
