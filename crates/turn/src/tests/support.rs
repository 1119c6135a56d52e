//! A node without sockets. Tests read the datagrams that it sends, and set its clock.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use stun_types::message::{MessageClass, Method};
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION};

use super::messages::{REALM, Response, SECRET, START, UDP, User, With, message};
use crate::shared::Shared;
use crate::{Client, Family, Io, Now, PeerFilter, Server, TurnSettings};
use waystation_config::{Config, Secret, TurnServerConfig};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_observe::metrics::Metrics;
use waystation_security::proxies::TrustedProxies;
use waystation_security::proxy_protocol::Policy;

/// The node's public addresses. Like those of peers, they are reserved for documentation.
pub const PUBLIC: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 200)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

pub const PORTS: usize = 20;

/// The address of a peer outside of the node.
pub fn peer(number: u8) -> SocketAddr {
    ([203, 0, 113, number], 4000).into()
}

/// A datagram from a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sent {
    ToClient(Client, Response),
    OnChannel(Client, u16, Vec<u8>),
    /// From a relayed port.
    ToPeer(u16, SocketAddr, Vec<u8>),
    /// From one relayed address to another, which belongs to that worker.
    ToWorker(usize, SocketAddr, SocketAddr, Vec<u8>),
    /// From a client with an allocation at that worker, through an address of another node.
    FromClient(usize, NodeRun, SocketAddr, SocketAddr, Vec<u8>),
    /// To the link of another node.
    ToNode(SocketAddr, Vec<u8>),
}

/// The open relayed ports, and the datagrams that were sent.
#[derive(Debug, Default)]
pub struct Sockets {
    pub open: HashSet<(Family, u16)>,
    /// Ports that another program uses.
    pub busy: HashSet<(Family, u16)>,
    /// The error of the system for all other ports, if it has one.
    pub error: Option<rustix::io::Errno>,
    pub sent: Vec<Sent>,
}

impl Io for Sockets {
    fn open(&mut self, family: Family, port: u16) -> io::Result<()> {
        if self.busy.contains(&(family, port)) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.error.map_or(Ok(()), Err)?;
        assert!(self.open.insert((family, port)), "port {port} is open already");
        Ok(())
    }

    fn close(&mut self, family: Family, port: u16) {
        assert!(self.open.remove(&(family, port)), "port {port} is not open");
    }

    fn to_client(&mut self, client: Client, message: &[u8]) {
        self.sent.push(Sent::ToClient(client, Response(message.to_vec())));
    }

    fn channel_to_client(&mut self, client: Client, channel: u16, data: &[u8]) {
        self.sent.push(Sent::OnChannel(client, channel, data.to_vec()));
    }

    fn to_peer(&mut self, family: Family, port: u16, peer: SocketAddr, data: &[u8]) {
        assert!(self.open.contains(&(family, port)) && Family::of(peer.ip()) == family);
        self.sent.push(Sent::ToPeer(port, peer, data.to_vec()));
    }

    fn to_worker(&mut self, worker: usize, node: Option<&NodeRun>, from: SocketAddr, to: SocketAddr, data: &[u8]) {
        self.sent.push(match node {
            Some(node) => Sent::FromClient(worker, node.clone(), from, to, data.to_vec()),
            None => Sent::ToWorker(worker, from, to, data.to_vec()),
        });
    }

    fn to_node(&mut self, link: SocketAddr, datagram: &[u8]) {
        self.sent.push(Sent::ToNode(link, datagram.to_vec()));
    }
}

/// A node with two workers.
pub struct Node {
    pub shared: Arc<Shared>,
    pub workers: Vec<Server>,
    pub sockets: Sockets,
    pub now: Now,
    /// The transaction id of the last request. No two nodes of a test may use the same.
    pub transactions: u128,
}

impl Node {
    pub fn new() -> Self {
        Self::with(|_| {})
    }

    pub fn with(change: impl FnOnce(&mut TurnSettings)) -> Self {
        let mut settings = settings();
        change(&mut settings);
        let shared = Arc::new(Shared::new(settings, Metrics::new(), 2));
        let workers = (0..2).map(|index| Server::new(index, shared.clone())).collect();
        let now = Now { monotonic: Millis(5_000), wall: Millis(START * 1000) };
        Self { shared, workers, sockets: Sockets::default(), now, transactions: 1 }
    }

    pub fn pass(&mut self, seconds: u64) {
        let time = Duration::from_secs(seconds);
        self.now = Now { monotonic: self.now.monotonic.plus(time), wall: self.now.wall.plus(time) };
    }

    pub fn sweep(&mut self) {
        for worker in &mut self.workers {
            while !worker.sweep(self.now, &mut self.sockets) {}
        }
        self.shared.sweep(self.now.monotonic);
    }

    /// Returns the datagrams that are sent in response to one of a client.
    pub fn receive(&mut self, user: &User, bytes: &[u8]) -> Vec<Sent> {
        self.workers[user.worker].receive(user.client, bytes, self.now, &mut self.sockets);
        std::mem::take(&mut self.sockets.sent)
    }

    /// Returns the datagrams that are sent in response to one of a peer to a relayed address.
    pub fn receive_from_peer(&mut self, relay: SocketAddr, peer: SocketAddr, data: &[u8]) -> Vec<Sent> {
        let worker = self.shared.worker_of(relay).unwrap_or(0);
        self.workers[worker].receive_from_peer(relay, peer, data, self.now, &mut self.sockets);
        std::mem::take(&mut self.sockets.sent)
    }

    /// Returns the datagrams that are sent in response to one of another node to this worker.
    pub fn receive_from_node(&mut self, worker: usize, datagram: &[u8]) -> Vec<Sent> {
        self.workers[worker].receive_from_node(&mut datagram.to_vec(), self.now, &mut self.sockets);
        std::mem::take(&mut self.sockets.sent)
    }

    pub fn signed(&mut self, user: &User, method: Method, attributes: &[With<'_>]) -> Vec<u8> {
        self.transactions += 1;
        let nonce = self.shared.nonces.make(user.client.address, self.now.wall);
        user.sign(message(MessageClass::Request, method, self.transactions, attributes), &nonce)
    }

    pub fn response(&mut self, user: &User, request: &[u8]) -> Option<Response> {
        let mut sent = self.receive(user, request);
        let response = sent.pop()?;
        assert!(sent.is_empty(), "{sent:?}");
        match response {
            Sent::ToClient(client, response) if client == user.client => Some(response),
            other => panic!("{other:?} is no answer"),
        }
    }

    /// The response to a request with valid credentials, which is always signed.
    pub fn ask(&mut self, user: &User, method: Method, attributes: &[With<'_>]) -> Response {
        let request = self.signed(user, method, attributes);
        let response = self.response(user, &request).unwrap();
        assert!(response.message().validate_integrity_with_key(&user.key).is_ok());
        response
    }

    pub fn allocate(&mut self, user: &User) -> SocketAddr {
        let response = self.ask(user, ALLOCATE, &[UDP]);
        assert_eq!(response.error(), None);
        response.relayed()[0]
    }

    pub fn permit(&mut self, user: &User, peer: SocketAddr) {
        assert_eq!(self.ask(user, CREATE_PERMISSION, &[With::Peer(peer)]).error(), None);
    }

    pub fn bind(&mut self, user: &User, channel: u16, peer: SocketAddr) {
        assert_eq!(self.ask(user, CHANNEL_BIND, &[With::Channel(channel), With::Peer(peer)]).error(), None);
    }

    /// Checks that no socket, allocation or count is left, and no port is missing.
    pub fn assert_idle(&self) {
        assert!(self.sockets.open.is_empty(), "{:?}", self.sockets.open);
        assert_eq!((self.shared.quota.allocations(), self.shared.metrics.turn.allocations.get()), (0, 0));
        for worker in &self.workers {
            assert!(worker.allocations.is_empty() && worker.clients.iter().all(|clients| clients.is_empty()));
        }
        for ports in &self.shared.ports {
            let free: Vec<_> = std::iter::from_fn(|| ports.take()).collect();
            assert_eq!(free.len(), self.shared.settings.config.ports.len());
        }
        assert!(self.shared.own_clients.is_empty());
    }
}

static CONFIG: LazyLock<TurnServerConfig> = LazyLock::new(|| Config::from_pairs([]).unwrap().turn.server.unwrap());

fn settings() -> TurnSettings {
    TurnSettings {
        config: TurnServerConfig {
            realm: REALM.to_owned(),
            ports: 50_000..=50_019,
            allocations: 100,
            user_allocations: 100,
            address_allocations: 100,
            address_rate: NonZeroU32::new(1_000_000).unwrap(),
            ..CONFIG.clone()
        },
        listen: [Some(Ipv4Addr::UNSPECIFIED.into()), Some(Ipv6Addr::UNSPECIFIED.into())],
        udp_port: 3478,
        tcp_port: 3478,
        shared_port: None,
        proxies: TrustedProxies::default(),
        proxy_protocol: Policy::Refused,
        public: PUBLIC.map(Some),
        secret: Secret::new(SECRET),
        nonce_key: [7; 32],
        peers: PeerFilter {
            allowed: vec!["203.0.113.0/24".parse().unwrap(), "2001:db8::/32".parse().unwrap()],
            denied: Vec::new(),
        },
        link: None,
        // With this many, no two addresses share a budget by chance.
        tracked_addresses: usize::MAX,
        headroom: None,
        workers: NonZeroUsize::MIN,
    }
}
