//! A client of the DCP relay protocol: a vault that registers with a proof and sends heartbeats, and an agent that
//! sends requests.

use futures::{SinkExt, StreamExt};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::frames::{self, Head};
use super::identity::VaultIdentity;
use waystation_client::error::ClientError;
use waystation_client::socket::{Access, ConnectOptions, OPEN_TIMEOUT, WebSocket, close, in_time, open};
use waystation_client::url::RelayUrl;
use waystation_domain::limits::HEARTBEAT_INTERVAL;

/// The connection of a vault that is registered with a relay.
#[derive(Debug)]
pub struct VaultClient {
    socket: WebSocket,
    vault_id: Box<str>,
    heartbeats: Interval,
}

impl VaultClient {
    /// Connects to `/ws`, registers `identity` and waits for the relay's `ack`.
    ///
    /// # Errors
    /// Any error while the connection opens; [`ClientError::Refused`] if the relay rejects the registration;
    /// [`ClientError::TimedOut`] if it does not answer within [`OPEN_TIMEOUT`].
    pub async fn connect(
        url: &RelayUrl,
        identity: &VaultIdentity,
        options: ConnectOptions,
    ) -> Result<Self, ClientError> {
        let mut socket = open(url, &url.vault(), options, &Access::default()).await?;
        send(&mut socket, identity.register_frame(&frames::now_text(), &rand::random())).await?;
        in_time(OPEN_TIMEOUT, registered(&mut socket)).await?;
        let mut heartbeats = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self { socket, vault_id: identity.vault_id().into(), heartbeats })
    }

    /// Receives the next frame from the relay, and sends heartbeats while it waits. Cancel-safe: dropping the future
    /// loses no frame.
    ///
    /// # Errors
    /// If the connection is lost or closed.
    pub async fn next(&mut self) -> Result<Utf8Bytes, ClientError> {
        loop {
            tokio::select! {
                frame = next_text(&mut self.socket) => return frame,
                _ = self.heartbeats.tick() => send(&mut self.socket, frames::heartbeat(&self.vault_id)).await?,
            }
        }
    }

    /// Answers a request.
    ///
    /// # Errors
    /// If the connection is lost or closed.
    pub async fn respond(&mut self, request_id: &str, payload: &str) -> Result<(), ClientError> {
        send(&mut self.socket, frames::response(request_id, payload)).await
    }

    /// Closes the connection and waits for the relay to close its side, for one second at most.
    pub async fn close(self) {
        close(self.socket).await;
    }
}

/// An agent's connection.
#[derive(Debug)]
pub struct AgentClient {
    socket: WebSocket,
}

impl AgentClient {
    /// Connects to `/ws-client`. Agents need no registration.
    ///
    /// # Errors
    /// Any error while the connection opens.
    pub async fn connect(url: &RelayUrl, options: ConnectOptions) -> Result<Self, ClientError> {
        Ok(Self { socket: open(url, &url.agent(), options, &Access::default()).await? })
    }

    /// Receives the next frame from the relay. Cancel-safe: dropping the future loses no frame.
    ///
    /// # Errors
    /// If the connection is lost or closed.
    pub async fn next(&mut self) -> Result<Utf8Bytes, ClientError> {
        next_text(&mut self.socket).await
    }

    /// Sends a request to `vault_id` with the longest lifetime allowed.
    ///
    /// # Errors
    /// If the connection is lost or closed.
    pub async fn request(&mut self, vault_id: &str, request_id: &str, payload: &str) -> Result<(), ClientError> {
        send(&mut self.socket, frames::request(vault_id, request_id, payload)).await
    }

    /// Closes the connection and waits for the relay to close its side, for one second at most.
    pub async fn close(self) {
        close(self.socket).await;
    }
}

/// Waits for the `ack` of a registration, and skips frames of other kinds that may precede it.
async fn registered(socket: &mut WebSocket) -> Result<(), ClientError> {
    loop {
        let text = next_text(socket).await?;
        match Head::read(&text) {
            Some(head) if head.kind == "ack" && head.payload.registered == Some(true) => return Ok(()),
            Some(head) if head.kind == "error" => {
                let (code, message) = frames::error_of(&text);
                return Err(ClientError::Refused { code, message });
            }
            _ => {}
        }
    }
}

async fn next_text(socket: &mut WebSocket) -> Result<Utf8Bytes, ClientError> {
    loop {
        match socket.next().await {
            Some(Ok(Message::Text(text))) => return Ok(text),
            // The relay only sends text. The library answers pings at the next poll.
            Some(Ok(_)) => {}
            Some(Err(error)) => return Err(error.into()),
            None => return Err(ClientError::Closed),
        }
    }
}

async fn send(socket: &mut WebSocket, text: String) -> Result<(), ClientError> {
    Ok(socket.send(Message::Text(text.into())).await?)
}
