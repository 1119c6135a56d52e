//! Senders and readers that move from node to node, and check that nothing is lost or out of order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::support::mailbox::{proof, proven_id, with};
use crate::support::mailbox_client::{Disconnected, MailboxClient, Received};
use crate::support::{id, until};

/// The seeds of the keys of the readers.
pub const READERS: [u8; 3] = [1, 2, 3];

/// The seed of a reader that connects only after `call_late_reader`, so that it has a backlog.
const LATE: u8 = 3;

/// The number of blobs that a client sends or reads on one connection before it moves to the next node.
const PER_CONNECTION: u32 = 45;

/// Identifies a blob by its reader's seed, the connection that sent it, and its sequence number on that connection.
type Blob = (u8, u32, u32);

#[derive(Default)]
struct State {
    nodes: Vec<SocketAddr>,
    turn: usize,
    connections: u32,
    stored: BTreeSet<Blob>,
    received: BTreeSet<Blob>,
    /// The highest sequence number that each reader has received from each connection. A blob that first arrives after
    /// a higher number is added to `overtaken`.
    latest: BTreeMap<(u8, u32), u32>,
    overtaken: Vec<Blob>,
}

impl State {
    fn next_node(&mut self) -> SocketAddr {
        self.turn += 1;
        self.nodes[self.turn % self.nodes.len()]
    }

    fn receive(&mut self, blob @ (reader, connection, number): Blob) {
        let latest = self.latest.entry((reader, connection)).or_default();
        if self.received.insert(blob) && number < *latest {
            self.overtaken.push(blob);
        }
        *latest = number.max(*latest);
    }
}

pub struct Traffic {
    state: Arc<Mutex<State>>,
    stop: CancellationToken,
    senders: JoinSet<()>,
    readers: JoinSet<()>,
}

impl Traffic {
    pub fn start(nodes: Vec<SocketAddr>) -> Self {
        let state = Arc::new(Mutex::new(State { nodes, ..State::default() }));
        let mut this = Self { state, stop: CancellationToken::new(), senders: JoinSet::new(), readers: JoinSet::new() };
        for _ in 0..2 {
            let (state, stop) = (this.state.clone(), this.stop.clone());
            this.senders.spawn(async move {
                while !stop.is_cancelled() {
                    send(&state).await.unwrap_or_default();
                }
            });
        }
        READERS.into_iter().filter(|seed| *seed != LATE).for_each(|seed| this.add_reader(seed));
        this
    }

    fn add_reader(&mut self, seed: u8) {
        let state = self.state.clone();
        self.readers.spawn(async move {
            loop {
                read(&state, seed).await.unwrap_or_default();
            }
        });
    }

    pub fn call_late_reader(&mut self) {
        self.add_reader(LATE);
    }

    /// Sends new connections to these nodes, as a load balancer does.
    pub fn use_nodes(&self, nodes: Vec<SocketAddr>) {
        self.state.lock().nodes = nodes;
    }

    /// Waits until the senders have stored four more connections' worth of blobs.
    pub async fn goes_on(&self) {
        let before = self.state.lock().stored.len();
        until("more blobs are stored", || self.state.lock().stored.len() > before + 4 * PER_CONNECTION as usize).await;
    }

    /// Stops the senders, and waits until all their blobs have arrived.
    pub async fn finish(self) {
        self.stop.cancel();
        self.senders.join_all().await;
        let has_all = |state: &State| state.stored.is_subset(&state.received);
        until("all stored blobs arrive", || has_all(&self.state.lock())).await;
        assert_eq!(self.state.lock().overtaken, []);
    }
}

async fn send(state: &Mutex<State>) -> Result<(), Disconnected> {
    let (address, connection) = {
        let mut state = state.lock();
        state.connections += 1;
        (state.next_node(), state.connections)
    };
    let mut client = MailboxClient::connect(address, &json!({"type": "Handshake", "client_id": id('e')})).await?;
    for (number, reader) in (0..PER_CONNECTION).zip(READERS.into_iter().cycle()) {
        let name = json!([connection, number]).to_string();
        client.update(&name, &proven_id(reader), name.as_bytes()).await?;
        if matches!(client.receive().await?, Received::Status { status, .. } if status == "Stored") {
            state.lock().stored.insert((reader, connection, number));
        }
    }
    Ok(())
}

async fn read(state: &Mutex<State>, seed: u8) -> Result<(), Disconnected> {
    let address = state.lock().next_node();
    let mut client = MailboxClient::connect(address, &with(proof(seed), json!({"suppress_presence": true}))).await?;
    for _ in 0..PER_CONNECTION {
        if let Received::Blob { id, body } = client.receive().await? {
            let (connection, number) = serde_json::from_slice(&body).unwrap();
            state.lock().receive((seed, connection, number));
            client.acknowledge(&id, "Delivered").await?;
        }
    }
    client.close().await
}
