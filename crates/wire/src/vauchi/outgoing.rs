//! Messages from the relay to clients. Each is written directly into one frame, whose length can be computed without
//! writing it.

use bytes::Bytes;

use super::frame::PREFIX_BYTES;
use super::handshake::PROTOCOL_VERSION;
pub use super::payload::{Hint, RecoveryProof, RelayPayload};
use super::writer::Head;
use waystation_domain::clock::Millis;

/// A message from the relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outgoing<'a> {
    /// A UUID. In a delivery it is the id of the delivered message, in a [`RelayPayload::PurgeResponse`] or a
    /// [`RelayPayload::Pong`] the id of the request, and otherwise a new one.
    pub message_id: &'a str,
    /// The time of sending. The message has it in whole seconds.
    pub now: Millis,
    /// The payload.
    pub payload: RelayPayload<'a>,
}

impl Outgoing<'_> {
    /// Length of [`Outgoing::encode`] in bytes, including the prefix. This reads every byte of a blob, but copies none.
    #[must_use]
    pub fn frame_len(&self) -> usize {
        PREFIX_BYTES + self.head().json_len(false, |writer| self.payload.write(writer))
    }

    /// Writes the frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.head().frame(None, |writer| self.payload.write(writer))
    }

    /// Writes the frame for a connection with the extension `raw`: the contents of a delivery follow its JSON.
    #[must_use]
    pub fn encode_raw(&self) -> Bytes {
        let contents = match self.payload {
            RelayPayload::EncryptedUpdate { ciphertext, .. } | RelayPayload::BlobPart { ciphertext, .. } => {
                Some(ciphertext)
            }
            RelayPayload::DeviceSyncMessage { encrypted_payload, .. } => Some(encrypted_payload),
            _ => None,
        };
        self.head().frame(contents, |writer| self.payload.write(writer))
    }

    fn head(&self) -> Head<'_> {
        Head { version: PROTOCOL_VERSION, message_id: self.message_id, timestamp: self.now.0 / 1000 }
    }
}
