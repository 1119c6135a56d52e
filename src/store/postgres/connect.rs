//! Connections to the server of a URL that accepts writes.
//!
//! `attempt` connects to one address as `sslmode` says, `tls` reads the certificates, `verifier` checks the server's,
//! `encrypted` shakes hands, `connection` drives the socket, and `error` names the cause of a failure.

mod attempt;
mod connection;
mod encrypted;
mod error;
mod host_name;
mod socket;
mod tls;
mod verifier;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

pub use connection::Connection;
pub use error::ConnectError;

use crate::config::postgres_url::Parameters;
use crate::config::{PostgresConfig, PostgresUrl};
use attempt::{Answered, Attempt};
use error::Cause;

/// A connection to one host of the URL.
pub(super) struct Reached {
    /// The host and port, as messages show them.
    pub host: String,
    pub connection: Connection,
}

/// Opens connections. Each uses the URL and the certificate files as they are at that moment.
#[derive(Debug, Clone)]
pub struct Connector {
    url: PostgresUrl,
    /// The index of the host to try first, so that a frozen former primary does not delay every connection.
    first: Arc<AtomicUsize>,
    answered: Arc<Answered>,
}

impl Connector {
    /// Checks the certificate files that the URL names, and does not connect yet.
    ///
    /// # Errors
    /// If one of the files cannot be used.
    pub fn new(config: &PostgresConfig) -> Result<Self, ConnectError> {
        tls::client_config(&config.url.current().tls)?;
        Ok(Self { url: config.url.clone(), first: Arc::default(), answered: Arc::default() })
    }

    /// Tries each host with a deadline of its own, and returns a connection to the first server that accepts writes.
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
        let attempt = self.attempt(&parameters).await?;
        let count = parameters.hosts.len();
        let first = self.first.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for (index, host) in parameters.hosts.iter().enumerate().cycle().skip(first).take(count) {
            let mut turn = Turn { first: &self.first, index, next: (index + 1) % count };
            match async { check(attempt.host(host).await?).await.map_err(Cause::Unfit) }.await {
                Ok(connection) => {
                    turn.next = index;
                    self.first.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(cause) => failures.push((index, host, cause)),
            }
        }
        failures.sort_by_key(|(index, ..)| *index);
        Err(ConnectError::of_hosts(failures.into_iter().map(|(_, host, cause)| (host, cause))))
    }

    /// Tries all hosts at once, apart from `except`. Returns the servers that accept writes, in the order of
    /// the URL. Once it has one, it waits at most `patience` for the others.
    pub(super) async fn connect_all(
        &self,
        patience: Duration,
        except: Option<&str>,
    ) -> Result<Vec<Reached>, ConnectError> {
        let parameters = self.url.current();
        let (attempt, hosts) = (&self.attempt(&parameters).await?, &parameters.hosts);
        let indices = (0..hosts.len()).filter(|index| except != Some(hosts[*index].to_string().as_str()));
        let mut attempts: FuturesUnordered<_> =
            indices.map(|index| async move { (index, attempt.host(&hosts[index]).await) }).collect();
        let (mut reached, mut failures, mut deadline) = (Vec::new(), Vec::new(), None);
        while let Some((index, result)) = match deadline {
            Some(deadline) => timeout_at(deadline, attempts.next()).await.unwrap_or_default(),
            None => attempts.next().await,
        } {
            match result {
                Ok(connection) => {
                    deadline.get_or_insert_with(|| Instant::now() + patience);
                    reached.push((index, Reached { host: hosts[index].to_string(), connection }));
                }
                Err(cause) => failures.push((index, cause)),
            }
        }
        reached.sort_by_key(|(index, _)| *index);
        let reached: Vec<_> = reached.into_iter().map(|(_, server)| server).collect();
        failures.sort_by_key(|(index, _)| *index);
        let failures = failures.into_iter().map(|(index, cause)| (&hosts[index], cause));
        if reached.is_empty() { Err(ConnectError::of_hosts(failures)) } else { Ok(reached) }
    }

    /// Has later connections begin with this host, if the URL still has it.
    pub(super) fn prefer(&self, host: &str) {
        if let Some(index) = self.url.current().hosts.iter().position(|known| known.to_string() == host) {
            self.first.store(index, Ordering::Relaxed);
        }
    }

    async fn attempt<'a>(&'a self, parameters: &'a Parameters) -> Result<Attempt<'a>, ConnectError> {
        let files = parameters.tls.clone();
        let tls = tokio::task::spawn_blocking(move || tls::client_config(&files));
        Ok(Attempt::new(parameters, tls.await.map_err(|error| ConnectError::interrupted(&error))??, &self.answered))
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
