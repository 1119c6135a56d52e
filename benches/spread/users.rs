//! Users who come online in turn, at a fixed rate.
//!
//! Each user connects to a random node, proves its key, and reads its backlog. It then sends two blobs to random users
//! and one to a user who is online, acknowledges every blob that arrives, and leaves. Senders get their receipts. The
//! random choices are seeded, so they are the same in every run.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use rand::prelude::*;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};
use waystation::crypto::ed25519::SigningKey;
use waystation::platform::time;

/// The time in which every user comes online once.
pub const CYCLE: Duration = Duration::from_secs(6);

/// The interval between a user's actions once it has read its backlog. It sends three blobs and then a ping.
const STEP: Duration = Duration::from_millis(400);

const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

const BODY: [u8; 256] = [7; 256];

pub struct Users {
    keys: Vec<(SigningKey, String)>,
    nodes: Vec<String>,
    rate: u32,
    counts: Mutex<Counts>,
}

#[derive(Default)]
pub struct Counts {
    sessions: u32,
    stored: u32,
    from_backlogs: u32,
    live: u32,
    /// Backlogs that were reported as incomplete.
    gaps: u32,
    /// The sum of the times from connecting to `CaughtUp`.
    catching_up: Duration,
    error: Option<anyhow::Error>,
}

impl Counts {
    /// Whether the machine could not keep up. Statements then queue up and are batched, which makes the databases look
    /// more efficient than they are.
    pub fn is_overloaded(&self) -> bool {
        self.catching_up > self.sessions * STEP
    }

    pub fn per_second(&self, time: Duration) -> String {
        let [sessions, stored, backlogs, live] = [self.sessions, self.stored, self.from_backlogs, self.live]
            .map(|count| f64::from(count) / time.as_secs_f64());
        format!(
            "{sessions:.0} sessions, {stored:.0} blobs stored, {backlogs:.0} read from backlogs and {live:.0} live; \
             caught up after {} ms on average, {} times with a gap",
            (self.catching_up / self.sessions.max(1)).as_millis(),
            self.gaps
        )
    }
}

impl Users {
    /// Starts `rate` sessions a second at these URLs, until the runtime ends.
    pub fn start(nodes: Vec<String>, rate: u32) -> anyhow::Result<Arc<Self>> {
        let mut random = StdRng::seed_from_u64(0);
        let keys = (0..u64::from(rate) * CYCLE.as_secs()).map(|_| {
            let key = SigningKey::from_seed(&random.random::<[u8; 32]>()).ok().context("no key")?;
            let name = hex::encode(key.public_key().0);
            Ok((key, name))
        });
        let this = Arc::new(Self { keys: keys.collect::<anyhow::Result<_>>()?, nodes, rate, counts: Mutex::default() });
        let users = this.clone();
        tokio::spawn(async move {
            let mut due = Instant::now();
            for number in 0.. {
                // Users are independent of each other, so their arrivals form a Poisson process.
                due += Duration::from_secs_f64(-(1.0 - random.random::<f64>()).ln() / f64::from(rate));
                sleep_until(due).await;
                let users = users.clone();
                tokio::spawn(async move {
                    let ended = timeout(SESSION_TIMEOUT, users.session(number)).await;
                    if let Err(error) = ended.context("a session has not ended").and_then(|ended| ended) {
                        users.counts.lock().error = Some(error);
                    }
                });
            }
        });
        Ok(this)
    }

    /// Returns the counts since the last call, and resets them. Fails if any session has failed.
    pub fn take_counts(&self) -> anyhow::Result<Counts> {
        let mut counts = std::mem::take(&mut *self.counts.lock());
        counts.error.take().map_or(Ok(counts), Err)
    }

    async fn session(&self, number: usize) -> anyhow::Result<()> {
        let (mut random, begun, users) = (StdRng::seed_from_u64(number as u64), Instant::now(), self.keys.len());
        let (key, name) = &self.keys[number % users];
        let mut client = Client::connect(&self.nodes[random.random_range(0..self.nodes.len())], key, name).await?;
        // The last recipient comes online half a second after this user.
        let recipients =
            [random.random_range(0..users), random.random_range(0..users), number + self.rate as usize / 2];
        let mut recipients = recipients.into_iter().map(|user| &self.keys[user % users].1).enumerate();
        let (mut is_caught_up, mut next_step) = (false, None);
        loop {
            let (id, payload) = tokio::select! {
                frame = client.next() => frame?,
                () = sleep_until(next_step.unwrap_or(begun)), if next_step.is_some() => {
                    let Some((step, to)) = recipients.next() else {
                        next_step = None;
                        client.send("ping", json!({"type": "Ping"}), &[]).await?;
                        continue;
                    };
                    next_step = Some(Instant::now() + STEP);
                    let update = json!({"type": "EncryptedUpdate", "recipient_id": to, "sender_id": name});
                    client.send(&format!("{number}-{step}"), update, &BODY).await?;
                    continue;
                }
            };
            match payload["type"].as_str().unwrap_or_default() {
                "HandshakeAck" => {}
                "EncryptedUpdate" => {
                    self.count(|counts| *if is_caught_up { &mut counts.live } else { &mut counts.from_backlogs } += 1);
                    let ack = json!({"type": "Acknowledgment", "message_id": id, "status": "ReceivedByRecipient"});
                    client.send("ack", ack, &[]).await?;
                }
                "CaughtUp" => {
                    (is_caught_up, next_step) = (true, Some(Instant::now() + STEP));
                    self.count(|counts| {
                        counts.sessions += 1;
                        counts.catching_up += begun.elapsed();
                        counts.gaps += u32::from(payload["complete"] != true);
                    });
                }
                "Acknowledgment" => {
                    ensure!(payload["status"] != "Failed", "the relay has refused: {payload}");
                    self.count(|counts| counts.stored += u32::from(payload["status"] == "Stored"));
                }
                "Pong" => return Ok(client.0.close(None).await?),
                _ => bail!("unexpected frame: {payload}"),
            }
        }
    }

    fn count(&self, change: impl FnOnce(&mut Counts)) {
        change(&mut self.counts.lock());
    }
}

struct Client(WebSocketStream<TcpStream>);

impl Client {
    async fn connect(url: &str, key: &SigningKey, name: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(url.trim_start_matches("ws://")).await?;
        stream.set_nodelay(true)?;
        let mut this = Self(client_async(url, stream).await?.0);
        let (nonce, timestamp) = (rand::random::<[u8; 32]>(), time::now().0 / 1000);
        let signature = key.sign(&[&nonce[..], &timestamp.to_be_bytes()].concat());
        let handshake = json!({
            "type": "Handshake", "client_id": name, "identity_public_key": name, "nonce": hex::encode(nonce),
            "signature": hex::encode(signature), "timestamp": timestamp, "features": ["answers", "raw"],
        });
        this.send("hello", handshake, &[]).await?;
        Ok(this)
    }

    async fn send(&mut self, id: &str, payload: Value, contents: &[u8]) -> anyhow::Result<()> {
        let json = json!({"version": 1, "message_id": id, "timestamp": 0, "payload": payload}).to_string();
        let frame = [&u32::try_from(json.len())?.to_be_bytes(), json.as_bytes(), contents].concat();
        Ok(self.0.send(Message::Binary(frame.into())).await?)
    }

    /// Returns the id and the payload of the next frame.
    async fn next(&mut self) -> anyhow::Result<(Value, Value)> {
        loop {
            if let Message::Binary(frame) = self.0.next().await.context("the relay has closed the connection")?? {
                let (length, rest) = frame.split_first_chunk().context("a frame without a length")?;
                let json = rest.get(..u32::from_be_bytes(*length) as usize).context("a short frame")?;
                let mut message: Value = serde_json::from_slice(json)?;
                return Ok((message["message_id"].take(), message["payload"].take()));
            }
        }
    }
}
