//! The parameters of a URL that concern TLS, with libpq's meaning (PostgreSQL's manual, "SSL Support").

use std::path::PathBuf;

use super::error::PostgresUrlError;
use super::names::Given;

/// The values of `sslmode`, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS if the server refuses a connection without it.
    Allow,
    /// TLS if the server offers it.
    Prefer,
    /// Always TLS. As in the weaker modes, the certificate is verified only if roots are given.
    Require,
    /// The certificate must come from one of the roots.
    VerifyCa,
    /// It must also name the host.
    VerifyFull,
}

/// The authorities of which one must have issued the server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Roots {
    /// The public ones.
    System,
    /// Those in a file.
    File(PathBuf),
}

/// How connections over TCP are protected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    pub mode: SslMode,
    /// `None`: any certificate is accepted; never so in the modes that verify.
    pub roots: Option<Roots>,
    /// The files with the client's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether the handshake names the host (`sslsni`).
    pub sends_name: bool,
    /// Whether the handshake begins without asking the server first (`sslnegotiation=direct`).
    pub is_direct: bool,
    /// Whether TLS 1.2 is refused, as older versions always are.
    pub needs_tls13: bool,
}

const MODES: [(&str, SslMode); 6] = [
    ("disable", SslMode::Disable),
    ("allow", SslMode::Allow),
    ("prefer", SslMode::Prefer),
    ("require", SslMode::Require),
    ("verify-ca", SslMode::VerifyCa),
    ("verify-full", SslMode::VerifyFull),
];

impl Tls {
    pub(super) fn read(given: &Given) -> Result<Self, PostgresUrlError> {
        let roots = given.text("sslrootcert").map(|text| match text {
            "system" => Roots::System,
            path => Roots::File(path.into()),
        });
        let is_asked = given.word("ssl", &[("true", ()), ("require", ())])?.is_some();
        let mode = given.word("sslmode", &MODES)?.unwrap_or(match roots {
            Some(Roots::System) => SslMode::VerifyFull,
            _ if is_asked => SslMode::Require,
            _ => SslMode::Prefer,
        });
        let is_direct = given.word("sslnegotiation", &[("postgres", false), ("direct", true)])?.unwrap_or(false);
        if (is_asked || is_direct) && mode < SslMode::Require {
            return Err(PostgresUrlError::new("ssl=true and sslnegotiation=direct need sslmode=require or stronger"));
        }
        // Anybody gets a certificate from a public authority, so these prove nothing without the host's name.
        let roots = match (roots, mode) {
            (None | Some(Roots::System), SslMode::VerifyFull) => Some(Roots::System),
            (Some(Roots::System), _) => {
                return Err(PostgresUrlError::new("sslrootcert=system needs sslmode=verify-full"));
            }
            (None, SslMode::VerifyCa) => {
                return Err(PostgresUrlError::new("sslmode=verify-ca needs a file as sslrootcert"));
            }
            (roots, _) => roots,
        };
        let identity = match (given.text("sslcert"), given.text("sslkey")) {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (None, None) => None,
            _ => {
                return Err(PostgresUrlError::new(
                    "sslcert and sslkey need each other; the server's authority is sslrootcert",
                ));
            }
        };
        let versions = [("TLSv1", false), ("TLSv1.1", false), ("TLSv1.2", false), ("TLSv1.3", true)];
        let needs_tls13 = given.word("ssl_min_protocol_version", &versions)?.unwrap_or(false);
        let sends_name = given.word("sslsni", &[("0", false), ("1", true)])?.unwrap_or(true);
        Ok(Self { mode, roots, identity, sends_name, is_direct, needs_tls13 })
    }
}
