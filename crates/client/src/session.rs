//! A mailbox connection that has proven its key and uses the extensions `answers` and `raw`.
//!
//! The session also tells a frozen node from a slow line. It pings as its [`Heartbeat`] says, and fails if not a single
//! byte arrives while that ping is unanswered. An upload goes in fragments with a WebSocket ping after each, so the
//! bytes that have left produce signs of life too.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_util::task::AbortOnDropHandle;

use super::connection::{MailboxClient, Received, envelope};
use super::error::ClientError;
use super::heartbeat::{self, Heartbeat, SILENCE_TIMEOUT};
use super::mailbox_url::MailboxUrl;
use super::reasons::Reason;
use super::socket::{Access, ConnectOptions, OPEN_TIMEOUT, in_time};
use super::tokens::{Token, Tokens};
use waystation_crypto::identity::Identity;
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_wire::vauchi::extensions::Extensions;
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::payload::{ClientPayload, Ping};
use waystation_wire::vauchi::proof::Proof;
use waystation_wire::vauchi::reply::{Reply, Terms};

/// The newest feature that the client relies on. Every node has it since 0.6.0, whatever its settings, and
/// then also has all the others.
const REQUIRED_FEATURE: &str = "to_keys";

/// The size of an upload's fragments. With [`SILENCE_TIMEOUT`], this allows for lines down to 18 kbit/s.
const FRAGMENT_BYTES: usize = 32 * 1024;

/// How long the node's half of the closing handshake is awaited.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(20);

/// The message id of every heartbeat.
const HEARTBEAT_ID: &str = "heartbeat";

/// The close codes that carry a reason of admission or of the handshake.
const CODES_WITH_REASON: [u16; 5] = [1013, 4400, 4401, 4403, 4429];

/// A connection whose handshake is complete.
pub(super) struct Session {
    client: MailboxClient,
    /// The limits of the node.
    pub(super) terms: Terms,
    /// The time that a request and its answer took during the handshake, which has two of each.
    pub(super) round_trip: Duration,
    heartbeat: Heartbeat,
    timer: Pin<Box<Sleep>>,
    /// The sessions of a client tell each other when a node is silent, so that the idle ones ask their node too.
    doubts: Option<(Arc<Notify>, Pin<Box<OwnedNotified>>)>,
    /// Waits for the token that follows the one in use, if the connection needs one.
    renewal: Option<(Arc<Tokens>, AbortOnDropHandle<Token>)>,
}

impl Session {
    /// Connects and proves the key. `wishes` has the members of the handshake that differ between sender and recipient.
    pub(super) async fn open(
        url: &MailboxUrl,
        socket: ConnectOptions,
        access: &Access,
        identity: &Identity,
        wishes: Handshake<'_>,
    ) -> Result<Self, ClientError> {
        let client = MailboxClient::open(url, socket, access).await.map_err(with_reason)?;
        let began = Instant::now();
        let mut session = Self::new(client);
        session.terms = session.shake_hands(identity, wishes).await?;
        session.round_trip = began.elapsed() / 2;
        session.heartbeat = Heartbeat::new(session.terms.idle_timeout_ms, Instant::now());
        Ok(session)
    }

    fn new(client: MailboxClient) -> Self {
        let now = Instant::now();
        Self {
            client,
            terms: Terms::default(),
            round_trip: Duration::ZERO,
            heartbeat: Heartbeat::new(None, now),
            timer: Box::pin(sleep_until(now)),
            doubts: None,
            renewal: None,
        }
    }

    pub(super) fn share_doubts(&mut self, doubts: Arc<Notify>) {
        self.doubts = Some((doubts.clone(), Box::pin(doubts.notified_owned())));
    }

    /// Gives the node another token before the one with this expiry has run out.
    pub(super) fn renew_before(&mut self, expires_at: Option<Millis>, tokens: Arc<Tokens>) {
        let successor = |expires_at| AbortOnDropHandle::new(tokio::spawn(tokens.clone().successor(expires_at)));
        self.renewal = expires_at.map(successor).map(|task| (tokens, task));
    }

    /// Queues a request, which is written during the following calls of [`Session::next`].
    pub(super) fn send(&mut self, message_id: &str, payload: ClientPayload<'_>) -> Result<(), ClientError> {
        self.send_as(message_id, payload, false)
    }

    /// Like [`Session::send`]. A line that is known to be fast needs no fragments, which cost both sides CPU time.
    pub(super) fn send_as(&mut self, id: &str, payload: ClientPayload<'_>, is_whole: bool) -> Result<(), ClientError> {
        let mut rest = self.client.encrypt(envelope(id, payload).encode_raw())?;
        let mut opcode = OpCode::Data(Data::Binary);
        while !is_whole && rest.len() > FRAGMENT_BYTES {
            self.client.enqueue(Message::Frame(Frame::message(rest.split_to(FRAGMENT_BYTES), opcode, false)));
            self.client.enqueue(Message::Ping(Bytes::new()));
            opcode = OpCode::Data(Data::Continue);
        }
        self.client.enqueue(Message::Frame(Frame::message(rest, opcode, true)));
        self.heartbeat.sent(Instant::now());
        Ok(())
    }

    /// Returns the number of WebSocket frames that wait to be written.
    pub(super) fn queued(&self) -> usize {
        self.client.queued()
    }

    /// Says whether the caller waits for an answer, as it does at first. Only then does the session ping quickly.
    pub(super) fn expect_answer(&mut self, is_expected: bool) {
        self.heartbeat.expect_answer(is_expected, Instant::now());
    }

    /// Writes as much of the queue as the socket takes without a wait.
    pub(super) fn write_now(&mut self) -> Result<(), ClientError> {
        self.client.write_now()
    }

    /// Waits for the next message, and sends heartbeats meanwhile. Cancel-safe: dropping the future loses no message.
    pub(super) async fn next(&mut self) -> Result<Reply, ClientError> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, ClientError>> {
        loop {
            self.renew_token(context);
            self.ping_if_due(context)?;
            // Reading goes before the timer, because the answer may have arrived while the caller was busy.
            if let Poll::Ready(received) = self.client.poll_receive(context) {
                let is_pong = matches!(received, Ok(Received::Pong));
                let reply = decode(received)?;
                let answers = match &reply {
                    Reply::Pong(id) if id == HEARTBEAT_ID => Some(heartbeat::Ping::Frame),
                    _ => is_pong.then_some(heartbeat::Ping::WebSocket),
                };
                self.heartbeat.received(answers, Instant::now());
                return Poll::Ready(Ok(reply));
            }
            if self.timer.deadline() != self.heartbeat.wake_at() {
                self.timer.as_mut().reset(self.heartbeat.wake_at());
            }
            ready!(self.timer.poll_unpin(context));
            if self.heartbeat.is_overdue(Instant::now()) {
                if !self.heartbeat.extend(self.client.alive_at()) {
                    return Poll::Ready(Err(ClientError::TimedOut { seconds: SILENCE_TIMEOUT.as_secs() }));
                }
                // The node needs signs of life as well, and its own pings are queued behind the transfer.
                self.client.enqueue(Message::Ping(Bytes::new()));
            }
        }
    }

    /// Closes the connection. The node has answered all that matters, so a distant one is not awaited.
    pub(super) async fn close(self) {
        drop(timeout(CLOSE_TIMEOUT, self.client.close()).await);
    }

    /// Asks for a challenge and responds to it. Each answer has its own timeout, since overload delays each.
    async fn shake_hands(&mut self, identity: &Identity, wishes: Handshake<'_>) -> Result<Terms, ClientError> {
        let key = identity.signing_key();
        let client_id = identity.id().to_string().into();
        // The relay's receipts would tell any sender when this client is online. Every blob is encrypted for a key, so
        // nobody else may fetch it, even before that key has connected.
        let handshake =
            Handshake { client_id, features: Extensions::ALL, suppress_presence: true, to_keys: true, ..wishes };
        let proof = Proof::ask_for_challenge(key, rand::random(), time::now().0 / 1000);
        self.send("handshake", ClientPayload::Handshake(handshake.clone().with_proof(&proof)))?;
        let mut reply = in_time(OPEN_TIMEOUT, read(&mut self.client)).await?;
        if let Reply::Challenge(challenge) = reply {
            let signature = Some(hex::encode(Proof::sign_response(key, &challenge)).into());
            self.send("response", ClientPayload::Handshake(Handshake { signature, ..handshake }))?;
            reply = in_time(OPEN_TIMEOUT, read(&mut self.client)).await?;
        }
        match reply {
            Reply::Welcome(terms) if terms.offers(REQUIRED_FEATURE) => Ok(terms),
            Reply::Welcome(_) => Err(ClientError::Denied(Reason::OutdatedNode.name().to_owned())),
            Reply::Answer { refusal: Some(refusal), .. } => Err(ClientError::Denied(refusal.reason)),
            _ => Err(ClientError::Protocol),
        }
    }

    fn ping_if_due(&mut self, context: &mut Context<'_>) -> Result<(), ClientError> {
        let now = Instant::now();
        while let Some((doubts, notified)) = &mut self.doubts
            && notified.poll_unpin(context).is_ready()
        {
            notified.set(doubts.clone().notified_owned());
            self.heartbeat.hurry(now);
        }
        let alive_at = self.client.alive_at();
        match self.heartbeat.take_ping(alive_at, now) {
            None => return Ok(()),
            Some(heartbeat::Ping::Frame) => self.send(HEARTBEAT_ID, ClientPayload::Ping(Ping {}))?,
            Some(heartbeat::Ping::WebSocket) => self.client.enqueue(Message::Ping(Bytes::new())),
        }
        if let Some((doubts, _)) = self.doubts.as_ref().filter(|_| self.heartbeat.is_doubtful(alive_at, now)) {
            doubts.notify_waiters();
        }
        Ok(())
    }

    /// Queues the new token once there is one. The node does not answer, and closes the connection if it refuses it.
    fn renew_token(&mut self, context: &mut Context<'_>) {
        while let Some((_, task)) = &mut self.renewal
            && let Poll::Ready(token) = task.poll_unpin(context)
        {
            let Some(((tokens, _), token)) = self.renewal.take().zip(token.ok()) else { return };
            tracing::debug!("renewing the token of a connection");
            self.client.enqueue(Message::text(String::from_utf8_lossy(token.header.as_bytes()).into_owned()));
            self.renew_before(token.expires_at, tokens);
        }
    }
}

async fn read(client: &mut MailboxClient) -> Result<Reply, ClientError> {
    decode(poll_fn(|context| client.poll_receive(context)).await)
}

fn decode(received: Result<Received, ClientError>) -> Result<Reply, ClientError> {
    match received.map_err(with_reason)? {
        Received::Frame(frame) => Reply::decode(&frame).map_err(|_| ClientError::Protocol),
        Received::Pong => Ok(Reply::Other),
    }
}

/// Turns a close frame that carries one of the relay's reasons into the error that explains the reason.
fn with_reason(error: ClientError) -> ClientError {
    match error {
        ClientError::ClosedWith { code, reason } if CODES_WITH_REASON.contains(&code) => ClientError::Denied(reason),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_session_fails_when_its_heartbeat_stays_unanswered() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap()).parse().unwrap();
        let access = Access::default();
        let accept = async { tokio_tungstenite::accept_async(listener.accept().await.unwrap().0).await.unwrap() };
        let (client, _frozen) = tokio::join!(MailboxClient::open(&url, ConnectOptions::BUSY, &access), accept);

        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        let mut session = Session::new(client.unwrap());
        let due = Instant::now();
        assert!(matches!(session.next().await, Err(ClientError::TimedOut { .. })));
        // A clock that is paused between two milliseconds makes each timer one millisecond late.
        assert!((SILENCE_TIMEOUT..=SILENCE_TIMEOUT + Duration::from_millis(2)).contains(&due.elapsed()));
    }
}
