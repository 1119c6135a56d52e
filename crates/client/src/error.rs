//! The ways in which a client's connection to a relay can fail, worded for the person who runs the client.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio_tungstenite::tungstenite;

use super::reasons::{explain, explain_for_attachment};
use waystation_crypto::noise::NoiseError;

/// The longest wait that a `Retry-After` can ask for, in seconds.
const MAX_RETRY_AFTER_SECS: u64 = 300;

/// The client has given up on the relay. The error has the last failure of each node that was tried.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct GaveUp(pub(super) Vec<String>);

/// Why a request about an attachment has failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// No node can be reached.
    #[error(transparent)]
    GaveUp(#[from] GaveUp),
    /// The relay has refused the request.
    #[error("{}", explain_for_attachment(reason))]
    Refused {
        /// The relay's reason.
        reason: String,
        /// Whether the same request may succeed later.
        may_pass: bool,
    },
    /// A chunk does not match the pointer.
    #[error("a chunk is not the one that the sender has announced")]
    Altered,
    /// The relay can be reached, but one connection after another has failed during the same request.
    #[error("the connection keeps breaking: {0}")]
    Broken(ClientError),
    /// Some chunks of an upload are lost, or in a store that does not answer.
    #[error("the relay cannot find all of its chunks, because a node is down or has lost them")]
    Incomplete,
}

impl TransferError {
    /// Whether the attachment does not exist any more.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        matches!(self, Self::Refused { reason, .. } if reason == "not_found")
    }

    /// Whether the relay could not serve the request for now, which says nothing about the attachment.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::GaveUp(_) | Self::Broken(_))
            || matches!(self, Self::Refused { reason, .. } if reason == "unavailable" || reason == "rate_limited")
    }
}

/// An error of one connection.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The host name does not resolve.
    #[error("cannot resolve {authority}: {cause}; check the host name in the URL")]
    Resolve {
        /// `host:port` as given.
        authority: String,
        /// The resolver's error.
        cause: io::Error,
    },
    /// The source address cannot be used on this machine.
    #[error("cannot bind the source address {address}: {cause}; choose one that this machine has")]
    Bind {
        /// The source address.
        address: IpAddr,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The relay does not accept TCP connections there.
    #[error("cannot connect to {address}: {cause}; is the relay running?")]
    Connect {
        /// The relay's address.
        address: SocketAddr,
        /// The operating system's error.
        cause: io::Error,
    },
    /// No TLS connection could be opened, whether TCP, the proxy or the certificate is at fault.
    #[error("cannot connect: {0}")]
    Tls(String),
    /// The WebSocket handshake failed, or the connection broke later.
    #[error("WebSocket: {0}")]
    WebSocket(Box<tungstenite::Error>),
    /// The relay has refused the WebSocket for now.
    #[error("WebSocket: HTTP error: {status}")]
    Busy {
        /// The status of the response.
        status: http::StatusCode,
        /// The time in its header `Retry-After`.
        retry_after: Duration,
    },
    /// The relay closed the connection.
    #[error("the relay closed the connection")]
    Closed,
    /// The relay closed the connection with a close frame.
    #[error("the relay closed the connection with code {code} ({reason})")]
    ClosedWith {
        /// The close code.
        code: u16,
        /// The reason, made safe for a terminal.
        reason: String,
    },
    /// The relay answered the registration with an error.
    #[error("registration refused: {code} {message}")]
    Refused {
        /// The relay's code, for instance `RELAY_UNAUTHORIZED`.
        code: String,
        /// The relay's text.
        message: String,
    },
    /// The relay has refused the token or the handshake of a mailbox client, or a request that another node may serve.
    #[error("{}", explain(.0))]
    Denied(String),
    /// The token cannot be read from its file.
    #[error("{0}")]
    Token(String),
    /// The server has sent a frame that is not part of the mailbox protocol.
    #[error("the server does not follow the mailbox protocol; is this the URL of a relay?")]
    Protocol,
    /// The relay did not answer within the timeout.
    #[error("no answer from the relay within {seconds} s; is it overloaded or stopped?")]
    TimedOut {
        /// The timeout, in seconds.
        seconds: u64,
    },
    /// The relay's Noise key is not the one in its URL, or a frame is too long for a Noise message.
    #[error(transparent)]
    Noise(#[from] NoiseError),
    /// The seed is not a valid Ed25519 key, or key generation failed.
    #[error("cannot make a signing key from this seed")]
    Key,
}

impl From<tungstenite::Error> for ClientError {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::ConnectionClosed | tungstenite::Error::AlreadyClosed => Self::Closed,
            tungstenite::Error::Http(response) if let Some(retry_after) = retry_after(&response) => {
                Self::Busy { status: response.status(), retry_after }
            }
            other => Self::WebSocket(Box::new(other)),
        }
    }
}

fn retry_after<T>(response: &http::Response<T>) -> Option<Duration> {
    let seconds: u64 = response.headers().get(http::header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    matches!(response.status().as_u16(), 429 | 503).then(|| Duration::from_secs(seconds.min(MAX_RETRY_AFTER_SECS)))
}

impl ClientError {
    /// The code under which the reports of benchmarks count this error.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Resolve { .. } => "RESOLVE_FAILED",
            Self::Bind { .. } => "BIND_FAILED",
            Self::Connect { .. } | Self::Tls(_) => "CONNECT_FAILED",
            Self::WebSocket(error) if matches!(**error, tungstenite::Error::Http(_)) => "HANDSHAKE_REFUSED",
            Self::WebSocket(_) | Self::Closed | Self::ClosedWith { .. } => "CONNECTION_LOST",
            Self::Busy { .. } | Self::Denied(_) | Self::Token(_) => "HANDSHAKE_REFUSED",
            Self::Protocol => "UNREADABLE_FRAME",
            Self::Refused { code, .. } => code,
            Self::TimedOut { .. } => "NO_ANSWER",
            Self::Noise(_) => "NOISE_FAILED",
            Self::Key => "BAD_KEY",
        }
    }
}
