//! Lets the addresses for TCP and for WebSocket share a port. libp2p would open it twice, and the kernel would deal the
//! connections out between the two by chance.

use libp2p::Multiaddr;
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;

/// An address to listen on: that of a TCP port, and the WebSocket part after it, if there is one.
#[derive(Debug, Clone)]
pub struct ListenAddress {
    pub tcp: Multiaddr,
    websocket: Option<Protocol<'static>>,
}

impl ListenAddress {
    pub fn new(address: &Multiaddr) -> Self {
        let mut tcp: Multiaddr = address.iter().filter(|part| !matches!(part, Protocol::P2p(_))).collect();
        let is_websocket = matches!(tcp.iter().last(), Some(Protocol::Ws(_)));
        let websocket = if is_websocket { tcp.pop() } else { None };
        Self { tcp, websocket }
    }

    /// Appends the WebSocket part, if there is one, to an address that the TCP transport has reported.
    fn complete(&self, reported: &Multiaddr) -> Multiaddr {
        reported.iter().chain(self.websocket.clone()).collect()
    }
}

/// The swarm's listeners, each with the one that has opened its port.
#[derive(Debug, Default)]
pub struct Ports(Vec<Listener>);

#[derive(Debug)]
struct Listener {
    id: ListenerId,
    opener: ListenerId,
    address: ListenAddress,
}

impl Ports {
    /// Returns the listener that has opened the port of `address`. Port 0 is another one each time.
    pub fn opener_of(&self, address: &ListenAddress) -> Option<ListenerId> {
        let is_fixed = address.tcp.iter().last() != Some(Protocol::Tcp(0));
        self.0.iter().find(|known| is_fixed && known.address.tcp == address.tcp).map(|known| known.opener)
    }

    pub fn add(&mut self, id: ListenerId, opener: ListenerId, address: ListenAddress) {
        self.0.push(Listener { id, opener, address });
    }

    /// Returns each listener on the port of `opener`, with its form of an address of that port.
    pub fn listeners(&self, opener: ListenerId, reported: &Multiaddr) -> Vec<(ListenerId, Multiaddr)> {
        let sharing = self.0.iter().filter(|known| known.opener == opener);
        sharing.map(|known| (known.id, known.address.complete(reported))).collect()
    }

    /// Returns the address of a connection to the port of `opener`. The swarm needs it before the first byte has arrived,
    /// so it says WebSocket only if the port is announced for nothing else.
    pub fn connection_address(&self, opener: ListenerId, reported: Multiaddr) -> Multiaddr {
        let sharing = self.0.iter().filter(|known| known.opener == opener);
        match sharing.min_by_key(|known| known.address.websocket.is_some()) {
            Some(listener) => listener.address.complete(&reported),
            None => reported,
        }
    }
}
