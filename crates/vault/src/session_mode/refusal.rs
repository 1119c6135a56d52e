//! Reasons to refuse a registration, a pair or a frame in session mode.

use std::time::Duration;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::refusal::{Refusal as RequestRefusal, whole_seconds};
use waystation_domain::ids::VaultId;
use waystation_domain::limits::MAX_ID_BYTES;
use waystation_observe::metrics::Metrics;
use waystation_wire::dcp::session::{self, SessionId};

/// The reason why a registration or a pair is refused in session mode. `Display` is the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The operator has turned session mode off.
    #[error("Session mode is turned off: register with a signature")]
    Off,
    /// A key owns the name.
    #[error("vault_id belongs to a key: use signed registration and requests")]
    HasKey,
    /// Another vault is connected under the name.
    #[error("vault_id is in use by a vault that is still connected")]
    InUse,
    #[error("vault_id too long (max {MAX_ID_BYTES} bytes)")]
    IdTooLong,
    /// The rate limit of the client's address is reached; the time until it has room.
    #[error("Rate limit exceeded for your address. Try again in {} seconds.", whole_seconds(*.0))]
    AddressLimit(Duration),
    /// A node that must be asked does not reply.
    #[error("The relay cannot reach all of its nodes; try again")]
    Unavailable,
    /// The vault is not registered in session mode on any node.
    #[error("Vault {0} is not connected")]
    NotConnected(VaultId),
    /// The vault has its maximum number of sessions or pending pairs.
    #[error("Vault {0} has as many sessions as it may; try again later")]
    Full(VaultId),
    /// The vault refused the pair, with or without a reason of its own.
    #[error("{}", .0.as_deref().unwrap_or("The vault refused the pair"))]
    Refused(Option<String>),
    #[error("The vault did not answer the pair in time")]
    Timeout,
}

impl Refusal {
    pub fn code(&self) -> &'static str {
        match self {
            Self::Off | Self::HasKey | Self::InUse | Self::IdTooLong => "RELAY_UNAUTHORIZED",
            Self::AddressLimit(_) => "RELAY_RATE_LIMITED",
            Self::Unavailable | Self::Full(_) => "RELAY_UNAVAILABLE",
            Self::NotConnected(_) => "RELAY_VAULT_NOT_CONNECTED",
            Self::Refused(_) => "RELAY_PAIR_REFUSED",
            Self::Timeout => "RELAY_TIMEOUT",
        }
    }

    pub fn label(&self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::HasKey => "has_key",
            Self::InUse => "in_use",
            Self::IdTooLong => "id_too_long",
            Self::AddressLimit(_) => "address_limit",
            Self::Unavailable => "unavailable",
            Self::NotConnected(_) => "not_connected",
            Self::Full(_) => "full",
            Self::Refused(_) => "refused",
            Self::Timeout => "timeout",
        }
    }

    /// The error frame for a client that named this vault.
    pub fn frame(&self, vault: &str) -> Utf8Bytes {
        // A name that is too long is not repeated.
        let about = (vault.len() <= MAX_ID_BYTES).then_some(("vault_id", vault));
        session::error(self.code(), &self.to_string(), about)
    }
}

/// Counts and returns the error frame for a message over a rate limit. It has the code and the text that a signed
/// request would get.
pub fn rate_limited(session: SessionId, refusal: &RequestRefusal, metrics: &Metrics) -> Utf8Bytes {
    metrics.vault.error(refusal.code());
    session::error(refusal.code(), &refusal.to_string(), Some(("session_id", &session.to_string())))
}

/// The socket has no session of that id that accepts such a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("This connection has no such session; it may have been closed")]
pub struct NoSession;

impl NoSession {
    pub const CODE: &'static str = "RELAY_SESSION_NOT_FOUND";
}
