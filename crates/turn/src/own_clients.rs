//! The clients of this node, their listings in the cluster's index, and the changes that have yet to be announced to
//! nodes of earlier releases, which lack the index.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use waystation_cluster::index::{Index, Listing, Topic};
use waystation_cluster::proto::{TurnClient, TurnClients};
use waystation_cluster::resync::Resync;
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;

use super::client::{Client, Transport};
use super::quota::UserDigest;

/// Most clients in one message: about 15 KiB.
const MAX_PER_MESSAGE: usize = 512;

/// Most changes that wait for a node, beyond twice the number of clients. With more, the node gets all clients instead.
const MAX_BACKLOG: usize = 10_000;

/// The clients of this node; clones share them.
#[derive(Clone, Default)]
pub struct OwnClients(Arc<Inner>);

#[derive(Default)]
struct Inner {
    state: RwLock<State>,
    pending: Resync<NodeRun>,
}

#[derive(Default)]
struct State {
    last_number: u64,
    clients: HashMap<u64, OwnClient>,
    /// The numbers of clients over UDP.
    by_address: HashMap<SocketAddr, u64>,
    backlogs: HashMap<NodeRun, Backlog>,
    /// The index, once the node has joined its cluster.
    index: Option<Index>,
}

struct OwnClient {
    client: Arc<Client>,
    worker: usize,
    user: UserDigest,
    /// The time of the allocation, by the monotonic clock.
    since: Millis,
    /// The listings of its user and, over UDP, of its address.
    listings: [Option<Listing>; 2],
}

/// Changes that have yet to be announced to a node.
struct Backlog {
    /// Whether the node has to forget all clients of this node first.
    is_resync: bool,
    /// The numbers of clients that are new or gone.
    numbers: BTreeSet<u64>,
}

/// The announcement of a client. Dropping it announces that the client is gone.
pub struct Announcement {
    clients: OwnClients,
    number: u64,
}

impl Backlog {
    fn resync(clients: &HashMap<u64, OwnClient>) -> Self {
        Self { is_resync: true, numbers: clients.keys().copied().collect() }
    }
}

impl State {
    fn enqueue(&mut self, number: u64, pending: &Resync<NodeRun>) {
        let most = 2 * self.clients.len() + MAX_BACKLOG;
        for (node, backlog) in &mut self.backlogs {
            backlog.numbers.insert(number);
            if backlog.numbers.len() > most {
                *backlog = Backlog::resync(&self.clients);
            }
            pending.request(node.clone());
        }
    }
}

impl OwnClients {
    /// Announces a new client, which this worker serves.
    pub fn add(&self, client: Arc<Client>, worker: usize, user: UserDigest, now: Millis) -> Announcement {
        let mut state = self.0.state.write();
        state.last_number += 1;
        let number = state.last_number;
        if client.transport == Transport::Udp {
            state.by_address.insert(client.address, number);
        }
        let mut own = OwnClient { client, worker, user, since: now, listings: [None, None] };
        state.index.iter().for_each(|index| own.list(index));
        state.clients.insert(number, own);
        state.enqueue(number, &self.0.pending);
        Announcement { clients: self.clone(), number }
    }

    /// The client that sends from `address` over UDP, and its worker.
    pub fn find(&self, address: SocketAddr) -> Option<(Client, usize)> {
        let state = self.0.state.read();
        let own = state.clients.get(state.by_address.get(&address)?)?;
        Some((*own.client, own.worker))
    }

    /// The time at which the client that sends from `address` over UDP has got its allocation.
    pub fn since(&self, address: SocketAddr) -> Option<Millis> {
        let state = self.0.state.read();
        Some(state.clients.get(state.by_address.get(&address)?)?.since)
    }

    /// Lists all clients in the index, now and from now on.
    pub fn list_in(&self, index: Index) {
        let mut state = self.0.state.write();
        state.clients.values_mut().for_each(|own| own.list(&index));
        state.index = Some(index);
    }

    /// Sets the nodes that get announcements. New ones get all clients.
    pub fn follow(&self, nodes: &[NodeRun]) {
        let mut state = self.0.state.write();
        let State { clients, backlogs, .. } = &mut *state;
        backlogs.retain(|node, _| nodes.contains(node));
        for node in nodes {
            backlogs.entry(node.clone()).or_insert_with(|| Backlog::resync(clients));
            self.0.pending.request(node.clone());
        }
    }

    /// Announces all clients to a node again, because a new link to it was opened, and messages on the old one may be
    /// lost.
    pub fn resync(&self, node: &NodeRun) {
        let mut state = self.0.state.write();
        let State { clients, backlogs, .. } = &mut *state;
        if let Some(backlog) = backlogs.get_mut(node) {
            *backlog = Backlog::resync(clients);
            self.0.pending.restart(node.clone());
        }
    }

    /// The nodes for which changes wait.
    pub fn pending(&self) -> &Resync<NodeRun> {
        &self.0.pending
    }

    /// The next message for a node.
    pub fn next_message(&self, node: &NodeRun) -> Option<TurnClients> {
        let mut state = self.0.state.write();
        let State { clients, backlogs, .. } = &mut *state;
        let backlog = backlogs.get_mut(node).filter(|backlog| backlog.is_resync || !backlog.numbers.is_empty())?;
        let anew = std::mem::take(&mut backlog.is_resync);
        let mut added = Vec::new();
        let mut ended = Vec::new();
        while added.len() + ended.len() < MAX_PER_MESSAGE
            && let Some(number) = backlog.numbers.pop_first()
        {
            match clients.get(&number) {
                Some(own) => added.push(own.to_wire(number)),
                None => ended.push(number),
            }
        }
        Some(TurnClients { anew, added, ended })
    }

    /// Queues the changes of a message again that could not be sent.
    pub fn requeue(&self, node: &NodeRun, message: &TurnClients) {
        if let Some(backlog) = self.0.state.write().backlogs.get_mut(node) {
            backlog.is_resync |= message.anew;
            backlog
                .numbers
                .extend(message.added.iter().map(|client| client.number).chain(message.ended.iter().copied()));
        }
    }
}

impl OwnClient {
    fn list(&mut self, index: &Index) {
        let Client { address, transport, .. } = *self.client;
        let of_address = (transport == Transport::Udp).then(|| index.list(Topic::TurnClients, address_key(address)));
        self.listings = [Some(index.list(Topic::TurnUsers, self.user.key())), of_address];
    }

    fn to_wire(&self, number: u64) -> TurnClient {
        let Client { address, transport, .. } = *self.client;
        TurnClient { number, address: write_address(address), udp: transport == Transport::Udp, user: self.user.0 }
    }
}

/// The address of a client as nodes send it to each other.
pub fn write_address(address: SocketAddr) -> Bytes {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(ip) => Bytes::from([&ip.octets()[..], &port].concat()),
        IpAddr::V6(ip) => Bytes::from([&ip.octets()[..], &port].concat()),
    }
}

/// The key of a client's address in the cluster's index.
pub fn address_key(address: SocketAddr) -> KeyHash {
    KeyHash::of(&[&write_address(address)])
}

impl Drop for Announcement {
    fn drop(&mut self) {
        let mut state = self.clients.0.state.write();
        if let Some(own) = state.clients.remove(&self.number) {
            let address = own.client.address;
            if state.by_address.get(&address) == Some(&self.number) {
                state.by_address.remove(&address);
            }
        }
        state.enqueue(self.number, &self.clients.0.pending);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::Generation;

    #[test]
    fn changes_for_an_unreachable_node_take_little_memory_and_become_a_resync() {
        let (clients, node) =
            (OwnClients::default(), NodeRun { node: "b".parse().unwrap(), generation: Generation(1) });
        clients.follow(std::slice::from_ref(&node));
        while clients.next_message(&node).is_some() {}
        let add = |port: u16| {
            let client = Client::over_udp(([198, 51, 100, 1], port).into(), IpAddr::from([10, 0, 0, 1]));
            clients.add(client.into(), 0, UserDigest(1), Millis(0))
        };
        let _lasting = add(1);
        (0..2 * MAX_BACKLOG).for_each(|_| drop(add(2)));
        let messages: Vec<_> = std::iter::from_fn(|| clients.next_message(&node)).collect();
        assert!(messages[0].anew && messages[1..].iter().all(|message| !message.anew));
        let added: Vec<_> = messages.iter().flat_map(|message| &message.added).map(|client| client.number).collect();
        assert_eq!(added, [1]);
        assert!(messages.iter().map(|message| message.ended.len()).sum::<usize>() < MAX_BACKLOG);
    }
}
