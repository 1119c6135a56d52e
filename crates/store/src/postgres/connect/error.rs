//! Why there is no connection, in one line that says what to do.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError};
use tokio_postgres::error::{DbError, SqlState};

use waystation_config::postgres_url::Host;
use waystation_domain::causes::with_causes;
use waystation_platform::file::shown_path;

/// The most characters of a server's message that are shown.
const MAX_MESSAGE_CHARS: usize = 300;

/// Why no host of the URL gives a connection. It never contains the password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot connect to PostgreSQL{line}")]
pub struct ConnectError {
    line: String,
    is_transient: bool,
}

impl ConnectError {
    /// Whether a later attempt may succeed without the operator. It does not after a wrong password, a missing database
    /// or right, or a certificate that is refused, unless another host has failed for a transient reason.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }

    /// Joins the failures, each of which has the index of its host. Hosts with the same cause share it.
    pub(super) fn of_hosts(hosts: &[Host], mut failures: Vec<(usize, Cause)>) -> Self {
        // Each host gets one cause. The answer of a server says more than an address at which none listens.
        failures.sort_by_key(|(index, cause)| (*index, matches!(cause, Cause::Network(_) | Cause::Timeout(_))));
        failures.dedup_by_key(|(index, _)| *index);
        let mut causes: Vec<(String, Cause)> = Vec::new();
        for (index, cause) in failures {
            let host = &hosts[index];
            match causes.iter_mut().find(|(_, known)| *known == cause) {
                Some((hosts, _)) => *hosts = format!("{hosts} and {host}"),
                None => causes.push((host.to_string(), cause)),
            }
        }
        let parts: Vec<_> = causes.iter().map(|(hosts, cause)| format!(" at {hosts}: {cause}")).collect();
        Self { line: parts.join("; nor"), is_transient: causes.iter().any(|(_, cause)| cause.is_transient()) }
    }

    /// The error for the file of a parameter that cannot be used.
    pub(super) fn file(parameter: &str, path: &Path, reason: &str) -> Self {
        Self { line: format!(": {parameter} {}: {reason}", shown_path(path).display()), is_transient: false }
    }

    /// The error for a configuration that the TLS library rejects.
    pub(super) fn tls(error: &rustls::Error) -> Self {
        Self { line: format!(": TLS cannot be set up: {error}"), is_transient: false }
    }

    /// The error for a runtime that stops.
    pub(super) fn interrupted(error: &tokio::task::JoinError) -> Self {
        Self { line: format!(": {error}"), is_transient: true }
    }
}

/// Why one host gives no connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("{0}; check that the server runs, and the URL's host and port")]
    Network(String),
    #[error("no answer within {0:?}; check the server and the network, or raise connect_timeout")]
    Timeout(Duration),
    #[error("the server is a standby; add the primary to the URL, or promote a standby")]
    Standby,
    #[error("the server accepts no writes; check default_transaction_read_only, and its free disk space")]
    ReadOnly,
    /// The server starts, stops or is full.
    #[error("{0}")]
    Unavailable(String),
    /// The caller has no use for this server.
    #[error("{0}")]
    Unfit(String),
    #[error("{0}; check the URL's user and password")]
    Password(String),
    #[error("the server asks for a password; add it to the URL")]
    NoPassword,
    #[error("{0}; check the URL's user, sslmode and sslcert, and the server's pg_hba.conf")]
    NotAdmitted(String),
    #[error("{0}; create the database, or correct its name in the URL")]
    NoDatabase(String),
    #[error("{0}; grant the user CONNECT on the database")]
    NoRight(String),
    #[error("{0}; correct or remove the URL's options")]
    Options(String),
    #[error("{0}; the relay supports passwords and certificates, and channel_binding=require needs SCRAM over TLS")]
    Authentication(String),
    #[error("the server offers no TLS, which the URL demands; turn on the server's setting ssl")]
    NoTls,
    #[error("the server's certificate {0}")]
    Certificate(String),
    #[error("the server refuses the client's certificate ({0}); check sslcert and sslkey")]
    ClientCertificate(String),
    #[error(
        "the TLS handshake failed: {0}; the relay needs TLS 1.2 or 1.3, and a server key of ECDSA, Ed25519 or plain RSA, not RSA-PSS"
    )]
    Handshake(String),
}

impl Cause {
    fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Network(_)
                | Self::Timeout(_)
                | Self::Standby
                | Self::ReadOnly
                | Self::Unavailable(_)
                | Self::Unfit(_)
        )
    }

    fn of_server(error: &DbError) -> Self {
        let printable = |character: char| if character.is_control() { ' ' } else { character };
        let message: String = error.message().chars().take(MAX_MESSAGE_CHARS).map(printable).collect();
        // PgBouncer has one code for all its errors, and the poolers of Supabase and Neon another. None translates.
        let is_pooler = [SqlState::PROTOCOL_VIOLATION, SqlState::INTERNAL_ERROR].contains(error.code());
        let pooler_says = |words: &str| is_pooler && message.contains(words);
        match *error.code() {
            SqlState::INVALID_PASSWORD => Self::Password(message),
            SqlState::INVALID_AUTHORIZATION_SPECIFICATION => Self::NotAdmitted(message),
            SqlState::INVALID_CATALOG_NAME => Self::NoDatabase(message),
            SqlState::INSUFFICIENT_PRIVILEGE if error.routine() == Some("CheckMyDatabase") => Self::NoRight(message),
            SqlState::INSUFFICIENT_PRIVILEGE
            | SqlState::UNDEFINED_OBJECT
            | SqlState::INVALID_PARAMETER_VALUE
            | SqlState::SYNTAX_ERROR => Self::Options(message),
            _ if pooler_says("authentication failed") || pooler_says("no such user") => Self::Password(message),
            _ if pooler_says("SSL required") || pooler_says("login rejected") => Self::NotAdmitted(message),
            _ if ["Wrong password", "user not found", "tenant/user"].into_iter().any(pooler_says) => {
                Self::Password(message)
            }
            _ if pooler_says("SSL connection is required") => Self::NotAdmitted(message),
            _ if pooler_says("no such database") => Self::NoDatabase(message),
            _ if pooler_says("unsupported startup parameter") => Self::Options(message),
            _ => Self::Unavailable(message),
        }
    }

    fn of_tls(error: &rustls::Error) -> Self {
        use AlertDescription::{
            BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked, UnknownCA,
        };
        match error {
            rustls::Error::InvalidCertificate(fault) => Self::Certificate(certificate_fault(fault)),
            rustls::Error::AlertReceived(
                alert @ (BadCertificate | CertificateExpired | CertificateRequired | CertificateRevoked | UnknownCA),
            ) => Self::ClientCertificate(format!("{alert:?}")),
            other => Self::Handshake(other.to_string()),
        }
    }
}

fn certificate_fault(fault: &CertificateError) -> String {
    use CertificateError as Fault;
    match fault {
        // An authority of the same name with another kind of key gives the third.
        Fault::UnknownIssuer | Fault::BadSignature | Fault::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is not from a trusted authority; name the file with its authority as sslrootcert".to_owned()
        }
        Fault::NotValidForName | Fault::NotValidForNameContext { .. } => {
            "is for another host; use a name that it has, or sslmode=verify-ca".to_owned()
        }
        Fault::Expired | Fault::ExpiredContext { .. } | Fault::NotValidYet | Fault::NotValidYetContext { .. } => {
            "has expired or is not valid yet; renew it, or correct this machine's clock".to_owned()
        }
        Fault::Other(reason) => format!("is refused: {reason}"),
        other => format!("is refused: {other}"),
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        Self::Network(error.to_string())
    }
}

impl From<tokio_postgres::Error> for Cause {
    fn from(error: tokio_postgres::Error) -> Self {
        if let Some(error) = error.as_db_error() {
            return Self::of_server(error);
        }
        let io = error.source().and_then(|source| source.downcast_ref::<io::Error>());
        if let Some(tls) = io.and_then(|io| io.get_ref()?.downcast_ref()) {
            return Self::of_tls(tls);
        }
        // The library tells its other errors apart by their text only; a test has each of them.
        match with_causes(&error) {
            text if text.ends_with("server does not support TLS") => Self::NoTls,
            text if text.ends_with("password missing") => Self::NoPassword,
            // Supabase's pooler may refuse within the SCRAM exchange.
            text if text.ends_with("Wrong password") => Self::Password(text),
            text if text.starts_with("authentication error") => Self::Authentication(text),
            text => Self::Network(text),
        }
    }
}
