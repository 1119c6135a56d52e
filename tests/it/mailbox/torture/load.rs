//! Senders that pipeline, and recipients that acknowledge some blobs, purge now and then, and connect again and again.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::live_nodes::{LiveNode, LiveNodes};
use super::model::{MayBe, Model};

use crate::support::mailbox::{proof, proven_id, with};
use crate::support::mailbox_client::{Disconnected, MailboxClient, Received};
use crate::support::{LONG_TIMEOUT, id, within};

const SENDERS: usize = 3;

pub const RECIPIENTS: usize = 3;

/// After this time the relay answers a purge without the nodes that are slow, so the answer proves no deletion.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Most messages of a sender without an answer: as many as share a commit, and some that wait for it.
const IN_FLIGHT: usize = 80;

/// Seed of the key of the first recipient. The others have none.
const SEED: u8 = 77;

/// The name of a recipient's mailbox.
pub fn mailbox(recipient: usize) -> String {
    if recipient == 0 { proven_id(SEED) } else { id(['0', '1', '2'][recipient]) }
}

/// Handshake of a recipient: the first proves its key, and the last reports no deliveries.
pub fn handshake(recipient: usize) -> Value {
    match recipient {
        0 => proof(SEED),
        _ => plain(&mailbox(recipient), recipient == RECIPIENTS - 1),
    }
}

/// Handshake without proof. A `quiet` client reports no deliveries.
pub fn plain(client: &str, quiet: bool) -> Value {
    with(json!({"type": "Handshake", "client_id": client}), json!({"suppress_presence": quiet}))
}

/// Body of a message: its label, and up to 6 KiB after it, so that the store keeps some bodies in blob files.
pub fn body(label: &str) -> Vec<u8> {
    let number = label.bytes().fold(7_usize, |sum, byte| sum * 31 % 65_521 + usize::from(byte));
    let pad = if number.is_multiple_of(12) { number % 6144 } else { number % 100 };
    let mut body = format!("{label}\n").into_bytes();
    body.extend((0..pad).map(|n| u8::try_from(n * number % 256).unwrap()));
    body
}

/// Label of the message with this body, which must be intact.
pub fn label_of(whole: &[u8]) -> Result<String, String> {
    let name = whole.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let label = String::from_utf8_lossy(name).into_owned();
    if body(&label) == whole { Ok(label) } else { Err(format!("{label} is not what was sent: {whole:?}")) }
}

/// Shared by the clients of one round.
#[derive(Clone)]
pub struct Round {
    pub nodes: LiveNodes,
    pub number: u64,
    pub model: Arc<Mutex<Model>>,
    /// Has clients wait for the answers to all they have sent, and end.
    pub over: CancellationToken,
}

/// Why a connection ended early.
#[derive(Debug)]
pub enum Stop {
    Disconnected,
    /// The relay broke a promise.
    Broken(String),
}

impl From<Disconnected> for Stop {
    fn from(Disconnected: Disconnected) -> Self {
        Self::Disconnected
    }
}

impl From<String> for Stop {
    fn from(promise: String) -> Self {
        Self::Broken(promise)
    }
}

impl Round {
    /// Starts all senders and recipients.
    pub fn clients(&self, rng: &mut StdRng) -> JoinSet<Result<(), String>> {
        let mut clients = JoinSet::new();
        for client in 0..SENDERS {
            clients.spawn(self.clone().sender(client, rng.random()));
        }
        for client in 0..RECIPIENTS {
            clients.spawn(self.clone().recipient(client, rng.random()));
        }
        clients
    }

    /// Waits until `count` more messages are stored. No client may end before.
    pub async fn stores(&self, count: usize, clients: &mut JoinSet<Result<(), String>>) {
        let enough = self.model.lock().tally.stored + count;
        let storing = async {
            while self.model.lock().tally.stored < enough {
                tokio::select! {
                    Some(ended) = clients.join_next() => ended.unwrap().unwrap(),
                    () = tokio::time::sleep(Duration::from_millis(1)) => {}
                }
            }
        };
        within(LONG_TIMEOUT, "more messages are stored", storing).await;
    }

    /// Sends until the round is over, or no node is left.
    pub async fn sender(self, number: usize, seed: u64) -> Result<(), String> {
        let (mut rng, mut labels) = (StdRng::seed_from_u64(seed), 0);
        while let Some(node) = self.node(&mut rng) {
            let sent = self.send(&node, number, &mut labels, &mut rng).await;
            sent.or_else(|stop| only_killed(&node, stop))?;
        }
        Ok(())
    }

    /// Receives until the round is over, or no node is left.
    pub async fn recipient(self, number: usize, seed: u64) -> Result<(), String> {
        let mut rng = StdRng::seed_from_u64(seed);
        while let Some(node) = self.node(&mut rng) {
            let received = self.receive(&node, number, &mut rng).await;
            received.or_else(|stop| only_killed(&node, stop))?;
        }
        Ok(())
    }

    fn node(&self, rng: &mut StdRng) -> Option<LiveNode> {
        if self.over.is_cancelled() { None } else { self.nodes.pick(rng) }
    }

    /// One connection of a sender. `labels` counts its messages in this round.
    async fn send(&self, node: &LiveNode, number: usize, labels: &mut usize, rng: &mut StdRng) -> Result<(), Stop> {
        let prefix = format!("s{number}-");
        let mut again: VecDeque<_> = self.model.lock().unanswered(&prefix).into();
        let mut client = MailboxClient::connect(node.address, &plain(&id(['a', 'b', 'c'][number]), false)).await?;
        let mut asked = VecDeque::new();
        let mut answered: Vec<(String, usize)> = Vec::new();
        while !self.over.is_cancelled() {
            while asked.len() >= IN_FLIGHT || (!asked.is_empty() && rng.random_bool(0.2)) {
                self.receive_answer(&mut client, &mut asked, &mut answered).await?;
            }
            let (label, recipient) = match again.pop_front() {
                Some(lost) => lost,
                // Some answered messages are repeated. They must stay one blob, or none.
                None if !answered.is_empty() && rng.random_bool(0.05) => {
                    answered[rng.random_range(0..answered.len())].clone()
                }
                None => {
                    *labels += 1;
                    (format!("{prefix}{}-{labels}", self.number), rng.random_range(0..RECIPIENTS))
                }
            };
            self.model.lock().sends(&label, recipient, node.number);
            client.update(&label, &mailbox(recipient), &body(&label)).await?;
            asked.push_back((label, recipient));
        }
        while !asked.is_empty() {
            self.receive_answer(&mut client, &mut asked, &mut answered).await?;
        }
        Ok(())
    }

    async fn receive_answer(
        &self,
        client: &mut MailboxClient,
        asked: &mut VecDeque<(String, usize)>,
        answered: &mut Vec<(String, usize)>,
    ) -> Result<(), Stop> {
        let Received::Status { message_id, status } = client.receive().await? else {
            return Err(Stop::Broken("a sender was sent something else than a status".to_owned()));
        };
        match (status.as_str(), asked.front()) {
            ("Stored", Some((next, _))) if *next == message_id => {
                self.model.lock().stored(&message_id);
                answered.extend(asked.pop_front());
            }
            ("Delivered", _) => self.model.lock().delivered(&message_id)?,
            ("ReceivedByRecipient", _) => {}
            (_, next) => return Err(Stop::Broken(format!("{status} for {message_id} before {next:?}"))),
        }
        Ok(())
    }

    /// One connection of a recipient.
    async fn receive(&self, node: &LiveNode, recipient: usize, rng: &mut StdRng) -> Result<(), Stop> {
        let mut client = MailboxClient::connect(node.address, &handshake(recipient)).await?;
        let (mut seen, mut purged) = (HashSet::new(), HashSet::new());
        // Messages whose deletion each request proves once it is answered.
        let mut requests: VecDeque<Vec<String>> = VecDeque::new();
        let (mut acknowledged, mut purge_sent) = (Vec::new(), Instant::now());
        let mut stay = rng.random_range(50..1000);
        while seen.len() < stay || !requests.is_empty() {
            let received = tokio::select! {
                received = client.receive() => received?,
                () = self.over.cancelled(), if stay > 0 => {
                    stay = 0;
                    requests.push_back(std::mem::take(&mut acknowledged));
                    client.settle().await?;
                    continue;
                }
            };
            match received {
                Received::Status { .. } => return Err(Stop::Broken("a recipient was sent a status".to_owned())),
                Received::Settled => {
                    let proven = requests.pop_front().unwrap_or_default();
                    self.model.lock().deleted(proven);
                }
                Received::Purged => {
                    let proven = requests.pop_front().unwrap_or_default();
                    let mut model = self.model.lock();
                    model.purged(recipient);
                    purged.extend(proven.iter().cloned());
                    if purge_sent.elapsed() < PURGE_TIMEOUT {
                        model.deleted(proven);
                    }
                }
                Received::Blob { id, body } => {
                    let label = label_of(&body)?;
                    let may_be = if purged.contains(&label) { MayBe::ReadAhead } else { MayBe::PutTwice };
                    self.model.lock().came(recipient, &label, &id, may_be)?;
                    if !seen.insert(label.clone()) {
                        self.model.lock().came_twice(&label, MayBe::PutTwice)?;
                    }
                    if stay > 0 && rng.random_bool(0.8) {
                        self.model.lock().acknowledges(&label);
                        let status = ["ReceivedByRecipient", "Delivered", "Failed"][rng.random_range(0..3)];
                        acknowledged.push(label);
                        client.acknowledge(&id, status).await?;
                    }
                    if seen.len() < stay && rng.random_bool(0.05) {
                        requests.push_back(std::mem::take(&mut acknowledged));
                        client.settle().await?;
                    } else if seen.len() < stay && requests.is_empty() && rng.random_bool(0.01) {
                        let certain = self.model.lock().purges(recipient);
                        requests.push_back(std::mem::take(&mut acknowledged).into_iter().chain(certain).collect());
                        purge_sent = Instant::now();
                        client.purge().await?;
                    }
                }
            }
        }
        // Acknowledgments are in flight here, too, unless the round is over.
        if rng.random_bool(0.5) { Ok(client.close().await?) } else { Ok(()) }
    }
}

/// A connection ends when its node is killed, and no sooner.
fn only_killed(node: &LiveNode, stop: Stop) -> Result<(), String> {
    match stop {
        Stop::Disconnected if node.killed.is_cancelled() => Ok(()),
        Stop::Disconnected => Err(format!("a connection to node {} ended while it lived", node.number)),
        Stop::Broken(promise) => Err(promise),
    }
}
