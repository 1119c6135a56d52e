//! The payloads of all messages.
//!
//! Those of clients are in a table, from which `client_payloads!` makes their types, parser and writer. Strings are
//! borrowed from the frame and have no length limit here; only arrays of bytes are copied.

use std::borrow::Cow;
use std::num::NonZeroU64;

use bytes::Bytes;

use super::extensions::{Extensions, Failure, Limits, Offers, Reason, RefusedSender};
use super::handshake::{PROTOCOL_VERSION, features};
use super::multicast::Recipient;
use super::table::client_payloads;
pub use super::values::{Chain, RecoveryKeyHash, Status};
use super::writer::Writer;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::BlobId;

client_payloads! {
    /// Names the mailbox of the connection. It counts only as the first message.
    #[derive(Default)]
    Handshake<'a> {
        /// The client's id: its Ed25519 key in hexadecimal.
        client_id: Cow<'a, str> = text,
        /// The device id, if the client wants the device-sync messages for it.
        device_id: Option<Cow<'a, str>> = optional_text,
        /// The routing id of the mailbox, if it differs from the client's id.
        routing_token: Option<Cow<'a, str>> = optional_text,
        /// Whether senders get no acknowledgments of what this client receives.
        suppress_presence: bool = optional_flag,
        /// Whether the client itself fetches blobs that are stored at other relays. This is an extension that shipped
        /// clients do not use.
        accept_hints: bool = optional_flag,
        /// The key of the proof: hex of 32 bytes.
        identity_public_key: Option<Cow<'a, str>> = optional_text,
        /// The nonce of the proof: hex of 32 bytes.
        nonce: Option<Cow<'a, str>> = optional_text,
        /// The signature of the proof: hex of 64 bytes.
        signature: Option<Cow<'a, str>> = optional_text,
        /// The time of the proof, in seconds since 1970.
        timestamp: Option<u64> = optional_number,
        /// The extensions that the client asks for.
        features: Extensions = extensions,
        /// Unacknowledged blobs that the client still has from an earlier connection, and that are not sent again.
        held: Vec<BlobId> = held,
        /// Whether large blobs are to be delivered in parts, which needs the extension `raw`.
        parts: bool = optional_flag,
        /// The id of a blob whose first parts the client still has.
        resume_id: Option<Cow<'a, str>> = optional_text,
        /// The number of bytes that it has of that blob.
        resume_offset: Option<u64> = optional_number,
        /// Whether the client wants no deliveries.
        send_only: bool = optional_flag,
    }

    /// A blob for a mailbox. Clients send and receive it.
    #[derive(Default)]
    EncryptedUpdate<'a> {
        /// The routing id of the recipient's mailbox. Any string is accepted.
        recipient_id: Cow<'a, str> = text,
        /// The sender that the client claims. `None` if it is missing, not a string, or occurs twice: the shipped relay
        /// ignores this member, but the shipped client requires it.
        sender_id: Option<Cow<'a, str>> = ignored_text,
        /// The content, which may be empty.
        ciphertext: Bytes = contents,
        /// The lifetime of the blob, if it is to be shorter than the relay's.
        ttl_secs: Option<NonZeroU64> = optional_positive,
        /// Whether the blob may cause a push. It may by default.
        wake: Option<bool> = optional_bool,
        /// The blob's place in a chain.
        chain: Option<Chain> = chain,
    }

    /// Blobs for several mailboxes, each made of its own prefix and a shared body. The other members apply to all of
    /// them, as in an [`EncryptedUpdate`].
    MulticastUpdate<'a> {
        /// The copies.
        recipients: Vec<Recipient<'a>> = recipients,
        /// The length of each prefix, which is zero by default.
        prefix_bytes: Option<u64> = optional_number,
        /// The prefixes in the order of the recipients, followed by the body.
        ciphertext: Bytes = contents,
        /// The sender that the client claims.
        sender_id: Option<Cow<'a, str>> = optional_text,
        /// The lifetime of the blobs.
        ttl_secs: Option<NonZeroU64> = optional_positive,
        /// Whether the blobs may cause pushes.
        wake: Option<bool> = optional_bool,
    }

    /// An acknowledgment of a message. Clients send and receive it.
    Acknowledgment<'a> {
        /// The id of the acknowledged message.
        message_id: Cow<'a, str> = text,
        /// The status.
        status: Status = status,
    }

    /// A message to another device of the same identity. Clients send and receive it.
    DeviceSyncMessage<'a> {
        /// The identity to which the devices belong. The shipped relay drops the message unless this is the
        /// connection's `client_id`.
        identity_id: Cow<'a, str> = text,
        /// The receiving device. Any string is accepted.
        target_device_id: Cow<'a, str> = text,
        /// The sending device, as the client claims. Any string is accepted.
        sender_device_id: Cow<'a, str> = text,
        /// The content.
        encrypted_payload: Bytes = contents,
        /// The version, which orders the messages to one device.
        version: u64 = number,
    }

    /// An acknowledgment of a device-sync message.
    DeviceSyncAck<'a> {
        /// The id of the acknowledged message.
        message_id: Cow<'a, str> = text,
        /// The version of the message, as the client claims.
        synced_version: u64 = number,
    }

    /// A request to store a recovery proof.
    RecoveryProofStore {
        /// The hash under which to store the proof. `None` if the client sent no valid hash; such a message gets no
        /// response.
        key_hash: Option<RecoveryKeyHash> = hash,
        /// The proof.
        proof_data: Bytes = bytes,
    }

    /// A query for recovery proofs.
    RecoveryProofQuery {
        /// The hashes of the requested proofs, in the order sent and with duplicates. Invalid hashes are left out.
        key_hashes: Vec<RecoveryKeyHash> = hashes,
    }

    /// A request to delete the blobs of the routing id.
    PurgeRequest {
        /// Whether to also delete the messages to all devices of the `client_id`.
        include_device_sync: bool = flag,
        /// Whether to also delete a recovery proof.
        include_recovery_proofs: bool = flag,
        /// The hash of that proof; `None` if it is missing or invalid.
        recovery_key_hash: Option<RecoveryKeyHash> = optional_hash,
    }

    /// Tells a contact that an account was deleted. The relay delivers it as a blob that holds the message's own frame:
    /// see [`Incoming::encode`].
    ///
    /// [`Incoming::encode`]: super::incoming::Incoming::encode
    AccountRevoked<'a> {
        /// The deleted account.
        sender_id: Cow<'a, str> = text,
        /// The contact. The relay answers `Failed` unless this has 64 hex digits.
        recipient_id: Cow<'a, str> = text,
        /// The client's time, in seconds since 1970.
        timestamp: u64 = number,
        /// The sender's signature. The shipped relay does not verify it.
        signature: Bytes = bytes,
    }

    /// A heartbeat, with the extension `answers`. Pages need it, because they cannot send a WebSocket ping.
    Ping {}

    /// Subscribes the mailbox to Web Push, with the feature `push`. The members have their names from the Push API.
    PushSubscribe<'a> {
        /// The URL at the push service.
        endpoint: Cow<'a, str> = text,
        /// The public key of the device, in base64url.
        p256dh: Cow<'a, str> = text,
        /// The authentication secret of the device, in base64url.
        auth: Cow<'a, str> = text,
    }

    /// Ends the subscription of the mailbox.
    PushUnsubscribe {}

    /// Has the relay drop all blobs of a sender for this mailbox, with the feature `refuse`.
    RefuseSender<'a> {
        /// The id of one of the sender's blobs, which must still be waiting.
        blob_id: Cow<'a, str> = text,
        /// The id under which the client knows the sender. The relay only shows it in the list.
        sender_id: Option<Cow<'a, str>> = optional_text,
    }

    /// Keeps the blobs of a sender from causing pushes. They are still stored.
    MuteSender<'a> {
        /// The key that the sender proves, in hexadecimal.
        sender_id: Cow<'a, str> = text,
    }

    /// Undoes a [`RefuseSender`] or a [`MuteSender`].
    AllowSender<'a> {
        /// The `id` or the `sender_id` of an entry in the list.
        id: Cow<'a, str> = text,
    }

    /// Asks for the refused and the muted senders.
    ListRefusedSenders {}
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
        /// The features that depend on the operator's settings.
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
    /// The answer to a [`Ping`].
    Pong,
    /// The answer to [`ListRefusedSenders`].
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
    pub(super) fn write(&self, w: &mut Writer) {
        match self {
            Self::HandshakeAck { server_version, noise, terms, offers } => {
                w.start("HandshakeAck");
                w.number("protocol_version", &PROTOCOL_VERSION.into());
                w.text("server_version", server_version);
                w.list("features", features(*noise, terms.is_some()).chain(offers.names()), |w, feature| {
                    w.string(feature)
                });
                w.optional_text("push_key", &offers.push_key);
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

/// The same payloads in plain serde, which the shipped relay uses. They are written apart from the table, so that tests
/// can compare the two parsers.
#[cfg(test)]
pub(super) mod reference {
    use serde::Deserialize;

    use super::Status;

    /// A payload of each type, as the shipped client writes it.
    pub const EXAMPLES: [&str; 9] = [
        r#"{"type":"Handshake","client_id":"a","device_id":"b","routing_token":"c","suppress_presence":true,"identity_public_key":"d","nonce":"e","signature":"f","timestamp":1}"#,
        r#"{"type":"EncryptedUpdate","recipient_id":"b","sender_id":"a","ciphertext":[1,2]}"#,
        r#"{"type":"Acknowledgment","message_id":"m","status":"ReceivedByRecipient"}"#,
        r#"{"type":"DeviceSyncMessage","identity_id":"a","target_device_id":"b","sender_device_id":"c","encrypted_payload":[9],"version":7}"#,
        r#"{"type":"DeviceSyncAck","message_id":"m","synced_version":7}"#,
        r#"{"type":"RecoveryProofStore","key_hash":"0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a","proof_data":[1]}"#,
        r#"{"type":"RecoveryProofQuery","key_hashes":["0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a"]}"#,
        r#"{"type":"PurgeRequest","include_device_sync":false,"include_recovery_proofs":true,"recovery_key_hash":"0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a"}"#,
        r#"{"type":"AccountRevoked","sender_id":"a","recipient_id":"b","timestamp":1,"signature":[1,2]}"#,
    ];

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "type")]
    pub enum Payload {
        Handshake {
            client_id: String,
            device_id: Option<String>,
            routing_token: Option<String>,
            #[serde(default)]
            suppress_presence: bool,
            identity_public_key: Option<String>,
            nonce: Option<String>,
            signature: Option<String>,
            timestamp: Option<u64>,
        },
        EncryptedUpdate {
            recipient_id: String,
            ciphertext: Vec<u8>,
        },
        Acknowledgment {
            message_id: String,
            status: Status,
        },
        DeviceSyncMessage {
            identity_id: String,
            target_device_id: String,
            sender_device_id: String,
            encrypted_payload: Vec<u8>,
            version: u64,
        },
        DeviceSyncAck {
            message_id: String,
            synced_version: u64,
        },
        RecoveryProofStore {
            key_hash: String,
            proof_data: Vec<u8>,
        },
        RecoveryProofQuery {
            key_hashes: Vec<String>,
        },
        PurgeRequest {
            #[serde(default)]
            include_device_sync: bool,
            #[serde(default)]
            include_recovery_proofs: bool,
            recovery_key_hash: Option<String>,
        },
        AccountRevoked {
            sender_id: String,
            recipient_id: String,
            timestamp: u64,
            signature: Vec<u8>,
        },
        #[serde(other)]
        Unknown,
    }
}
