//! The open connections of libp2p peers: lists them for operators and for gossip, and closes them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use libp2p::PeerId;
use libp2p::swarm::ConnectionId;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::streams::Connection;
use waystation_domain::clock::Millis;
use waystation_runtime::session_info::PageQuery;

/// Maximum number of connections that wait to be closed.
const MAX_CLOSING: usize = 1024;

#[derive(Debug)]
pub struct Connections {
    all: Mutex<All>,
    hasher: RandomState,
    closing: mpsc::Sender<ConnectionId>,
}

#[derive(Debug, Default)]
struct All {
    by_number: BTreeMap<u64, OpenConnection>,
    /// Pairs of the peer's hash and the connection's number. A hash is shorter than a peer id, and there are many idle
    /// connections.
    by_peer: BTreeSet<(u64, u64)>,
}

#[derive(Debug, Clone)]
pub struct OpenConnection {
    /// Its number, unique in this process.
    pub number: u64,
    pub connection: Arc<Connection>,
    pub since: Millis,
}

impl Connections {
    /// Starts without connections. The receiver gets the connections that the swarm must close.
    pub fn new() -> (Arc<Self>, mpsc::Receiver<ConnectionId>) {
        let (closing, to_close) = mpsc::channel(MAX_CLOSING);
        (Arc::new(Self { all: Mutex::default(), hasher: RandomState::new(), closing }), to_close)
    }

    pub fn add(&self, connection: &Arc<Connection>, since: Millis) {
        let number = number(connection.id);
        let mut all = self.all.lock();
        all.by_peer.insert((self.hash(&connection.peer), number));
        all.by_number.insert(number, OpenConnection { number, connection: connection.clone(), since });
    }

    pub fn remove(&self, connection: &Connection) {
        let number = number(connection.id);
        let mut all = self.all.lock();
        all.by_peer.remove(&(self.hash(&connection.peer), number));
        all.by_number.remove(&number);
    }

    /// The connections on a page of the operators' list. They are not split into parts, so `page.part` is ignored.
    #[must_use]
    pub fn list(&self, page: PageQuery) -> Vec<OpenConnection> {
        let all = self.all.lock();
        let rest = all.by_number.range((Excluded(page.after), Unbounded));
        rest.take(page.limit).map(|(_, open)| open.clone()).collect()
    }

    /// All connections, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<OpenConnection> {
        self.all.lock().by_number.values().cloned().collect()
    }

    /// The connections of a peer, oldest first.
    #[must_use]
    pub fn of_peer(&self, peer: &PeerId) -> Vec<Arc<Connection>> {
        self.list_of(peer).into_iter().map(|open| open.connection).collect()
    }

    /// The same as operators see them.
    #[must_use]
    pub fn list_of(&self, peer: &PeerId) -> Vec<OpenConnection> {
        let hash = self.hash(peer);
        let all = self.all.lock();
        let numbers = all.by_peer.range((hash, 0)..=(hash, u64::MAX)).map(|(_, number)| number);
        let connections = numbers.filter_map(|number| all.by_number.get(number));
        connections.filter(|open| open.connection.peer == *peer).cloned().collect()
    }

    /// Has the swarm close a connection.
    pub async fn close(&self, connection: ConnectionId) {
        // Sending fails only if the swarm's task has stopped, and then all connections are closed.
        let _ = self.closing.send(connection).await;
    }

    /// Has the swarm close the connection with this number. Returns false if there is none, or if too many wait to be
    /// closed.
    #[must_use]
    pub fn try_close(&self, number: u64) -> bool {
        let connection = self.all.lock().by_number.get(&number).map(|open| open.connection.id);
        connection.is_some_and(|connection| self.closing.try_send(connection).is_ok())
    }

    fn hash(&self, peer: &PeerId) -> u64 {
        self.hasher.hash_one(peer)
    }
}

/// The number in a connection id, which libp2p only writes as text. It counts from one.
fn number(id: ConnectionId) -> u64 {
    id.to_string().parse().unwrap_or_default()
}
