//! An open connection, and the task that drives its socket.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::error::Severity;
use tokio_postgres::{AsyncMessage, Client};
use tokio_util::task::AbortOnDropHandle;

use waystation_domain::causes::with_causes;

/// A connection. Dropping it closes the socket at once, also in the middle of a statement.
pub struct Connection {
    client: Client,
    warnings: Arc<AtomicU64>,
    _driver: AbortOnDropHandle<()>,
}

impl Connection {
    pub(super) fn drive<S, T>(client: Client, mut socket: tokio_postgres::Connection<S, T>) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let warnings = Arc::new(AtomicU64::new(0));
        let counted = warnings.clone();
        // `poll_message` returns a notice before it reads on, so the count precedes the end of the statement.
        let driver = tokio::spawn(async move {
            while let Some(message) = poll_fn(|context| socket.poll_message(context)).await {
                match message {
                    Ok(AsyncMessage::Notice(notice)) if notice.parsed_severity() == Some(Severity::Warning) => {
                        counted.fetch_add(1, Ordering::Release);
                        tracing::debug!(warning = notice.message(), "PostgreSQL has sent a warning");
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(cause = with_causes(&error), "a connection to PostgreSQL has ended");
                        break;
                    }
                }
            }
        });
        Self { client, warnings, _driver: AbortOnDropHandle::new(driver) }
    }

    /// The client that sends statements.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The number of notices of severity WARNING so far. A warning is counted before its statement returns.
    #[must_use]
    pub fn warnings(&self) -> u64 {
        self.warnings.load(Ordering::Acquire)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("warnings", &self.warnings()).finish_non_exhaustive()
    }
}
