//! The payloads of the messages of clients.
//!
//! They are in a table, from which `client_payloads!` makes their types, parser and writer. Strings are
//! borrowed from the frame and have no length limit here; only arrays of bytes are copied.

use std::borrow::Cow;
use std::num::NonZeroU64;

use bytes::Bytes;

use super::extensions::Extensions;
use super::multicast::Recipient;
use super::table::client_payloads;
pub use super::values::{Chain, RecoveryKeyHash, Status};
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
        /// Whether every recipient of the client's blobs is a key, whose mailbox only that key may read.
        to_keys: bool = optional_flag,
    }

    /// A blob for a mailbox. Clients send and receive it.
    #[derive(Default)]
    EncryptedUpdate<'a> {
        /// The routing id of the recipient's mailbox. The relay answers `Failed` unless this has 64 hex digits.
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
        /// The receiving device. The relay answers `Failed` unless this has 64 hex digits.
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

    /// Asks for another `CaughtUp`, which covers all that has been stored until now, with the feature `catch_up`.
    CatchUp {}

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
        /// Whether to refuse all that the subject of the sender's token sends, with whichever key.
        whole_user: bool = optional_flag,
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

    /// Asks whether a blob would fit into a mailbox, with the feature `room`.
    RoomQuery<'a> {
        /// The routing id of the mailbox.
        recipient_id: Cow<'a, str> = text,
        /// The size of the blob.
        bytes: u64 = number,
    }

    /// One chunk of an attachment, with the feature `attachments`. The connection's proven key owns the attachment.
    AttachmentStore {
        /// The id that the owner has chosen.
        attachment_id: [u8; 32] = id,
        /// The number of chunks before this one.
        index: u64 = number,
        /// The lifetime of the chunk, if it is to be shorter than the relay's.
        ttl_secs: Option<NonZeroU64> = optional_positive,
        /// Its place in the chain of the connection's chunks.
        chain: Option<Chain> = chain,
        /// The chunk.
        ciphertext: Bytes = contents,
    }

    /// Ends the upload of an attachment, which then stays until all its recipients have released it.
    AttachmentFinish {
        /// The attachment.
        attachment_id: [u8; 32] = id,
        /// The keys of the recipients.
        recipient_ids: Vec<[u8; 32]> = ids,
        /// The number of chunks, all of which the relay must find. Without it, the relay looks only for the first.
        chunks: Option<u64> = optional_number,
        /// The lifetime of the attachment, if it is to be shorter than the relay's.
        ttl_secs: Option<NonZeroU64> = optional_positive,
    }

    /// Asks for one chunk of an attachment.
    AttachmentFetch {
        /// The key that has uploaded the attachment.
        owner_id: [u8; 32] = id,
        /// The attachment.
        attachment_id: [u8; 32] = id,
        /// The number of chunks before the wanted one.
        index: u64 = number,
    }

    /// Says that a recipient has fetched or declined an attachment.
    AttachmentRelease {
        /// The key that has uploaded the attachment.
        owner_id: [u8; 32] = id,
        /// The attachment.
        attachment_id: [u8; 32] = id,
        /// The recipient, if the owner speaks for it. By default it is the connection's key.
        recipient_id: Option<[u8; 32]> = optional_id,
    }

    /// Deletes an attachment that the connection's key owns.
    AttachmentWithdraw {
        /// The attachment.
        attachment_id: [u8; 32] = id,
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
