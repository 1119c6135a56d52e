//! Looks up the addresses of a host, and connects to one of them, with or without TLS as `sslmode` says.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_postgres::config::{self, SslMode as Encryption, SslNegotiation};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::connection::Connection;
use super::encrypted::Handshake;
use super::endpoint::Endpoint;
use super::error::Cause;
use super::socket;
use waystation_config::postgres_url::{ChannelBinding, Host, Parameters, SslMode};
use waystation_outbound::look_up;

/// The most addresses of one name that are tried.
const MAX_ADDRESSES: usize = 8;

/// A pooler answers the start of a connection by itself, so only a statement shows which server is behind it.
const ROLE: &str = "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only')";

/// The parameters that the attempts at all hosts share.
pub(super) struct Attempt<'a> {
    parameters: &'a Parameters,
    startup: tokio_postgres::Config,
    /// `None` with `sslmode=disable`.
    tls: Option<Arc<ClientConfig>>,
}

impl<'a> Attempt<'a> {
    pub fn new(parameters: &'a Parameters, tls: Option<ClientConfig>) -> Self {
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
        Self { parameters, startup, tls: tls.map(Arc::new) }
    }

    /// Returns the addresses of the host: at least one. Its name is looked up each time, since a failover may change them.
    pub async fn resolve(&self, host: &Host) -> Result<Vec<Endpoint>, Cause> {
        let (name, addresses): (_, Vec<_>) = match host {
            Host::Unix(path) => return Ok(vec![Endpoint::Unix(path.clone())]),
            Host::Tcp { name, address: Some(address), port } => (name, vec![(*address, *port).into()]),
            Host::Tcp { name, address: None, port } => {
                let authority = format!("{name}:{port}");
                let found = async { Ok(look_up(&authority).await?.into_iter().take(MAX_ADDRESSES).collect()) };
                (name, self.in_time(found).await?)
            }
        };
        if addresses.is_empty() {
            return Err(Cause::Network("the name has no address".to_owned()));
        }
        Ok(addresses.into_iter().map(|address| Endpoint::Tcp { name: name.clone(), address }).collect())
    }

    /// Connects within `connect_timeout`.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Cause> {
        match endpoint {
            Endpoint::Tcp { name, address } => self.in_time(self.address(name, *address)).await,
            // libpq uses no TLS on a Unix socket either, whatever the mode.
            Endpoint::Unix(path) => {
                self.in_time(async { self.start(UnixStream::connect(path).await?, "", Encryption::Disable).await })
                    .await
            }
        }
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
