//! Clients, and where their datagrams come in.

use std::hash::{Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

use waystation_domain::ids::NodeRun;

/// The transport between a client and the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Transport {
    /// UDP.
    Udp,
    /// TCP without encryption.
    Tcp,
    /// TLS over TCP.
    Tls,
}

/// A client, identified by the 5-tuple.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Client {
    /// The address from which it sends.
    pub address: SocketAddr,
    /// The address of this node to which it sends datagrams, if that is known. It is not needed for connections.
    pub server: IpAddr,
    /// The transport of the 5-tuple.
    pub transport: Transport,
    /// The number of its TCP or TLS connection; 0 over UDP.
    pub stream: u64,
}

impl Client {
    /// A client that sends datagrams from `address` to `server`.
    #[must_use]
    pub const fn over_udp(address: SocketAddr, server: IpAddr) -> Self {
        Self { address, server, transport: Transport::Udp, stream: 0 }
    }
}

impl Hash for Client {
    /// Hashes the address only: two clients rarely share it, and each datagram needs a look-up.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.address.hash(state);
    }
}

/// Where the datagrams of a client come in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ingress {
    Here,
    /// At this address of another node, which hands the datagrams over.
    Node(NodeRun, SocketAddr),
}
