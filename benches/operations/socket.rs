//! A WebSocket that carries JSON.

use std::time::Duration;

use anyhow::{Context, bail};
use futures::{SinkExt, StreamExt};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async_with_config};

use super::cluster::Node;

pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Socket(WebSocketStream<MaybeTlsStream<TcpStream>>);

impl Socket {
    pub async fn open(node: &Node, path: &str) -> anyhow::Result<Self> {
        let opening = connect_async_with_config(format!("{}{path}", node.server.address), None, true);
        Ok(Self(timeout(ANSWER_TIMEOUT, opening).await.context("the node does not accept a WebSocket")??.0))
    }

    pub async fn send(&mut self, message: impl Into<Message>) -> anyhow::Result<()> {
        Ok(self.0.send(message.into()).await?)
    }

    /// The next message. Binary ones, which are those of mailboxes, begin with their length in four bytes.
    pub async fn receive(&mut self) -> anyhow::Result<Value> {
        loop {
            match timeout(ANSWER_TIMEOUT, self.0.next()).await.context("the node does not answer")? {
                Some(Ok(Message::Text(text))) => return Ok(serde_json::from_str(&text)?),
                Some(Ok(Message::Binary(bytes))) => return Ok(serde_json::from_slice(bytes.get(4..).unwrap_or(&[]))?),
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                other => bail!("the node has ended the connection: {other:?}"),
            }
        }
    }

    /// Closes, and waits for the node's side.
    pub async fn close(mut self) -> anyhow::Result<()> {
        self.0.close(None).await?;
        let ended = async { while let Some(Ok(_)) = self.0.next().await {} };
        timeout(ANSWER_TIMEOUT, ended).await.context("the node does not close the connection")
    }
}
