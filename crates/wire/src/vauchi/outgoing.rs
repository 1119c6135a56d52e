//! Messages from the relay to clients. Each is written directly into one frame, whose length can be computed without
//! writing it.

use bytes::Bytes;

use super::extensions::{Failure, Limits, Offers, Reason, RefusedSender};
use super::frame::PREFIX_BYTES;
use super::handshake::{PROTOCOL_VERSION, features};
use super::values::{RecoveryKeyHash, Status};
use super::writer::{Head, Writer};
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
            RelayPayload::EncryptedUpdate { ciphertext, .. }
            | RelayPayload::BlobPart { ciphertext, .. }
            | RelayPayload::AttachmentChunk { ciphertext, .. } => Some(ciphertext),
            RelayPayload::DeviceSyncMessage { encrypted_payload, .. } => Some(encrypted_payload),
            _ => None,
        };
        self.head().frame(contents, |writer| self.payload.write(writer))
    }

    fn head(&self) -> Head<'_> {
        Head { version: PROTOCOL_VERSION, message_id: self.message_id, timestamp: self.now.0 / 1000 }
    }
}

/// The payload of a message from the relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayPayload<'a> {
    /// The response to a valid handshake.
    HandshakeAck {
        /// The relay's version; the shipped relay sends `1.1.0`.
        server_version: &'a str,
        /// Whether this is a Noise connection.
        noise: bool,
        /// The relay's time and the limits of the connection, with the extension `answers`.
        terms: Option<(Millis, &'a Limits)>,
        /// The features that depend on the node and its settings.
        offers: Offers<'a>,
    },
    /// The delivery of a blob.
    EncryptedUpdate {
        /// The connection's routing id.
        recipient_id: &'a str,
        /// The sender, as sent with the blob; empty if it was missing. The shipped client requires this member.
        sender_id: &'a str,
        /// The blob.
        ciphertext: &'a [u8],
    },
    /// A part of the delivery of a large blob.
    BlobPart {
        /// The sender, as sent with the blob.
        sender_id: &'a str,
        /// The position of this part in the blob.
        offset: u64,
        /// The size of the blob.
        total: u64,
        /// The bytes of this part.
        ciphertext: &'a [u8],
    },
    /// The answer to an `AttachmentFetch`.
    AttachmentChunk {
        /// The number of chunks before this one.
        index: u64,
        /// The chunk.
        ciphertext: &'a [u8],
    },
    /// The status of a message that the client sent.
    Acknowledgment {
        /// The id of that message.
        message_id: &'a str,
        /// The status.
        status: Status,
    },
    /// A message from another device of the same identity, unchanged.
    DeviceSyncMessage {
        /// The identity to which the devices belong.
        identity_id: &'a str,
        /// The receiving device.
        target_device_id: &'a str,
        /// The sending device.
        sender_device_id: &'a str,
        /// The content.
        encrypted_payload: &'a [u8],
        /// The version, which orders the messages to one device.
        version: u64,
    },
    /// The recovery proofs found by a query.
    RecoveryProofResponse(&'a [RecoveryProof<'a>]),
    /// The result of a purge.
    PurgeResponse {
        /// Number of deleted blobs of the routing id.
        blobs_deleted: u64,
        /// Number of deleted device-sync messages of the client.
        device_sync_deleted: u64,
        /// Number of deleted recovery proofs: 0 or 1.
        recovery_proofs_deleted: u64,
    },
    /// Blobs that are stored at other relays.
    ForwardingHints(&'a [Hint<'a>]),
    /// An acknowledgment with the status `Failed` and a reason, with the extension `answers`.
    Refusal {
        /// The id of the message that is refused.
        message_id: &'a str,
        /// The reason.
        failure: Failure,
        /// The relay's time, if that message is a handshake, so that the client can sign again.
        server_time: Option<Millis>,
    },
    /// Random bytes that the client must sign in a second handshake.
    Challenge(&'a [u8]),
    /// The last message on a libp2p stream, which has no close frames.
    Close {
        /// The code with which a WebSocket would be closed.
        code: u16,
        /// The reason.
        reason: &'a str,
    },
    /// The answer to a `Ping`.
    Pong,
    /// The answer to `ListRefusedSenders`.
    RefusedSenders(&'a [RefusedSender]),
    /// The end of the backlog, with the extension `answers`.
    CaughtUp {
        /// Why a part of the backlog may be missing.
        gap: Option<Reason>,
    },
}

/// A recovery proof found by a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryProof<'a> {
    /// The hash under which the proof is stored.
    pub key_hash: RecoveryKeyHash,
    /// The stored proof.
    pub proof_data: &'a [u8],
}

/// The location of a blob at another relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hint<'a> {
    /// The id of the blob.
    pub blob_id: &'a str,
    /// The URL of the relay.
    pub relay_url: &'a str,
    /// Expiry time, in seconds since 1970.
    pub expires_at_secs: u64,
}

impl RelayPayload<'_> {
    fn write(&self, w: &mut Writer) {
        match self {
            Self::HandshakeAck { server_version, noise, terms, offers } => {
                w.start("HandshakeAck");
                w.number("protocol_version", &PROTOCOL_VERSION.into());
                w.text("server_version", server_version);
                w.list("features", features(*noise, terms.is_some()).chain(offers.names()), |w, feature| {
                    w.string(feature)
                });
                w.optional_text("push_key", &offers.push_key);
                w.optional_text("store_id", &offers.store_id);
                if let Some((now, limits)) = terms {
                    w.number("server_time_ms", &now.0);
                    w.numbers("limits", limits.members());
                }
            }
            Self::EncryptedUpdate { recipient_id, sender_id, ciphertext } => {
                w.start("EncryptedUpdate");
                w.text("recipient_id", recipient_id);
                w.text("sender_id", sender_id);
                w.contents("ciphertext", ciphertext);
            }
            Self::BlobPart { sender_id, offset, total, ciphertext } => {
                w.start("BlobPart");
                w.text("sender_id", sender_id);
                w.number("offset", offset);
                w.number("total", total);
                w.contents("ciphertext", ciphertext);
            }
            Self::AttachmentChunk { index, ciphertext } => {
                w.start("AttachmentChunk");
                w.number("index", index);
                w.contents("ciphertext", ciphertext);
            }
            Self::Acknowledgment { message_id, status } => {
                w.start("Acknowledgment");
                w.text("message_id", message_id);
                w.status("status", status);
            }
            Self::DeviceSyncMessage { identity_id, target_device_id, sender_device_id, encrypted_payload, version } => {
                w.start("DeviceSyncMessage");
                w.text("identity_id", identity_id);
                w.text("target_device_id", target_device_id);
                w.text("sender_device_id", sender_device_id);
                w.contents("encrypted_payload", encrypted_payload);
                w.number("version", version);
            }
            Self::RecoveryProofResponse(proofs) => {
                w.start("RecoveryProofResponse");
                w.list("proofs", *proofs, |w, proof| {
                    let key_hash = proof.key_hash.to_string();
                    w.object("key_hash", &key_hash, |w| w.bytes("proof_data", proof.proof_data));
                });
            }
            Self::PurgeResponse { blobs_deleted, device_sync_deleted, recovery_proofs_deleted } => {
                w.start("PurgeResponse");
                w.number("blobs_deleted", blobs_deleted);
                w.number("device_sync_deleted", device_sync_deleted);
                w.number("recovery_proofs_deleted", recovery_proofs_deleted);
            }
            Self::ForwardingHints(hints) => {
                w.start("ForwardingHints");
                w.list("hints", *hints, |w, hint| {
                    w.object("blob_id", hint.blob_id, |w| {
                        w.text("relay_url", hint.relay_url);
                        w.number("expires_at_secs", &hint.expires_at_secs);
                    });
                });
            }
            Self::Refusal { message_id, failure, server_time } => {
                Self::Acknowledgment { message_id, status: Status::Failed }.write(w);
                w.text("reason", failure.reason.name());
                w.optional_number("retry_after_ms", &failure.retry_after_ms());
                w.optional_number("server_time_ms", &server_time.map(|now| now.0));
            }
            Self::Challenge(challenge) => {
                w.start("Challenge");
                w.text("challenge", &hex::encode(challenge));
            }
            Self::Close { code, reason } => {
                w.start("Close");
                w.number("code", &(*code).into());
                w.text("reason", reason);
            }
            Self::Pong => w.start("Pong"),
            Self::RefusedSenders(senders) => {
                w.start("RefusedSenders");
                w.list("senders", *senders, |w, sender| {
                    w.object("id", &sender.id, |w| {
                        w.optional_text("sender_id", &sender.sender_id);
                        w.number("since_ms", &sender.since_ms);
                        w.flag("muted", &sender.muted);
                    });
                });
            }
            Self::CaughtUp { gap } => {
                w.start("CaughtUp");
                w.flag("complete", &gap.is_none());
                w.optional_text("reason", &gap.map(Reason::name));
            }
        }
    }
}
