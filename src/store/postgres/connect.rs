//! Connections to the server of a URL that accepts writes.
//!
//! `attempt` connects to one address as `sslmode` says, `tls` reads the certificates, `verifier` checks the server's,
//! `connection` drives the socket, and `error` names the cause of a failure.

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

pub use connection::Connection;
pub use error::ConnectError;

use crate::config::{PostgresConfig, PostgresUrl};
use attempt::Attempt;

/// Opens connections. Each uses the URL and the certificate files as they are at that moment.
#[derive(Debug, Clone)]
pub struct Connector {
    url: PostgresUrl,
    /// The index of the host to try first, so that a frozen former primary does not delay every connection.
    first: Arc<AtomicUsize>,
}

impl Connector {
    /// Checks the certificate files that the URL names, and does not connect yet.
    ///
    /// # Errors
    /// If one of the files cannot be used.
    pub fn new(config: &PostgresConfig) -> Result<Self, ConnectError> {
        tls::client_config(&config.url.current().tls)?;
        Ok(Self { url: config.url.clone(), first: Arc::default() })
    }

    /// Tries each host with a deadline of its own, and returns a connection to the first server that accepts writes.
    /// Nothing is set or prepared in the session, so a pooler may give each transaction another one.
    ///
    /// # Errors
    /// The cause for each host, if none of them gives a connection.
    pub async fn connect(&self) -> Result<Connection, ConnectError> {
        let parameters = self.url.current();
        let files = parameters.tls.clone();
        let tls = tokio::task::spawn_blocking(move || tls::client_config(&files));
        let attempt = Attempt::new(&parameters, tls.await.map_err(|error| ConnectError::interrupted(&error))??);
        let count = parameters.hosts.len();
        let first = self.first.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for (index, host) in parameters.hosts.iter().enumerate().cycle().skip(first).take(count) {
            let mut turn = Turn { first: &self.first, index, next: (index + 1) % count };
            match attempt.host(host).await {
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
