//! A mailbox connection that has proven its key and uses the extensions `answers` and `raw`.
//!
//! The session also tells a frozen node from a slow line. It sends the protocol's `Ping` every few seconds, and fails
//! if not a single byte arrives while that ping is unanswered. An upload goes in fragments with a WebSocket ping after
//! each, so the bytes that have left produce signs of life too.

use std::future::pending;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_util::task::AbortOnDropHandle;

use super::connection::{MailboxClient, Received, envelope};
use super::error::ClientError;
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

/// Interval between heartbeats, unless the relay's idle timeout needs a shorter one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The session fails after this long without a sign of life since a heartbeat.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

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
    /// Waits for the token that follows the one in use, if the connection needs one.
    renewal: Option<(Arc<Tokens>, AbortOnDropHandle<Token>)>,
}

#[derive(Debug, Clone, Copy)]
enum Heartbeat {
    /// The next heartbeat is due at this time.
    DueAt(Instant),
    /// A heartbeat is unanswered, and the session fails at this time unless something arrives.
    UnansweredUntil(Instant),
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
        let (began, round_trip) = (Instant::now(), Duration::ZERO);
        let mut session =
            Self { client, terms: Terms::default(), round_trip, heartbeat: Heartbeat::DueAt(began), renewal: None };
        session.terms = session.shake_hands(identity, wishes).await?;
        session.round_trip = began.elapsed() / 2;
        session.heartbeat = Heartbeat::DueAt(Instant::now() + session.heartbeat_interval());
        Ok(session)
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
        Ok(())
    }

    /// Writes as much of the queue as the socket takes without a wait.
    pub(super) fn write_now(&mut self) -> Result<(), ClientError> {
        self.client.write_now()
    }

    /// Waits for the next message, and sends heartbeats meanwhile. Cancel-safe: dropping the future loses no message.
    pub(super) async fn next(&mut self) -> Result<Reply, ClientError> {
        loop {
            if matches!(self.heartbeat, Heartbeat::DueAt(due) if due <= Instant::now()) {
                self.send(HEARTBEAT_ID, ClientPayload::Ping(Ping {}))?;
                self.heartbeat = Heartbeat::UnansweredUntil(Instant::now() + SILENCE_TIMEOUT);
            }
            let (Heartbeat::DueAt(deadline) | Heartbeat::UnansweredUntil(deadline)) = self.heartbeat;
            let is_unanswered = matches!(self.heartbeat, Heartbeat::UnansweredUntil(_));
            // Reading goes before the timer, because the answer may have arrived while the caller was busy.
            tokio::select! {
                biased;
                renewed = renewed(&mut self.renewal) => if let Some((token, tokens)) = renewed {
                    // The node does not answer. If it refuses the token, it closes the connection.
                    self.client.enqueue(Message::text(String::from_utf8_lossy(token.header.as_bytes()).into_owned()));
                    self.renew_before(token.expires_at, tokens);
                },
                reply = read(&mut self.client) => {
                    if matches!(&reply, Ok(Reply::Pong(id)) if id == HEARTBEAT_ID) {
                        self.heartbeat = Heartbeat::DueAt(Instant::now() + self.heartbeat_interval());
                    } else if is_unanswered {
                        self.heartbeat = Heartbeat::UnansweredUntil(Instant::now() + SILENCE_TIMEOUT);
                    }
                    return reply;
                }
                () = sleep_until(deadline) => if is_unanswered {
                    let until = self.client.alive_at() + SILENCE_TIMEOUT;
                    if until <= deadline {
                        return Err(ClientError::TimedOut { seconds: SILENCE_TIMEOUT.as_secs() });
                    }
                    // The node needs signs of life as well, and its own pings are queued behind the transfer.
                    self.client.enqueue(Message::Ping(Bytes::new()));
                    self.heartbeat = Heartbeat::UnansweredUntil(until);
                }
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

    fn heartbeat_interval(&self) -> Duration {
        let idle_timeout = Duration::from_millis(self.terms.idle_timeout_ms.unwrap_or(u64::MAX).max(1000));
        HEARTBEAT_INTERVAL.min(idle_timeout / 3)
    }
}

async fn read(client: &mut MailboxClient) -> Result<Reply, ClientError> {
    match client.receive().await.map_err(with_reason)? {
        Received::Frame(frame) => Reply::decode(&frame).map_err(|_| ClientError::Protocol),
        Received::Pong => Ok(Reply::Other),
    }
}

/// Takes the new token once there is one. Cancel-safe.
async fn renewed(renewal: &mut Option<(Arc<Tokens>, AbortOnDropHandle<Token>)>) -> Option<(Token, Arc<Tokens>)> {
    let Some((_, task)) = renewal else { return pending().await };
    let token = task.await.ok();
    token.zip(renewal.take().map(|(tokens, _)| tokens))
}

/// Returns the lifetime that a frame needs to expire at this time.
pub(super) fn ttl_secs(expires_at: Option<Instant>) -> Option<NonZeroU64> {
    NonZeroU64::new((expires_at? - Instant::now()).as_secs_f64().ceil().max(1.0) as u64)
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
        let due = Instant::now() + HEARTBEAT_INTERVAL;
        let mut session = Session {
            client: client.unwrap(),
            terms: Terms::default(),
            round_trip: Duration::ZERO,
            heartbeat: Heartbeat::DueAt(due),
            renewal: None,
        };
        assert!(matches!(session.next().await, Err(ClientError::TimedOut { .. })));
        // A clock that is paused between two milliseconds makes each timer one millisecond late.
        assert!((SILENCE_TIMEOUT..=SILENCE_TIMEOUT + Duration::from_millis(2)).contains(&due.elapsed()));
    }
}
