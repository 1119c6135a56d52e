//! One vault of the round-trip benchmark: answers every request at once.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::VaultClient;
use super::counters::{Counters, Event};
use super::frames::Head;
use super::identity::VaultIdentity;
use waystation_client::error::ClientError;
use waystation_client::socket::ConnectOptions;
use waystation_client::url::RelayUrl;

/// First delay before a reconnection; it doubles with every failure.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);

/// Longest delay between two attempts.
const LAST_BACKOFF: Duration = Duration::from_secs(5);

/// Retries `connect` with exponential backoff until it succeeds; `None` once `stop` is set.
pub(super) async fn reconnect_with_backoff<T, F>(
    stop: &CancellationToken,
    counters: &Counters,
    mut connect: impl FnMut() -> F,
) -> Option<T>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut pause = FIRST_BACKOFF;
    loop {
        // Jitter of up to a quarter keeps connections that were lost together from reconnecting together.
        stop.run_until_cancelled(sleep(pause.mul_f64(1.0 + rand::random::<f64>() / 4.0))).await?;
        match stop.run_until_cancelled(connect()).await? {
            Ok(fresh) => {
                counters.count(Event::Reconnect);
                return Some(fresh);
            }
            Err(error) => {
                counters.errors(error.code(), 1);
                pause = LAST_BACKOFF.min(pause * 2);
                if let ClientError::Busy { retry_after, .. } = error {
                    pause = pause.max(retry_after);
                }
            }
        }
    }
}

/// One vault with its own key.
#[derive(Debug)]
pub(super) struct Vault {
    pub(super) url: RelayUrl,
    pub(super) identity: VaultIdentity,
    pub(super) payload: Arc<str>,
    pub(super) counters: Arc<Counters>,
}

impl Vault {
    /// Opens the vault's connection and registers it.
    pub(super) async fn connect(&self) -> Result<VaultClient, ClientError> {
        VaultClient::connect(&self.url, &self.identity, ConnectOptions::BUSY).await
    }

    /// Answers requests until `stop`; reconnects when the connection is lost.
    pub(super) async fn run(self, mut client: VaultClient, stop: CancellationToken) {
        while let Some(Err(error)) = stop.run_until_cancelled(self.exchange(&mut client)).await {
            self.counters.errors(error.code(), 1);
            match reconnect_with_backoff(&stop, &self.counters, || self.connect()).await {
                Some(fresh) => client = fresh,
                None => return,
            }
        }
        client.close().await;
    }

    async fn exchange(&self, client: &mut VaultClient) -> Result<Infallible, ClientError> {
        loop {
            let text = client.next().await?;
            let Some(head) = Head::read(&text) else {
                self.counters.errors("UNREADABLE_FRAME", 1);
                continue;
            };
            match (head.kind, head.payload.request_id) {
                ("request", Some(id)) => client.respond(id, &self.payload).await?,
                ("ack", _) => self.counters.count(Event::VaultAck),
                ("error", _) => self.counters.errors(head.payload.code.unwrap_or("ERROR_WITHOUT_CODE"), 1),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reconnection_waits_for_as_long_as_the_relay_asks() {
        let (retry_after, begun) = (2 * LAST_BACKOFF, tokio::time::Instant::now());
        let mut refusal = Some(ClientError::Busy { status: 503.try_into().unwrap(), retry_after });
        let connect = || std::future::ready(refusal.take().map_or(Ok(()), Err));
        reconnect_with_backoff(&CancellationToken::new(), &Counters::default(), connect).await.unwrap();
        assert!(begun.elapsed() >= retry_after);
    }
}
