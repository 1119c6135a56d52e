//! Senders that repeat each message until it is stored, and recipients that stay connected while their node lives.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::ledger::{Ledger, Reader};

use crate::mailbox::torture::live_nodes::{LiveNode, LiveNodes};
use crate::mailbox::torture::load::{RECIPIENTS, body, handshake, label_of, mailbox, plain};
use crate::support::mailbox_client::{Disconnected, MailboxClient, Received};
use crate::support::{LONG_TIMEOUT, id, within};

const SENDERS: [char; 3] = ['a', 'b', 'c'];

/// Most messages of a sender without an answer.
const IN_FLIGHT: usize = 24;

/// The share of blobs that recipients acknowledge at once. The others must outlast the failover.
const ACKNOWLEDGED: f64 = 0.7;

/// A client that was refused waits this long.
const PAUSE: Duration = Duration::from_millis(20);

/// A label and its recipient.
type Message = (String, usize);

/// Shared by all clients.
#[derive(Clone)]
pub struct Load {
    nodes: LiveNodes,
    pub ledger: Arc<Mutex<Ledger>>,
}

/// The clients of one round.
pub struct Clients {
    load: Load,
    round: u64,
    senders: JoinSet<()>,
    recipients: JoinSet<()>,
    over: CancellationToken,
}

impl Load {
    pub fn new(nodes: LiveNodes) -> Self {
        Self { nodes, ledger: Arc::default() }
    }

    pub fn start(&self, round: u64, rng: &mut StdRng) -> Clients {
        let (mut senders, mut recipients, over) = (JoinSet::new(), JoinSet::new(), CancellationToken::new());
        for sender in SENDERS {
            let mut choices = StdRng::seed_from_u64(rng.random());
            let new = (0..).map(move |n| (format!("{sender}-{round}-{n}"), choices.random_range(0..RECIPIENTS)));
            let over = over.clone();
            senders.spawn(self.clone().sender(sender, new.take_while(move |_| !over.is_cancelled()), rng.random()));
        }
        for recipient in 0..RECIPIENTS {
            recipients.spawn(self.clone().recipient(recipient, last(round, recipient), ACKNOWLEDGED, rng.random()));
        }
        Clients { load: self.clone(), round, senders, recipients, over }
    }

    /// Connects to any node. A key cannot be proven while the database is away, so a refusal is no fault.
    async fn connect(&self, handshake: impl Fn() -> serde_json::Value, rng: &mut StdRng) -> (LiveNode, MailboxClient) {
        loop {
            let node = self.nodes.pick(rng).unwrap();
            match MailboxClient::connect(node.address, &handshake()).await {
                Ok(client) => return (node, client),
                Err(Disconnected) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Sends `new`, and now and then a stored message again. Ends when all are stored.
    async fn sender(self, name: char, new: impl Iterator<Item = Message>, seed: u64) {
        let (mut rng, mut new) = (StdRng::seed_from_u64(seed), new.fuse());
        let (mut asked, mut again, mut stored) = (VecDeque::<Message>::new(), VecDeque::new(), Vec::new());
        loop {
            let (node, mut client) = self.connect(|| plain(&id(name), false), &mut rng).await;
            again.extend(asked.drain(..));
            let sending = async {
                loop {
                    while asked.len() < IN_FLIGHT
                        && let Some((label, recipient)) = again.pop_front().or_else(|| new.next())
                    {
                        self.ledger.lock().sends(&label, recipient);
                        asked.push_back((label.clone(), recipient));
                        client.update(&label, &mailbox(recipient), &body(&label)).await?;
                    }
                    let Some((label, _)) = asked.front() else { return Ok::<_, Disconnected>(()) };
                    if is_stored(&mut client, label).await? {
                        self.ledger.lock().stored(label);
                        stored.extend(asked.pop_front());
                        again.extend(stored.choose(&mut rng).cloned().filter(|_| rng.random_bool(0.05)));
                    } else {
                        self.ledger.lock().failed += 1;
                        again.extend(asked.pop_front());
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            };
            if is_done(sending.await, &node) {
                return;
            }
        }
    }

    /// Receives until the blob `last` has come, and acknowledges a `share` of the blobs: `last` only if that is all.
    async fn recipient(self, recipient: usize, last: String, share: f64, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            let (node, mut client) = self.connect(|| handshake(recipient), &mut rng).await;
            let (mut reader, mut has_last) = (Reader::default(), false);
            // The messages whose deletion each request proves once it is answered.
            let (mut requests, mut acknowledged) = (VecDeque::new(), Vec::new());
            let receiving = async {
                while !has_last || !requests.is_empty() {
                    let (id, label) = match client.receive().await? {
                        Received::Blob { id, body } => (id, label_of(&body).unwrap()),
                        Received::Settled => {
                            self.ledger.lock().deleted(requests.pop_front().unwrap());
                            continue;
                        }
                        other => panic!("a recipient was sent {other:?}"),
                    };
                    self.ledger.lock().came(&mut reader, recipient, &label);
                    has_last |= label == last;
                    if share >= 1.0 || (label != last && rng.random_bool(share)) {
                        self.ledger.lock().acknowledges(&label);
                        acknowledged.push(label);
                        client.acknowledge(&id, "ReceivedByRecipient").await?;
                    }
                    if has_last || rng.random_bool(0.2) {
                        requests.push_back(std::mem::take(&mut acknowledged));
                        client.settle().await?;
                    }
                }
                Ok(())
            };
            if is_done(receiving.await, &node) {
                return;
            }
        }
    }
}

impl Clients {
    /// Waits until `count` more messages are stored.
    pub async fn store(&mut self, count: usize) {
        let enough = self.load.ledger.lock().stored_count() + count;
        self.until("more messages are stored", |ledger| ledger.stored_count() >= enough).await;
    }

    /// Stores a message for each recipient at this node. The senders have left a node that was killed, and stay away.
    pub async fn store_at(&self, node: SocketAddr) {
        let mut client = MailboxClient::connect(node, &plain(&id('e'), false)).await.unwrap();
        let storing = async {
            for recipient in 0..RECIPIENTS {
                let label = format!("e-{}-{recipient}", self.round);
                self.load.ledger.lock().sends(&label, recipient);
                loop {
                    client.update(&label, &mailbox(recipient), &body(&label)).await.unwrap();
                    if is_stored(&mut client, &label).await.unwrap() {
                        break;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                self.load.ledger.lock().stored(&label);
            }
        };
        within(LONG_TIMEOUT, "a restarted node stores blobs", storing).await;
    }

    /// Waits until the senders have been told `Failed` for more messages than they have in flight.
    pub async fn are_refused(&mut self) {
        let enough = self.load.ledger.lock().failed + SENDERS.len() * IN_FLIGHT;
        self.until("senders are refused", |ledger| ledger.failed > enough).await;
    }

    async fn until(&mut self, what: &str, holds: impl Fn(&Ledger) -> bool) {
        within(LONG_TIMEOUT, what, async {
            while !holds(&self.load.ledger.lock()) {
                if let Some(ended) = self.senders.try_join_next().or_else(|| self.recipients.try_join_next()) {
                    panic!("a client has ended: {ended:?}");
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await;
    }

    /// Ends the round with one more blob for each mailbox, whose arrival checks all before it: first on the connections
    /// that saw the failover, and then on new ones, which empty the mailboxes.
    pub async fn finish(self) {
        let Self { load, round, senders, recipients, over } = self;
        over.cancel();
        within(LONG_TIMEOUT, "the senders have their answers", senders.join_all()).await;
        let lasts = (0..RECIPIENTS).map(|recipient| (last(round, recipient), recipient));
        within(LONG_TIMEOUT, "the last blobs are stored", load.clone().sender('d', lasts.clone(), round)).await;
        within(LONG_TIMEOUT, "the recipients have the last blobs", recipients.join_all()).await;
        let readers: JoinSet<_> =
            lasts.map(|(last, recipient)| load.clone().recipient(recipient, last, 1.0, round)).collect();
        within(LONG_TIMEOUT, "the mailboxes are emptied", readers.join_all()).await;
    }
}

fn last(round: u64, recipient: usize) -> String {
    format!("last-{round}-{recipient}")
}

/// Reads the answer to the message `label`, past any receipts.
async fn is_stored(client: &mut MailboxClient, label: &str) -> Result<bool, Disconnected> {
    loop {
        match client.receive().await? {
            Received::Status { status, .. } if status == "Delivered" || status == "ReceivedByRecipient" => {}
            Received::Status { message_id, status } if message_id == label => return Ok(status == "Stored"),
            other => panic!("{other:?} came before the answer to {label}"),
        }
    }
}

/// Whether a client has done its work. Its connection ends when its node is killed, and never with the database.
fn is_done(result: Result<(), Disconnected>, node: &LiveNode) -> bool {
    assert!(result.is_ok() || node.killed.is_cancelled(), "a connection to node {} ended while it lived", node.number);
    result.is_ok()
}
