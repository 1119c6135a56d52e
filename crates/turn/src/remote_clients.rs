//! The clients of nodes of earlier releases, by the announcements of these. Nodes with the index are asked instead.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use parking_lot::RwLock;
use smallvec::SmallVec;

use waystation_cluster::proto::{TurnClient, TurnClients};
use waystation_domain::ids::NodeRun;
use waystation_domain::key_counts::KeyCounts;

use super::quota::UserDigest;

/// Most clients of one node: the upper limit of RELAY_TURN_MAX_ALLOCATIONS.
const MAX_PER_NODE: usize = 1_000_000;

/// The clients of the other nodes.
#[derive(Default)]
pub struct RemoteClients(RwLock<State>);

#[derive(Default)]
struct State {
    /// The clients of each node by their numbers, which the node assigns.
    nodes: HashMap<NodeRun, HashMap<u64, RemoteClient>>,
    /// The nodes that serve a client over UDP. One client may have allocations at several.
    by_address: HashMap<SocketAddr, SmallVec<[NodeRun; 1]>>,
    /// Allocations of each user.
    users: KeyCounts<UserDigest>,
}

struct RemoteClient {
    /// The address from which it sends, if its datagrams may reach this node.
    address: Option<SocketAddr>,
    user: UserDigest,
}

impl RemoteClients {
    /// Applies an announcement of a node. Returns false if the node has too many clients, and some were left out.
    pub fn apply(&self, node: &NodeRun, message: &TurnClients) -> bool {
        let mut state = self.0.write();
        if message.anew {
            state.forget(node);
        }
        message.ended.iter().for_each(|number| state.remove(node, *number));
        let left_out = message.added.iter().filter(|client| !state.add(node, client)).count();
        left_out == 0
    }

    /// Removes the clients of nodes that are not live.
    pub fn retain_nodes(&self, is_live: impl Fn(&NodeRun) -> bool) {
        let mut state = self.0.write();
        let gone: Vec<_> = state.nodes.keys().filter(|node| !is_live(node)).cloned().collect();
        gone.iter().for_each(|node| state.forget(node));
    }

    /// The node that serves the client at `address`. If there are several, the one that has announced it last.
    pub fn node_of(&self, address: SocketAddr) -> Option<NodeRun> {
        self.0.read().by_address.get(&address)?.last().cloned()
    }

    /// Allocations that a user has at other nodes.
    pub fn allocations_of(&self, user: UserDigest) -> usize {
        self.0.read().users.get(&user)
    }

    /// The number of clients of all other nodes.
    pub fn count(&self) -> usize {
        self.0.read().nodes.values().map(HashMap::len).sum()
    }
}

impl State {
    fn add(&mut self, node: &NodeRun, client: &TurnClient) -> bool {
        self.remove(node, client.number);
        let clients = self.nodes.entry(node.clone()).or_default();
        if clients.len() >= MAX_PER_NODE {
            return false;
        }
        let address = client.udp.then(|| read_address(&client.address)).flatten();
        let user = UserDigest(client.user);
        clients.insert(client.number, RemoteClient { address, user });
        self.users.add(user, 1);
        if let Some(address) = address {
            self.by_address.entry(address).or_default().push(node.clone());
        }
        true
    }

    fn remove(&mut self, node: &NodeRun, number: u64) {
        let Some(clients) = self.nodes.get_mut(node) else { return };
        if let Some(client) = clients.remove(&number) {
            if clients.is_empty() {
                self.nodes.remove(node);
            }
            self.uncount(node, &client);
        }
    }

    fn forget(&mut self, node: &NodeRun) {
        for client in self.nodes.remove(node).into_iter().flat_map(HashMap::into_values) {
            self.uncount(node, &client);
        }
    }

    fn uncount(&mut self, node: &NodeRun, client: &RemoteClient) {
        self.users.subtract(&client.user, 1);
        let Some(address) = client.address else { return };
        if let Some(nodes) = self.by_address.get_mut(&address) {
            if let Some(at) = nodes.iter().position(|other| other == node) {
                nodes.remove(at);
            }
            if nodes.is_empty() {
                self.by_address.remove(&address);
            }
        }
    }
}

pub(super) fn read_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, port) = bytes.split_last_chunk()?;
    let ip = match ip.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(ip).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(*port)))
}
