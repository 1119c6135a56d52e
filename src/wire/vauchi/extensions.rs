//! The extensions `answers` and `raw`, which a client asks for in its handshake. Vauchi's own clients know neither.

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

    /// Returns their names, as they stand in a list of features.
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

/// The features of a connection that depend on the operator's settings. A client need not ask for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Offers<'a> {
    /// Whether a token has admitted the connection, so that the client must renew it.
    pub token: bool,
    /// Whether the client can subscribe to Web Push.
    pub push: bool,
    /// The public VAPID key for that. It is missing while the node does not know it.
    pub push_key: Option<&'a str>,
}

impl Offers<'_> {
    /// Returns their names, as they stand in a list of features.
    pub(super) fn names(self) -> impl Iterator<Item = &'static str> + use<> {
        [self.token.then_some("token"), self.push.then_some("push")].into_iter().flatten()
    }
}

/// Why the relay refuses, as far as that matters to a client. Metrics tell more causes apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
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
    /// The frame or its contents exceed a limit.
    TooLarge,
    /// The frame cannot be read, or a member is invalid.
    Malformed,
    /// The relay takes no such request.
    Unsupported,
    /// The client has not proven the key that owns the name.
    NotOwner,
    /// The client has as many devices as it may have.
    TooManyDevices,
    /// The time of a proof is too far from the relay's.
    ClockSkew,
    /// The proof of a key is wrong.
    InvalidProof,
    /// The nonce of a proof was used before.
    NonceReused,
    /// The relay takes only connections that use Noise.
    NoiseRequired,
    /// The relay sends no pushes to that URL.
    EndpointRefused,
    /// The operator has blocked the client.
    Blocked,
    /// The blob before this one in its chain was not stored.
    OutOfOrder,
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
        }
    }
}

/// What a client is told of a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failure {
    /// The reason.
    pub reason: Reason,
    /// The time after which the same request may succeed, if waiting alone helps.
    pub retry_after: Option<Duration>,
}

impl Failure {
    /// A refusal by a rate limit, which lets the next request pass after `retry_after`.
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
        // Nobody knows how long an outage lasts, but a failover or a new link takes about this long.
        Self { reason, retry_after: (reason == Reason::Unavailable).then_some(Duration::from_secs(1)) }
    }
}

/// The limits that apply to a connection. A quota is `None` if the operator has lifted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The longest frame that the relay takes.
    pub frame_bytes: u64,
    /// The size of raw contents that fit into such a frame, and into the store.
    pub blob_bytes: u64,
    /// The rate of the client's requests.
    pub messages_per_minute: u64,
    /// The number of blobs that a mailbox holds.
    pub mailbox_blobs: Option<u64>,
    /// The bytes that a mailbox holds.
    pub mailbox_bytes: Option<u64>,
    /// The number of blobs that one sender may have in a mailbox.
    pub sender_blobs: Option<u64>,
    /// The bytes that one sender may have in a mailbox.
    pub sender_bytes: Option<u64>,
    /// The time without traffic after which the relay closes the connection.
    pub idle_timeout_ms: u64,
    /// The time for which a blob waits for its recipient.
    pub blob_ttl_secs: u64,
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
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}
