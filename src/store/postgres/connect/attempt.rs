//! Connects to one host: to each of its addresses in turn, with or without TLS as `sslmode` says.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixStream, lookup_host};
use tokio_postgres::config::{self, SslMode as Encryption, SslNegotiation};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::connection::Connection;
use super::encrypted::Handshake;
use super::error::Cause;
use super::socket;
use crate::config::postgres_url::{ChannelBinding, Host, Parameters, SslMode};

/// The most addresses of one name that are tried.
const MAX_ADDRESSES: usize = 8;

/// A pooler answers the start of a connection by itself, so only a statement shows which server is behind it.
const ROLE: &str = "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only')";

/// The address at which each name has last given a connection. It is tried first, so that a silent address does not
/// delay every connection. The names are those of the URL.
pub(super) type Answered = Mutex<HashMap<String, SocketAddr>>;

/// What all hosts of one call share.
pub(super) struct Attempt<'a> {
    parameters: &'a Parameters,
    startup: tokio_postgres::Config,
    /// `None` with `sslmode=disable`.
    tls: Option<Arc<ClientConfig>>,
    answered: &'a Answered,
}

impl<'a> Attempt<'a> {
    pub fn new(parameters: &'a Parameters, tls: Option<ClientConfig>, answered: &'a Answered) -> Self {
        let mut startup = tokio_postgres::Config::new();
        startup.application_name(&parameters.application_name).channel_binding(match parameters.channel_binding {
            ChannelBinding::Disable => config::ChannelBinding::Disable,
            ChannelBinding::Prefer => config::ChannelBinding::Prefer,
            ChannelBinding::Require => config::ChannelBinding::Require,
        });
        if let Some(user) = &parameters.user {
            startup.user(user);
        }
        if let Some(password) = &parameters.password {
            startup.password(password.expose());
        }
        if let Some(database) = &parameters.database {
            startup.dbname(database);
        }
        if let Some(options) = &parameters.options {
            startup.options(options);
        }
        if parameters.tls.is_direct {
            startup.ssl_negotiation(SslNegotiation::Direct);
        }
        Self { parameters, startup, tls: tls.map(Arc::new), answered }
    }

    /// Connects to the host. Its name is looked up each time, since a failover may change the address.
    pub async fn host(&self, host: &Host) -> Result<Connection, Cause> {
        let (name, addresses): (_, Vec<_>) = match host {
            // libpq uses no TLS on a Unix socket either, whatever the mode.
            Host::Unix(path) => {
                let open = async { self.start(UnixStream::connect(path).await?, "", Encryption::Disable).await };
                return self.in_time(open).await;
            }
            Host::Tcp { name, address: Some(address), port } => (name, vec![(*address, *port).into()]),
            Host::Tcp { name, address: None, port } => {
                let found = async { Ok(lookup_host((name.as_str(), *port)).await?.take(MAX_ADDRESSES).collect()) };
                (name, self.in_time(found).await?)
            }
        };
        self.any_address(name, addresses).await
    }

    /// Connects to the first of the addresses of a name that gives a connection.
    pub async fn any_address(&self, name: &str, mut addresses: Vec<SocketAddr>) -> Result<Connection, Cause> {
        let last = self.answered.lock().get(name).copied();
        addresses.sort_by_key(|address| Some(*address) != last);
        let mut failure = Cause::Network("the name has no address".to_owned());
        for address in addresses {
            match self.in_time(self.address(name, address)).await {
                Ok(connection) => {
                    self.answered.lock().insert(name.to_owned(), address);
                    return Ok(connection);
                }
                // The answer of a server says more than an address at which none listens.
                Err(cause) if matches!(failure, Cause::Network(_) | Cause::Timeout(_)) => failure = cause,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn in_time<T>(&self, work: impl Future<Output = Result<T, Cause>>) -> Result<T, Cause> {
        let limit = self.parameters.connect_timeout;
        tokio::time::timeout(limit, work).await.unwrap_or(Err(Cause::Timeout(limit)))
    }

    /// Connects to one address. `allow` and `prefer` try the other way if the server refuses the first. A certificate
    /// that is not trusted is no such refusal, although libpq would go on without TLS.
    async fn address(&self, name: &str, address: SocketAddr) -> Result<Connection, Cause> {
        let open =
            async |encryption| self.start(socket::connect(address, self.parameters).await?, name, encryption).await;
        let (first, second) = match self.parameters.tls.mode {
            SslMode::Disable => (Encryption::Disable, None),
            SslMode::Allow | SslMode::Prefer if self.parameters.channel_binding == ChannelBinding::Require => {
                (Encryption::Require, None)
            }
            SslMode::Allow => (Encryption::Disable, Some(Encryption::Require)),
            SslMode::Prefer => (Encryption::Prefer, Some(Encryption::Disable)),
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => (Encryption::Require, None),
        };
        match (open(first).await, second) {
            (Err(refusal @ (Cause::NotAdmitted(_) | Cause::Handshake(_))), Some(second)) => match open(second).await {
                Err(Cause::NotAdmitted(_) | Cause::NoTls) => Err(refusal),
                other => other,
            },
            (result, _) => result,
        }
    }

    /// Authenticates on `stream`, and checks that the server accepts writes.
    async fn start<S>(&self, stream: S, name: &str, encryption: Encryption) -> Result<Connection, Cause>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut startup = self.startup.clone();
        startup.ssl_mode(encryption);
        let connection = if let Some(config) = self.tls.clone() {
            let handshake = Handshake { config, name: name.to_owned() };
            let (client, socket) = startup.connect_raw(stream, handshake).await?;
            Connection::drive(client, socket)
        } else {
            let (client, socket) = startup.connect_raw(stream, NoTls).await?;
            Connection::drive(client, socket)
        };
        let answer = connection.client().simple_query(ROLE).await?;
        let role = answer.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?.zip(row.try_get(1).ok()?),
            _ => None,
        });
        match role {
            Some(("f", "off")) => Ok(connection),
            Some(("t", _)) => Err(Cause::Standby),
            _ => Err(Cause::ReadOnly),
        }
    }
}
