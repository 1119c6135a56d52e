//! Everything that a URL says about connections (PostgreSQL's manual, "Parameter Key Words").

use std::time::Duration;

use super::error::PostgresUrlError;
use super::hosts::Host;
use super::names::Given;
use super::syntax;
use super::tls::{SslMode, Tls};
use crate::secret::Secret;

/// Limit of the size of a URL, in bytes. A token of a cloud that serves as the password has a few thousand.
const MAX_URL_BYTES: usize = 16 * 1024;

/// libpq waits for ever by default, and so would never get past a frozen host.
const CONNECT_TIMEOUT_SECS: u32 = 5;

/// With these, a server that has vanished is noticed within a minute, and gateways keep idle connections.
const KEEPALIVE_IDLE_SECS: u32 = 30;
const KEEPALIVE_INTERVAL_SECS: u32 = 10;
const KEEPALIVE_COUNT: u32 = 3;

/// Linux accepts no more (`MAX_TCP_KEEPIDLE`, `MAX_TCP_KEEPCNT`).
const MAX_SECS: u32 = 32_767;
const MAX_KEEPALIVE_COUNT: u32 = 127;

/// The checked parameters.
#[derive(Debug, Clone)]
pub struct Parameters {
    pub hosts: Vec<Host>,
    /// `None`: the name of the process's user.
    pub user: Option<String>,
    pub password: Option<Secret>,
    /// `None`: the name of the user.
    pub database: Option<String>,
    /// Options for the server's process.
    pub options: Option<String>,
    pub application_name: String,
    pub tls: Tls,
    pub channel_binding: ChannelBinding,
    /// The time for one address of one host, until its first statement has returned.
    pub connect_timeout: Duration,
    pub keepalive: Option<Keepalive>,
    /// The time for which sent data may stay unacknowledged; `None`: the system's.
    pub tcp_user_timeout: Option<Duration>,
    /// The parameters without effect, with the reason.
    pub ignored: Vec<(&'static str, &'static str)>,
}

/// Whether SCRAM proves that both sides see the same certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelBinding {
    Disable,
    Prefer,
    Require,
}

/// TCP keepalives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    pub idle: Duration,
    pub interval: Duration,
    pub count: u32,
}

impl Parameters {
    /// Parses a URL. `defaults` are values of parameters that it may leave out.
    pub fn parse(text: &str, defaults: &[(&'static str, String)]) -> Result<Self, PostgresUrlError> {
        if text.len() > MAX_URL_BYTES {
            return Err(PostgresUrlError::new(format!("it has more than {MAX_URL_BYTES} bytes")));
        }
        let mut given = syntax::split(text)?;
        for (name, value) in defaults {
            given.set_default(name, value)?;
        }
        // The relay needs a server that accepts writes, which is one of "any".
        given.word("target_session_attrs", &[("read-write", ()), ("primary", ()), ("any", ())])?;
        given.word("gssencmode", &[("disable", ()), ("prefer", ())])?;
        given.word("client_encoding", &[("UTF8", ()), ("UTF-8", ()), ("auto", ())])?;
        let bindings = [
            ("disable", ChannelBinding::Disable),
            ("prefer", ChannelBinding::Prefer),
            ("require", ChannelBinding::Require),
        ];
        let channel_binding = given.word("channel_binding", &bindings)?.unwrap_or(ChannelBinding::Prefer);
        let tls = Tls::read(&given)?;
        if channel_binding == ChannelBinding::Require && tls.mode == SslMode::Disable {
            return Err(PostgresUrlError::new("channel_binding=require needs TLS, which sslmode=disable turns off"));
        }
        let text = |name| given.text(name).map(str::to_owned);
        let application_name = text("application_name").or_else(|| text("fallback_application_name"));
        let user_timeout = given.number("tcp_user_timeout", MAX_SECS * 1000)?;
        Ok(Self {
            hosts: Host::all(&given)?,
            user: text("user"),
            password: given.text("password").map(|password| Secret::new(password.as_bytes())),
            database: text("dbname"),
            options: text("options"),
            application_name: application_name.unwrap_or_else(|| "waystation".to_owned()),
            tls,
            channel_binding,
            connect_timeout: seconds(&given, "connect_timeout", CONNECT_TIMEOUT_SECS)?,
            keepalive: keepalive(&given)?,
            tcp_user_timeout: user_timeout.map(|millis| Duration::from_millis(millis.into())),
            ignored: given.ignored,
        })
    }
}

fn keepalive(given: &Given) -> Result<Option<Keepalive>, PostgresUrlError> {
    let keepalive = Keepalive {
        idle: seconds(given, "keepalives_idle", KEEPALIVE_IDLE_SECS)?,
        interval: seconds(given, "keepalives_interval", KEEPALIVE_INTERVAL_SECS)?,
        count: given.number("keepalives_count", MAX_KEEPALIVE_COUNT)?.unwrap_or(KEEPALIVE_COUNT),
    };
    Ok(given.word("keepalives", &[("0", false), ("1", true)])?.unwrap_or(true).then_some(keepalive))
}

fn seconds(given: &Given, name: &str, default: u32) -> Result<Duration, PostgresUrlError> {
    Ok(Duration::from_secs(given.number(name, MAX_SECS)?.unwrap_or(default).into()))
}
