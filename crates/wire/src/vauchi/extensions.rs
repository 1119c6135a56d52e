//! Waystation's extensions to Vauchi's protocol, and the types that they add to its messages.
//!
//! A client asks for extensions in its handshake. With `answers`, it is told the connection's [`Limits`] and the
//! [`Reason`] for every refusal. With `raw`, contents travel as plain bytes instead of JSON arrays. Vauchi's own
//! clients ask for neither, and see the unchanged protocol.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use serde::de::{Deserializer, SeqAccess, Visitor};

use super::cursor::Text;

const ANSWERS: &str = "answers";
const RAW: &str = "raw";

/// The extensions of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Extensions {
    /// Every request is answered, and every refusal has a [`Reason`].
    pub answers: bool,
    /// The contents of a message follow its JSON as plain bytes, in place of an array.
    pub raw: bool,
}

impl Extensions {
    /// All extensions that the relay offers.
    pub const ALL: Self = Self { answers: true, raw: true };

    /// Returns the names of the enabled extensions, as they appear in a handshake's list of features.
    pub(super) fn names(self) -> impl Iterator<Item = &'static str> {
        [self.answers.then_some(ANSWERS), self.raw.then_some(RAW)].into_iter().flatten()
    }
}

/// Reads an array of names. Unknown ones are skipped, because a client may be newer than the relay.
impl<'de> Deserialize<'de> for Extensions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Names;

        impl<'de> Visitor<'de> for Names {
            type Value = Extensions;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of names")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut names: A) -> Result<Extensions, A::Error> {
                let mut asked = Extensions::default();
                while let Some(Text(name)) = names.next_element()? {
                    asked.answers |= name == ANSWERS;
                    asked.raw |= name == RAW;
                }
                Ok(asked)
            }
        }

        deserializer.deserialize_seq(Names)
    }
}

/// The features of a connection that depend on the node and its settings. A client need not ask for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Offers<'a> {
    /// Whether a token has admitted the connection, so that the client must renew it.
    pub token: bool,
    /// Whether the client can subscribe to Web Push.
    pub push: bool,
    /// The public VAPID key with which to subscribe, or `None` if the node does not know it yet.
    pub push_key: Option<&'a str>,
    /// Identifies the store that takes the client's blobs, with the extension `answers`.
    pub store_id: Option<&'a str>,
}

impl Offers<'_> {
    /// Returns the names of the offered features, as they appear in `HandshakeAck`.
    pub(super) fn names(self) -> impl Iterator<Item = &'static str> + use<> {
        [self.token.then_some("token"), self.push.then_some("push")].into_iter().flatten()
    }
}

/// The reason for a refusal, as a client is told it. The metrics distinguish more causes than a client needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The client or its address has sent too many messages.
    RateLimited,
    /// A store or a node that is needed does not answer.
    Unavailable,
    /// This node has no room, though another may have.
    NodeFull,
    /// The mailbox has no room.
    MailboxFull,
    /// The sender has filled its share of the mailbox.
    SenderShare,
    /// The blobs that the token's user has sent fill its storage quota.
    SubjectQuota,
    /// The operator has blocked the recipient's key without an end.
    RecipientGone,
    /// The frame or its contents exceed a limit.
    TooLarge,
    /// The frame cannot be decoded, or one of its fields is invalid.
    Malformed,
    /// The relay does not support this kind of request.
    Unsupported,
    /// The client has not proven the key that owns the name.
    NotOwner,
    /// The client has reached the maximum number of devices.
    TooManyDevices,
    /// The time of a proof is too far from the relay's.
    ClockSkew,
    /// The proof of a key is wrong.
    InvalidProof,
    /// The nonce of a proof was used before.
    NonceReused,
    /// The relay accepts only connections that use Noise.
    NoiseRequired,
    /// The relay will not send pushes to the subscription's URL.
    EndpointRefused,
    /// The operator has blocked the client.
    Blocked,
    /// The blob before this one in its chain was not stored.
    OutOfOrder,
    /// The blob or attachment is not there, or the sender is not refused.
    NotFound,
    /// The mailbox refuses as many senders as it may.
    TooManyRefused,
    /// The blob was written to a key, but its recipient's id is in use as a routing token.
    NotAKey,
    /// Nothing tells the blob's sender from others at its address, so it cannot be refused.
    Anonymous,
}

impl Reason {
    /// The name on the wire.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RateLimited => "rate_limited",
            Self::Unavailable => "unavailable",
            Self::NodeFull => "node_full",
            Self::MailboxFull => "mailbox_full",
            Self::SenderShare => "sender_share",
            Self::SubjectQuota => "subject_quota",
            Self::RecipientGone => "recipient_gone",
            Self::TooLarge => "too_large",
            Self::Malformed => "malformed",
            Self::Unsupported => "unsupported",
            Self::NotOwner => "not_owner",
            Self::TooManyDevices => "too_many_devices",
            Self::ClockSkew => "clock_skew",
            Self::InvalidProof => "invalid_proof",
            Self::NonceReused => "nonce_reused",
            Self::NoiseRequired => "noise_required",
            Self::EndpointRefused => "endpoint_refused",
            Self::Blocked => "blocked",
            Self::OutOfOrder => "out_of_order",
            Self::NotFound => "not_found",
            Self::TooManyRefused => "too_many_refused",
            Self::NotAKey => "not_a_key",
            Self::Anonymous => "anonymous",
        }
    }
}

/// A refusal as it is reported to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failure {
    /// The reason.
    pub reason: Reason,
    /// The time after which the same request may succeed, if waiting alone helps.
    pub retry_after: Option<Duration>,
}

impl Failure {
    /// Creates the refusal for an exceeded rate limit, which will allow the next request after `retry_after`.
    #[must_use]
    pub fn rate_limited(retry_after: Duration) -> Self {
        Self { reason: Reason::RateLimited, retry_after: Some(retry_after) }
    }

    /// Returns the wait in milliseconds. It is rounded up, so that a client that obeys it is never early.
    #[must_use]
    pub fn retry_after_ms(&self) -> Option<u64> {
        self.retry_after.map(|wait| u64::try_from(wait.as_nanos().div_ceil(1_000_000).max(1)).unwrap_or(u64::MAX))
    }
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        // The length of an outage is unknown, but a failover or a reconnect between nodes takes about a second.
        // Clients that do not know the reason for a full quota learn only from this time that waiting helps.
        let may_pass = matches!(reason, Reason::Unavailable | Reason::SubjectQuota);
        Self { reason, retry_after: may_pass.then_some(Duration::from_secs(1)) }
    }
}

/// An entry in the list of the senders whom a mailbox refuses.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RefusedSender {
    /// The relay's name for the entry, which says nothing about the sender.
    pub id: String,
    /// The id that the recipient has given for the sender, if any.
    pub sender_id: Option<String>,
    /// The time at which the entry was made.
    pub since_ms: u64,
    /// Whether the sender's blobs are stored all the same, and only cause no push.
    pub muted: bool,
}

/// The limits that apply to a connection. A quota is `None` if the operator has lifted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a frame.
    pub frame_bytes: u64,
    /// The maximum size of a blob's raw contents, which fit both into a frame and into the store.
    pub blob_bytes: u64,
    /// The rate limit for the client's requests.
    pub messages_per_minute: u64,
    /// The maximum number of blobs in a mailbox.
    pub mailbox_blobs: Option<u64>,
    /// The maximum total size of the blobs in a mailbox.
    pub mailbox_bytes: Option<u64>,
    /// The number of blobs that one sender may have in a mailbox.
    pub sender_blobs: Option<u64>,
    /// The bytes that one sender may have in a mailbox.
    pub sender_bytes: Option<u64>,
    /// The time without traffic after which the relay closes the connection.
    pub idle_timeout_ms: u64,
    /// The time for which a blob waits for its recipient.
    pub blob_ttl_secs: u64,
    /// The maximum size of the file in an attachment.
    pub attachment_bytes: u64,
    /// The time for which an attachment waits for its recipients, if that is less than for other blobs.
    pub attachment_ttl_secs: Option<u64>,
}

impl Limits {
    /// Returns the name and the value of each limit that is set.
    pub(super) fn members(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = [
            ("frame_bytes", Some(self.frame_bytes)),
            ("blob_bytes", Some(self.blob_bytes)),
            ("messages_per_minute", Some(self.messages_per_minute)),
            ("mailbox_blobs", self.mailbox_blobs),
            ("mailbox_bytes", self.mailbox_bytes),
            ("sender_blobs", self.sender_blobs),
            ("sender_bytes", self.sender_bytes),
            ("idle_timeout_ms", Some(self.idle_timeout_ms)),
            ("blob_ttl_secs", Some(self.blob_ttl_secs)),
            ("attachment_bytes", Some(self.attachment_bytes)),
            ("attachment_ttl_secs", self.attachment_ttl_secs),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}
