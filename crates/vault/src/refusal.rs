//! Reasons to refuse or give up a request, with the codes and messages that agents get.

use std::time::Duration;

use waystation_domain::ids::{RequestId, VaultId};
use waystation_observe::refusals;

refusals! {
    /// A setting that has made this node refuse an agent or a vault. The client gets a [`Refusal`] or another error.
    pub enum Limit {
        AddressRate = "address", "RELAY_ADDRESS_RATE_LIMIT";
        AddressConnections = "fair_share", "RELAY_ADDRESS_MAX_CONNECTIONS";
        SubjectRate = "subject", "RELAY_SUBJECT_MESSAGE_RATE_LIMIT", "RELAY_SUBJECT_RATE_LIMIT";
        VaultRate = "vault", "RELAY_VAULT_RATE_LIMIT";
        MaxPending = "max_pending", "RELAY_VAULT_MAX_PENDING";
        RecordsBytes = "records_bytes", "RELAY_VAULT_RECORDS_BYTES";
        MessageSize = "too_big", "RELAY_MAX_MESSAGE_SIZE";
        SessionMode = "off", "RELAY_VAULT_SESSION_MODE";
    }
}

/// The reason why a request is refused or given up. `Display` is the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No node or cluster has the vault connected.
    #[error("Vault {0} is not connected")]
    NotConnected(VaultId),
    /// The vault's rate limit is reached; the time until it has room.
    #[error("Rate limit exceeded for vault {0}. Try again in {secs} seconds.", secs = whole_seconds(*.1))]
    VaultLimit(VaultId, Duration),
    /// The rate limit of the agent's address is reached; the time until it has room.
    #[error("Rate limit exceeded for your address. Try again in {} seconds.", whole_seconds(*.0))]
    AddressLimit(Duration),
    /// The same for the subject of the agent's token.
    #[error("Rate limit exceeded for your token. Try again in {} seconds.", whole_seconds(*.0))]
    SubjectLimit(Duration),
    /// The vault has too many open requests, or the node has no memory for another one.
    #[error("Failed to store message")]
    Full,
    /// The node that has the vault cannot be reached, or this one is stopping.
    #[error("The relay cannot reach the vault's node; try again")]
    Unavailable,
    #[error("Message has expired")]
    Expired,
    /// A request to sign or write has no answer, and its vault may have got it.
    #[error(
        "The request or its response may have been lost. The vault may have carried it out, and is not asked again"
    )]
    Lost,
    /// No such request of this submitter is known (HTTP).
    #[error("Request not found or expired")]
    Unknown,
    /// The same request is pending already (HTTP).
    #[error("Duplicate request_id: {0}")]
    Duplicate(RequestId),
}

impl Refusal {
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotConnected(_) => "RELAY_VAULT_NOT_CONNECTED",
            Self::VaultLimit(..) | Self::AddressLimit(_) | Self::SubjectLimit(_) => "RELAY_RATE_LIMITED",
            Self::Full | Self::Unavailable => "RELAY_UNAVAILABLE",
            Self::Expired => "RELAY_MESSAGE_EXPIRED",
            Self::Lost => "RELAY_OUTCOME_UNKNOWN",
            Self::Unknown => "RELAY_TIMEOUT",
            Self::Duplicate(_) => "RELAY_DUPLICATE_REQUEST",
        }
    }
}

/// Rounds up.
pub fn whole_seconds(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0)
}
