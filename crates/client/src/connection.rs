//! One connection of a mailbox client, with Noise if the URL has the relay's key.
//!
//! Outgoing messages wait in a queue, which is written while the caller waits for the next incoming one. A client can
//! therefore upload and download at once in a single task, and neither direction blocks the other.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::{FutureExt, SinkExt, StreamExt};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;

use super::error::ClientError;
use super::mailbox_url::MailboxUrl;
use super::socket::{self, Access, ConnectOptions, OPEN_TIMEOUT, WebSocket, in_time};
use waystation_crypto::noise::{Initiator, KEY_BYTES, NoiseError, Transport};
use waystation_domain::text::excerpt;
use waystation_platform::time;
use waystation_wire::vauchi::frame::NOISE_MAGIC;
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::incoming::Incoming;
use waystation_wire::vauchi::payload::ClientPayload;

/// A WebSocket that carries frames of the mailbox protocol.
#[derive(Debug)]
pub struct MailboxClient {
    socket: WebSocket,
    noise: Option<Transport>,
    queue: VecDeque<Message>,
    needs_flush: bool,
}

/// A WebSocket message that shows that the relay is working.
#[derive(Debug)]
pub(super) enum Received {
    /// A frame of the mailbox protocol, already decrypted if the connection uses Noise.
    Frame(Bytes),
    /// The answer to a WebSocket ping.
    Pong,
}

impl MailboxClient {
    /// Connects as Vauchi's clients do, without extensions or a proof, and waits for the relay's `HandshakeAck`.
    pub async fn connect(url: &MailboxUrl, client_id: &str, options: ConnectOptions) -> Result<Self, ClientError> {
        let mut client = Self::open(url, options, &Access::default()).await?;
        client.send(&uuid(), ClientPayload::Handshake(Handshake::plain(client_id, None))).await?;
        in_time(OPEN_TIMEOUT, client.next()).await?;
        Ok(client)
    }

    /// Opens the WebSocket and starts Noise. The caller sends the `Handshake`.
    pub(super) async fn open(url: &MailboxUrl, options: ConnectOptions, access: &Access) -> Result<Self, ClientError> {
        let socket = socket::open(&url.relay, &url.relay.mailbox(), options, access).await?;
        let mut client = Self { socket, noise: None, queue: VecDeque::new(), needs_flush: false };
        if let Some(key) = &url.key {
            client.noise = Some(in_time(OPEN_TIMEOUT, client.start_noise(key)).await?);
        }
        Ok(client)
    }

    /// Receives the next frame from the relay. Cancel-safe: dropping the future loses no frame.
    pub async fn next(&mut self) -> Result<Bytes, ClientError> {
        loop {
            if let Received::Frame(frame) = poll_fn(|context| self.poll_receive(context)).await? {
                return Ok(frame);
            }
        }
    }

    /// Sends one message with its contents as an array, and waits until it is written.
    pub async fn send(&mut self, message_id: &str, payload: ClientPayload<'_>) -> Result<(), ClientError> {
        let frame = self.encrypt(envelope(message_id, payload).encode())?;
        self.enqueue(Message::Binary(frame));
        poll_fn(|context| self.poll_write(context)).await
    }

    /// Closes the connection and waits for the relay to close its side, for one second at most.
    pub async fn close(self) {
        socket::close(self.socket).await;
    }

    /// Returns the time of the last sign of life, which need not be a whole frame.
    pub(super) fn alive_at(&self) -> Instant {
        self.socket.get_ref().alive_at()
    }

    /// Encrypts a frame if the connection uses Noise. Frames must be enqueued in the order of these calls.
    pub(super) fn encrypt(&mut self, frame: Bytes) -> Result<Bytes, ClientError> {
        match &mut self.noise {
            Some(noise) => Ok(noise.seal(&frame)?.into()),
            None => Ok(frame),
        }
    }

    /// Adds a message to the queue. The queue has no limit of its own, so callers limit their unanswered requests.
    pub(super) fn enqueue(&mut self, message: Message) {
        self.queue.push_back(message);
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Writes as much of the queue as the socket takes without a wait.
    pub(super) fn write_now(&mut self) -> Result<(), ClientError> {
        poll_fn(|context| self.poll_write(context)).now_or_never().unwrap_or(Ok(()))
    }

    /// Writes the queue while it waits for a frame or a pong.
    pub(super) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Received, ClientError>> {
        match (self.poll_write(context), self.poll_read(context)) {
            // A message that has already arrived goes before an error of the write, because it may give the cause.
            (Poll::Ready(Err(error)), Poll::Pending) => Poll::Ready(Err(error)),
            (_, read) => read,
        }
    }

    async fn start_noise(&mut self, key: &[u8; KEY_BYTES]) -> Result<Transport, ClientError> {
        let (initiator, message) = Initiator::start(key)?;
        self.enqueue(Message::Binary([&NOISE_MAGIC[..], &message].concat().into()));
        let answer = self.next().await?;
        Ok(initiator.finish(answer.strip_prefix(&NOISE_MAGIC).ok_or(NoiseError::Handshake)?)?)
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        while !self.queue.is_empty() {
            ready!(self.socket.poll_ready_unpin(context))?;
            self.needs_flush = true;
            self.queue.pop_front().map(|message| self.socket.start_send_unpin(message)).transpose()?;
        }
        if self.needs_flush {
            ready!(self.socket.poll_flush_unpin(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<Received, ClientError>> {
        loop {
            let received = match ready!(self.socket.poll_next_unpin(context)).ok_or(ClientError::Closed)?? {
                Message::Binary(message) => match &mut self.noise {
                    Some(noise) => Received::Frame(noise.open(&message)?.into()),
                    None => Received::Frame(message),
                },
                Message::Pong(_) => Received::Pong,
                Message::Close(Some(close)) => {
                    let (code, reason) = (close.code.into(), excerpt(&close.reason));
                    return Poll::Ready(Err(ClientError::ClosedWith { code, reason }));
                }
                // The library answers pings at the next poll.
                _ => continue,
            };
            return Poll::Ready(Ok(received));
        }
    }
}

/// Wraps a payload in the envelope that every frame has.
pub(super) fn envelope<'a>(message_id: &'a str, payload: ClientPayload<'a>) -> Incoming<'a> {
    Incoming { version: 1, message_id: message_id.into(), timestamp: time::now().0 / 1000, payload }
}

/// Returns a random id for a message whose answer, if any, is not matched by id.
pub fn uuid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}
