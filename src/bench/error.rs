//! Errors of the benchmarks, worded for the person who started the run.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio_tungstenite::tungstenite;

use crate::security::noise::NoiseError;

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
    /// The WebSocket handshake failed, or the connection broke later.
    #[error("WebSocket: {0}")]
    WebSocket(Box<tungstenite::Error>),
    /// The relay closed the connection.
    #[error("the relay closed the connection")]
    Closed,
    /// The relay answered the registration with an error.
    #[error("registration refused: {code} {message}")]
    Refused {
        /// The relay's code, for instance `RELAY_UNAUTHORIZED`.
        code: String,
        /// The relay's text.
        message: String,
    },
    /// The relay did not answer within the time-out.
    #[error("no answer from the relay within {seconds} s; is it overloaded or stopped?")]
    TimedOut {
        /// The time-out, in seconds.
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
            other => Self::WebSocket(Box::new(other)),
        }
    }
}

impl ClientError {
    /// The code under which reports count this error.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Resolve { .. } => "RESOLVE_FAILED",
            Self::Bind { .. } => "BIND_FAILED",
            Self::Connect { .. } => "CONNECT_FAILED",
            Self::WebSocket(error) if matches!(**error, tungstenite::Error::Http(_)) => "HANDSHAKE_REFUSED",
            Self::WebSocket(_) | Self::Closed => "CONNECTION_LOST",
            Self::Refused { code, .. } => code,
            Self::TimedOut { .. } => "NO_ANSWER",
            Self::Noise(_) => "NOISE_FAILED",
            Self::Key => "BAD_KEY",
        }
    }
}

/// An error that ends a whole benchmark.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A connection that the run needs at its start could not be opened.
    #[error("{role} {index}: {cause}")]
    Start {
        /// `vault`, `agent`, `client` or `recipient`.
        role: &'static str,
        /// Its index, from zero.
        index: usize,
        /// The error of the connection.
        cause: ClientError,
    },
    /// The limit of open files is lower than the run needs.
    #[error("needs {needed} open files but the limit is {limit}: run `ulimit -n {needed}` in this shell first")]
    OpenFiles {
        /// Open files that the run needs.
        needed: u64,
        /// The current soft limit.
        limit: u64,
    },
    /// A process named by `--cpu-of` cannot be read.
    #[error("cannot read {path}: {cause}; is the process of --cpu-of running on this machine?")]
    Process {
        /// The file.
        path: String,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The floor cannot listen on its address.
    #[error("cannot listen on {address}: {cause}; choose another --listen address")]
    Listen {
        /// The address asked for.
        address: SocketAddr,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The floor can accept no more connections.
    #[error("accepting connections failed: {0}")]
    Accept(io::Error),
    /// A task of the benchmark panicked.
    #[error("a worker of the benchmark failed; please report this")]
    Worker(#[from] tokio::task::JoinError),
    /// The report cannot be written as JSON.
    #[error("cannot write the report as JSON")]
    Json(#[from] serde_json::Error),
    /// The report cannot be printed.
    #[error("cannot write to standard output")]
    Output(#[from] io::Error),
}
