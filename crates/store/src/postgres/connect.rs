//! Connections to the server of a URL that accepts writes.
//!
//! `attempt` connects to one `endpoint` as `sslmode` says, `tls` reads the certificates, `verifier` checks the server's,
//! `encrypted` shakes hands, `connection` drives the socket, and `error` names the cause of a failure.

mod attempt;
mod connection;
mod encrypted;
mod endpoint;
mod error;
mod host_name;
mod socket;
mod tls;
mod verifier;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

pub use connection::Connection;
pub(super) use endpoint::Endpoint;
pub use error::ConnectError;

use attempt::Attempt;
use error::Cause;
use waystation_config::postgres_url::{Host, Parameters};
use waystation_config::{PostgresConfig, PostgresUrl};

/// A connection to one server of the URL.
pub(super) struct Reached {
    host: Host,
    pub endpoint: Endpoint,
    pub connection: Connection,
}

/// Opens connections. Each uses the URL and the certificate files as they are at that moment.
#[derive(Debug, Clone)]
pub struct Connector {
    url: PostgresUrl,
    /// The index of the host to try first, so that a frozen former primary does not delay every connection.
    first: Arc<AtomicUsize>,
    /// The address to try first among those of its host, so that a silent one does not delay every connection either.
    preferred: Arc<Mutex<Option<Endpoint>>>,
}

impl Connector {
    /// Checks the certificate files that the URL names, and does not connect yet.
    ///
    /// # Errors
    /// If one of the files cannot be used.
    pub fn new(config: &PostgresConfig) -> Result<Self, ConnectError> {
        tls::client_config(&config.url.current().tls)?;
        Ok(Self { url: config.url.clone(), first: Arc::default(), preferred: Arc::default() })
    }

    /// Tries each address with a deadline of its own, and returns a connection to the first server that accepts writes.
    /// Nothing is set or prepared in the session, so a pooler may give each transaction another one.
    ///
    /// # Errors
    /// The cause for each host, if none of them gives a connection.
    pub async fn connect(&self) -> Result<Connection, ConnectError> {
        self.connect_if(|connection| std::future::ready(Ok(connection))).await
    }

    /// The same, but passes over the servers for which `check` returns a reason instead of the connection.
    pub(super) async fn connect_if<F>(&self, check: impl Fn(Connection) -> F) -> Result<Connection, ConnectError>
    where
        F: Future<Output = Result<Connection, String>>,
    {
        let parameters = self.url.current();
        let attempt = Self::attempt(&parameters).await?;
        let count = parameters.hosts.len();
        let first = self.first.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for (index, host) in parameters.hosts.iter().enumerate().cycle().skip(first).take(count) {
            let mut turn = Turn { first: &self.first, index, next: (index + 1) % count };
            let mut endpoints = attempt.resolve(host).await.unwrap_or_else(|cause| {
                failures.push((index, cause));
                Vec::new()
            });
            let preferred = self.preferred.lock().clone();
            endpoints.sort_by_key(|endpoint| Some(endpoint) != preferred.as_ref());
            for endpoint in endpoints {
                match async { check(attempt.connect(&endpoint).await?).await.map_err(Cause::Unfit) }.await {
                    Ok(connection) => {
                        let server = Reached { host: host.clone(), endpoint, connection };
                        turn.next = index;
                        self.prefer(&server);
                        return Ok(server.connection);
                    }
                    Err(cause) => failures.push((index, cause)),
                }
            }
        }
        Err(ConnectError::of_hosts(&parameters.hosts, failures))
    }

    /// Tries all addresses of all hosts at once, apart from `except`. Returns the servers that accept writes, in the
    /// order of the URL. Once it has one, it waits at most `grace` for the others.
    pub(super) async fn connect_all(&self, grace: Duration, except: &[Endpoint]) -> Result<Vec<Reached>, ConnectError> {
        let parameters = self.url.current();
        let (attempt, hosts) = (&Self::attempt(&parameters).await?, &parameters.hosts);
        let resolve = |index: usize| async move { (index, attempt.resolve(&hosts[index]).await) };
        let connect = |index, endpoint| async move { (index, attempt.connect(&endpoint).await, endpoint) };
        let mut resolving: FuturesUnordered<_> = (0..hosts.len()).map(resolve).collect();
        let mut connecting = FuturesUnordered::new();
        let (mut reached, mut failures, mut deadline) = (Vec::new(), Vec::new(), None);
        while !(resolving.is_empty() && connecting.is_empty()) {
            tokio::select! {
                Some((index, endpoints)) = resolving.next() => match endpoints {
                    Ok(endpoints) => {
                        let wanted = endpoints.into_iter().filter(|endpoint| !except.contains(endpoint));
                        connecting.extend(wanted.map(|endpoint| connect(index, endpoint)));
                    }
                    Err(cause) => failures.push((index, cause)),
                },
                Some((index, connection, endpoint)) = connecting.next() => match connection {
                    Ok(connection) => {
                        deadline.get_or_insert_with(|| Instant::now() + grace);
                        reached.push(Reached { host: hosts[index].clone(), endpoint, connection });
                    }
                    Err(cause) => failures.push((index, cause)),
                },
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => break,
            }
        }
        reached.sort_by_key(|server| hosts.iter().position(|host| *host == server.host));
        if reached.is_empty() { Err(ConnectError::of_hosts(hosts, failures)) } else { Ok(reached) }
    }

    /// Has later connections begin with this server, if the URL still has it.
    pub(super) fn prefer(&self, server: &Reached) {
        if let Some(index) = self.url.current().hosts.iter().position(|host| *host == server.host) {
            self.first.store(index, Ordering::Relaxed);
            *self.preferred.lock() = Some(server.endpoint.clone());
        }
    }

    async fn attempt(parameters: &Parameters) -> Result<Attempt<'_>, ConnectError> {
        let files = parameters.tls.clone();
        let tls = tokio::task::spawn_blocking(move || tls::client_config(&files));
        Ok(Attempt::new(parameters, tls.await.map_err(|error| ConnectError::interrupted(&error))??))
    }
}

/// The turn of one host. When it ends, the next host becomes the first, also if the caller has given up: one whose own
/// deadline is shorter would otherwise never get past a frozen host.
struct Turn<'a> {
    first: &'a AtomicUsize,
    index: usize,
    next: usize,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        // The exchange fails if another call has found the primary meanwhile.
        self.first.compare_exchange(self.index, self.next, Ordering::Relaxed, Ordering::Relaxed).ok();
    }
}

#[cfg(test)]
mod tests;
