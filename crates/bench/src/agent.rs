//! One agent of the round-trip benchmark: keeps a fixed number of requests in flight to its vault.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::client::AgentClient;
use super::counters::{Counters, Event};
use super::frames::{Head, error_of};
use super::in_flight::{InFlight, REFILL_INTERVAL};
use super::vault::reconnect_with_backoff;
use waystation_client::error::ClientError;
use waystation_client::socket::ConnectOptions;
use waystation_client::url::RelayUrl;

/// Time-out of a request, as in shipped DCP agents.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// One agent, which sends to one vault only.
#[derive(Debug)]
pub(super) struct Agent {
    pub(super) url: RelayUrl,
    pub(super) vault_id: String,
    pub(super) payload: Arc<str>,
    pub(super) counters: Arc<Counters>,
    pub(super) in_flight: InFlight,
}

impl Agent {
    /// Sends and receives until `stop`; reconnects when the connection is lost.
    pub(super) async fn run(mut self, mut client: AgentClient, stop: CancellationToken) {
        while let Some(Err(error)) = stop.run_until_cancelled(self.exchange(&mut client)).await {
            self.counters.errors(error.code(), self.in_flight.remove_all().max(1));
            let connect = || AgentClient::connect(&self.url, ConnectOptions::BUSY);
            match reconnect_with_backoff(&stop, &self.counters, connect).await {
                Some(fresh) => client = fresh,
                None => return,
            }
        }
        client.close().await;
    }

    async fn exchange(&mut self, client: &mut AgentClient) -> Result<Infallible, ClientError> {
        let mut pace = interval(REFILL_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                frame = client.next() => self.handle_frame(client, &frame?).await?,
                _ = pace.tick() => {
                    let overdue = self.in_flight.remove_before(Instant::now().checked_sub(ANSWER_TIMEOUT));
                    self.counters.errors("TIMED_OUT", overdue);
                    while self.send_one(client).await? {}
                }
            }
        }
    }

    /// Sends the next request; `false` if the limit of requests in flight is reached.
    async fn send_one(&mut self, client: &mut AgentClient) -> Result<bool, ClientError> {
        let Some(id) = self.in_flight.add(Instant::now()) else { return Ok(false) };
        client.request(&self.vault_id, &id, &self.payload).await?;
        Ok(true)
    }

    async fn handle_frame(&mut self, client: &mut AgentClient, text: &str) -> Result<(), ClientError> {
        let Some(head) = Head::read(text) else {
            self.counters.errors("UNREADABLE_FRAME", 1);
            return Ok(());
        };
        match (head.kind, head.payload.request_id) {
            ("response", Some(id)) => match self.in_flight.remove(id) {
                Some(sent) => {
                    self.counters.round_trip(sent.elapsed());
                    self.send_one(client).await?;
                }
                None => self.counters.errors("UNEXPECTED_RESPONSE", 1),
            },
            ("ack", _) => self.counters.count(Event::AgentAck),
            ("error", id) => {
                self.in_flight.pause_if_overloaded(&error_of(text).1, Instant::now());
                // Shipped agents fail all pending requests when an error names no request.
                let ended = match id {
                    Some(id) => self.in_flight.remove(id).is_some().into(),
                    None => self.in_flight.remove_all(),
                };
                self.counters.errors(head.payload.code.unwrap_or("ERROR_WITHOUT_CODE"), ended.max(1));
            }
            _ => {}
        }
        Ok(())
    }
}
