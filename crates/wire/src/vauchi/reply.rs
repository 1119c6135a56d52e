//! Messages from the relay, as a client with the extensions `answers` and `raw` reads them.
//!
//! The relay's JSON is short on such a connection, so serde is fast enough here. Unknown members are ignored, and
//! unknown types become [`Reply::Other`], because the relay may be newer than the client.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;

use super::extensions::RefusedSender;
use super::frame::{DecodeError, split_raw};
use super::proof::NONCE_BYTES;
use waystation_domain::mailbox::BlobId;
use waystation_domain::text::excerpt;

/// The longest wait that a refusal can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// The longest JSON of a frame. To find its type, serde copies it into a tree that can be 40 times as large. The
/// longest that a relay sends is the list of refused senders.
const MAX_JSON_BYTES: usize = 512 << 10;

/// A message from the relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The relay has accepted the handshake.
    Welcome(Terms),
    /// The client must sign these bytes in a second handshake.
    Challenge([u8; NONCE_BYTES]),
    /// A blob, or a part of a large one.
    Delivery(Delivery),
    /// The relay has stored the blob that was sent with this id, or has refused the request with this id.
    Answer {
        /// The id of the request. It is empty if the relay could not read it.
        message_id: String,
        /// The refusal, or `None` if the blob is stored.
        refusal: Option<Refusal>,
    },
    /// The answer to an `AttachmentFetch`.
    AttachmentChunk {
        /// The id of the request.
        message_id: String,
        /// The chunk as its sender has stored it. Its signature covers its index.
        data: Bytes,
    },
    /// The answer to the `Ping` with this id. All earlier requests and acknowledgments have been processed.
    Pong(String),
    /// The senders whom the mailbox refuses, with their ids made safe for a terminal.
    RefusedSenders(Vec<RefusedSender>),
    /// The end of the backlog.
    CaughtUp {
        /// The reason why a part of the backlog may be missing, made safe for a terminal.
        gap: Option<String>,
    },
    /// A receipt, or a message of a type that such a client does not use.
    Other,
}

/// The features and limits of one connection. A limit is `None` if the operator has lifted it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Terms {
    #[serde(skip)]
    features: Vec<String>,
    /// Identifies the store that takes this connection's blobs.
    #[serde(skip)]
    pub store_id: String,
    /// The time by the node's clock, in milliseconds since 1970.
    #[serde(skip)]
    pub server_time_ms: Option<u64>,
    /// The largest contents of one frame.
    pub blob_bytes: Option<usize>,
    /// The largest file that may be attached. It is zero if the operator has turned uploads off.
    pub attachment_bytes: Option<u64>,
    /// The rate of the client's requests.
    pub messages_per_minute: Option<u32>,
    /// The number of blobs that a mailbox holds.
    pub mailbox_blobs: Option<usize>,
    /// The bytes that a mailbox holds.
    pub mailbox_bytes: Option<usize>,
    /// The number of blobs that one sender may have in a mailbox.
    pub sender_blobs: Option<usize>,
    /// The bytes that one sender may have in a mailbox.
    pub sender_bytes: Option<usize>,
    /// The time without traffic after which the relay closes the connection.
    pub idle_timeout_ms: Option<u64>,
    /// The longest time for which the relay keeps a blob.
    pub blob_ttl_secs: Option<u64>,
    /// The longest time for which it keeps an attachment, if that is shorter.
    pub attachment_ttl_secs: Option<u64>,
}

impl Terms {
    /// Whether the relay has announced the feature with this name.
    #[must_use]
    pub fn offers(&self, feature: &str) -> bool {
        self.features.iter().any(|offered| offered == feature)
    }
}

/// The bytes of a blob from `offset` on. A blob that is not delivered in parts has all its bytes in one delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The id by which the blob is acknowledged.
    pub blob: BlobId,
    /// The position of `data` in the blob.
    pub offset: usize,
    /// The size of the whole blob.
    pub total: usize,
    /// The bytes.
    pub data: Bytes,
}

/// The relay's refusal of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The name of a [`Reason`](super::extensions::Reason) or of a later one, made safe for a terminal.
    pub reason: String,
    /// The time after which the same request may succeed, if waiting alone helps.
    pub retry_after: Option<Duration>,
}

#[derive(Deserialize)]
struct Envelope {
    message_id: String,
    payload: Payload,
}

#[derive(Deserialize)]
#[serde(tag = "type")]
enum Payload {
    HandshakeAck {
        features: Vec<String>,
        #[serde(default)]
        store_id: String,
        server_time_ms: Option<u64>,
        limits: Option<Terms>,
    },
    Challenge {
        challenge: String,
    },
    EncryptedUpdate {},
    BlobPart {
        offset: usize,
        total: usize,
    },
    Acknowledgment {
        message_id: String,
        status: String,
        reason: Option<String>,
        retry_after_ms: Option<u64>,
    },
    AttachmentChunk {},
    Pong {},
    RefusedSenders {
        senders: Vec<RefusedSender>,
    },
    CaughtUp {
        complete: bool,
        reason: Option<String>,
    },
    #[serde(other)]
    Other,
}

impl Reply {
    /// Reads a frame. The contents of a delivery are not copied.
    ///
    /// # Errors
    /// [`DecodeError`] if the frame has no envelope, its JSON is too long, or a message of a known type lacks a member.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let (json, contents) = split_raw(frame)?;
        if json.len() > MAX_JSON_BYTES {
            return Err(DecodeError::Malformed);
        }
        let Envelope { message_id, payload } = serde_json::from_slice(json).map_err(|_| DecodeError::Malformed)?;
        let delivery = |offset, total| {
            let blob = message_id.parse().map_err(|_| DecodeError::Malformed)?;
            Ok(Self::Delivery(Delivery { blob, offset, total, data: frame.slice_ref(contents) }))
        };
        let shown = |reason: Option<String>| excerpt(reason.as_deref().unwrap_or("unknown"));
        Ok(match payload {
            Payload::HandshakeAck { features, store_id, server_time_ms, limits } => {
                Self::Welcome(Terms { features, store_id, server_time_ms, ..limits.unwrap_or_default() })
            }
            Payload::Challenge { challenge } => {
                // The response to a challenge of another length could pass for a signed nonce and time.
                Self::Challenge(hex::FromHex::from_hex(challenge).map_err(|_| DecodeError::Malformed)?)
            }
            Payload::EncryptedUpdate {} => delivery(0, contents.len())?,
            Payload::BlobPart { offset, total } => delivery(offset, total)?,
            Payload::Acknowledgment { message_id, status, reason, retry_after_ms } => match status.as_str() {
                "Stored" => Self::Answer { message_id, refusal: None },
                "Failed" => {
                    let retry_after = retry_after_ms.map(|wait| Duration::from_millis(wait).min(MAX_RETRY_AFTER));
                    Self::Answer { message_id, refusal: Some(Refusal { reason: shown(reason), retry_after }) }
                }
                _ => Self::Other,
            },
            Payload::AttachmentChunk {} => Self::AttachmentChunk { message_id, data: frame.slice_ref(contents) },
            Payload::Pong {} => Self::Pong(message_id),
            Payload::RefusedSenders { mut senders } => {
                for text in senders.iter_mut().flat_map(|each| std::iter::once(&mut each.id).chain(&mut each.sender_id))
                {
                    text.retain(|letter| letter.is_ascii_alphanumeric());
                }
                Self::RefusedSenders(senders)
            }
            Payload::CaughtUp { complete, reason } => Self::CaughtUp { gap: (!complete).then(|| shown(reason)) },
            Payload::Other => Self::Other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::prefix;
    use super::*;

    fn decode(payload: &str) -> Result<Reply, DecodeError> {
        let json = format!(r#"{{"version":1,"message_id":"m","timestamp":0,"payload":{payload}}}"#);
        Reply::decode(&[&prefix(json.len())[..], json.as_bytes()].concat().into())
    }

    #[test]
    fn a_later_relay_may_add_types_statuses_and_members() {
        assert_eq!(decode(r#"{"type":"Later","what":[1]}"#), Ok(Reply::Other));
        assert_eq!(decode(r#"{"type":"Acknowledgment","message_id":"a","status":"Later"}"#), Ok(Reply::Other));
        assert_eq!(decode(r#"{"type":"Pong","later":true}"#), Ok(Reply::Pong("m".into())));
    }

    #[test]
    fn a_relay_can_neither_write_to_the_terminal_nor_stop_the_client_for_long() {
        let failed = r#""status":"Failed","reason":"\u001b[2J","retry_after_ms":999999999"#;
        let refusal = Some(Refusal { reason: r"\u{1b}[2J".into(), retry_after: Some(MAX_RETRY_AFTER) });
        let reply = decode(&format!(r#"{{"type":"Acknowledgment","message_id":"a",{failed}}}"#));
        assert_eq!(reply, Ok(Reply::Answer { message_id: "a".into(), refusal }));
    }

    #[test]
    fn long_json_is_refused_before_it_is_parsed() {
        let list = |bytes| decode(&format!(r#"{{"type":"Later","items":[{}0]}}"#, "0,".repeat(bytes / 2)));
        assert_eq!(list(MAX_JSON_BYTES / 2), Ok(Reply::Other));
        assert_eq!(list(MAX_JSON_BYTES), Err(DecodeError::Malformed));
    }

    #[test]
    fn a_challenge_has_exactly_32_bytes() {
        let challenge = |bytes| decode(&format!(r#"{{"type":"Challenge","challenge":"{}"}}"#, "07".repeat(bytes)));
        assert_eq!(challenge(32), Ok(Reply::Challenge([7; 32])));
        assert_eq!(challenge(12), Err(DecodeError::Malformed));
    }
}
