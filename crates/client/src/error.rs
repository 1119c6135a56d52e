//! The ways in which a client, or one of its connections, can fail. They are worded for the person who runs it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio_tungstenite::tungstenite;

use super::reasons::Reason;
use waystation_crypto::identity::KeyError;
use waystation_crypto::noise::NoiseError;
use waystation_wire::vauchi::reply;

/// The longest wait that a `Retry-After` can ask for, in seconds.
const MAX_RETRY_AFTER_SECS: u64 = 300;

/// Why a call has failed. Only [`Error::Closed`] and [`Error::RuntimeEnded`] end a client. After any other error, the
/// next call tries again.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// A recipient's id is no public key.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The client has given up connecting. The text has a line with the last failure of each node.
    #[error("{0}")]
    Unreachable(String),
    /// The client has given up, because the nodes refuse its connections.
    #[error("{nodes}")]
    Denied {
        /// The reason of the last node.
        reason: Reason,
        /// A line with the refusal of each node.
        nodes: String,
    },
    /// The client has given up, because its source of tokens fails.
    #[error("{0}")]
    Token(String),
    /// The relay has refused the message or the request.
    #[error("{0}")]
    Refused(Refusal),
    /// The size or the lifetime of a message or file exceeds a limit, so it was not sent.
    #[error("{0}")]
    TooLarge(String),
    /// The relay can be reached, but one connection after another has failed.
    #[error("{0}")]
    Broken(String),
    /// The contents cannot be read.
    #[error("{0}")]
    Read(Arc<io::Error>),
    /// A download or a checkpoint cannot be written.
    #[error("{0}")]
    Write(Arc<io::Error>),
    /// The lifetime has passed.
    #[error("its lifetime has passed before the relay could store it")]
    Expired,
    /// With [`Options::stop_at_failure`](crate::Options::stop_at_failure), an earlier message has had this error.
    #[error("it was not sent, because an earlier message has failed")]
    EarlierFailed(Arc<Self>),
    /// Some chunks of an upload are lost, or in a store that does not answer.
    #[error("the relay cannot find all of its chunks, because a node is down or has lost them")]
    ChunksMissing,
    /// A chunk of a download does not match its signature.
    #[error("a chunk is not the one that the sender has announced")]
    Altered,
    /// The backlog has ended, but a part of it could not be delivered.
    #[error("more messages may be waiting: {0}")]
    PartialBacklog(Reason),
    /// The caller has given the message up.
    #[error("it was cancelled")]
    Cancelled,
    /// The client has been closed.
    #[error("the client is closed")]
    Closed,
    /// The client's tasks have ended together with the runtime of Tokio on which it was made. Nothing was sent.
    #[error("the Tokio runtime on which the client was made has shut down; make a new client on the current runtime")]
    RuntimeEnded,
}

impl Error {
    /// Returns the relay's reason, if the relay has refused something.
    #[must_use]
    pub fn reason(&self) -> Option<&Reason> {
        match self {
            Self::Denied { reason, .. } | Self::Refused(Refusal { reason, .. }) => Some(reason),
            _ => None,
        }
    }

    /// Whether the attachment, or whatever else was asked for, does not exist any more.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.reason() == Some(&Reason::NotFound)
    }

    /// Whether the client has given up connecting.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Denied { .. } | Self::Token(_))
    }

    /// Whether the relay could not serve the request for now, which says nothing about the message or attachment.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.is_disconnected()
            || matches!(self, Self::Broken(_))
            || matches!(self.reason(), Some(Reason::Unavailable | Reason::RateLimited))
    }

    /// Whether a message has failed without a clear answer from the relay, which may therefore have stored it. To
    /// send it again without its counting twice, give it the same [id](crate::Outgoing::id) both times.
    #[must_use]
    pub fn may_have_arrived(&self) -> bool {
        match self {
            Self::EarlierFailed(earlier) => earlier.may_have_arrived(),
            Self::Refused(refusal) => refusal.reason == Reason::Unavailable,
            Self::Broken(_) | Self::Expired | Self::Cancelled | Self::Closed => true,
            _ => self.is_disconnected(),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Read(error.into())
    }
}

/// The relay's refusal of a message or a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The relay's reason.
    pub reason: Reason,
    /// Whether the same request may succeed later.
    pub may_pass: bool,
    about: About,
}

/// What was refused, on which the wording depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum About {
    Message,
    OversizedMessage,
    Attachment,
}

impl Refusal {
    pub(super) fn new(refusal: &reply::Refusal, about: About) -> Self {
        let reason = Reason::named(&refusal.reason);
        Self { may_pass: refusal.retry_after.is_some() || reason.is_full(), reason, about }
    }
}

/// Makes a refusal for the tests of an application.
impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        let may_pass = reason.is_full() || matches!(reason, Reason::Unavailable | Reason::RateLimited);
        Self { reason, may_pass, about: About::Message }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = &self.reason;
        match self.about {
            About::Message => write!(f, "{reason}"),
            About::OversizedMessage => {
                write!(f, "{reason}; a file of this size needs to be attached, or a recipient who is saving it")
            }
            About::Attachment => write!(f, "{} ({})", reason.meaning_for_attachment(), reason.name()),
        }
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
    #[error("{}", Reason::named(.0))]
    Denied(String),
    /// The source of tokens has failed.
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
            tungstenite::Error::Http(response) => match retry_after(&response) {
                Some(retry_after) => Self::Busy { status: response.status(), retry_after },
                None => Self::WebSocket(Box::new(tungstenite::Error::Http(response))),
            },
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
