//! Circuit relay version 2: peers that cannot be reached directly reserve at this node, and others reach them by
//! circuits.
//!
//! A reservation is presence: the node tells its cluster that it holds the peer. A peer may ask any node for a circuit.
//! The half that leads to the target is at the same node, at the node that holds the target
//! ([`waystation_cluster::links`]), or in a federated cluster ([`waystation_cluster::federation_api`]); a single call connects
//! it. The crate libp2p-relay is not used, because it joins only connections of one process.
//!
//! - `hop` and `stop` are the two protocols of the specification: `hop` handles the requests of peers, `stop` offers
//!   circuits to their targets.
//! - `reserve` grants and removes reservations, `quota` limits circuits, and `splice` copies their data.
//! - `backlog` keeps the data that waits for slow readers within the memory.
//! - `refusal` has the reasons to refuse either, and `span` traces the opening of a circuit.

mod backlog;
mod federation;
mod hop;
mod quota;
mod refusal;
mod remote;
mod reservations;
mod reserve;
mod span;
mod splice;
mod stop;
mod throttle;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use libp2p::identity::Keypair;
use libp2p::swarm::ConnectionId;
use libp2p::{PeerId, StreamProtocol};
use parking_lot::Mutex;

use waystation_config::{Config, P2pConfig, ReservationPeers};
use waystation_domain::address::AddressKey;
use waystation_runtime::session_info::RelayUsage;
use waystation_security::limiter::AddressLimiter;
use waystation_wire::p2p::circuit::Status;

use super::addresses::Addresses;
use super::context::Context;
use super::streams::{Connection, ConnectionFuture};

use backlog::Backlog;
use federation::FederatedCircuits;
use quota::{CircuitPermit, CircuitQuota, Endpoints, Origin};
use refusal::{CircuitRefusal, Refused};
use reservations::Reservations;
use splice::CircuitLimits;

/// The protocol by which peers ask the relay for reservations and circuits.
pub const HOP: StreamProtocol = StreamProtocol::new("/libp2p/circuit/relay/0.2.0/hop");

/// The reservations and circuits of one node; clones share them.
#[derive(Clone)]
pub struct Circuits {
    inner: Arc<Inner>,
}

struct Inner {
    key: Keypair,
    config: ArcSwap<P2pConfig>,
    /// Trusted peers. Only the limits of the whole node apply to them.
    trusted: HashSet<PeerId>,
    reservation_peers: ReservationPeers,
    addresses: Arc<Addresses>,
    reservations: Mutex<Reservations>,
    quota: CircuitQuota,
    backlog: Backlog,
    requests: AddressLimiter,
    federation: FederatedCircuits,
    draining: AtomicBool,
    context: Context,
}

impl Circuits {
    /// Starts without reservations and circuits. `key` is the relay's.
    #[must_use]
    pub fn new(config: &Config, key: Keypair, addresses: Arc<Addresses>, context: Context) -> Self {
        let reservation_peers = config.reservation_peers.clone();
        let total_bytes = config.memory.total_bytes.unwrap_or(usize::MAX);
        let backlog = Backlog::new(move || waystation_platform::memory::spare(total_bytes));
        backlog.configure(config);
        let (config, tracked) = (config.p2p.clone(), config.limits.tracked_addresses);
        Self {
            inner: Arc::new(Inner {
                key,
                reservation_peers,
                addresses,
                reservations: Mutex::new(Reservations::new(&config)),
                quota: CircuitQuota::new(context.metrics.p2p.circuits.clone()),
                backlog,
                requests: AddressLimiter::per_minute(config.address_rate, tracked),
                federation: FederatedCircuits::new(context.clone()),
                trusted: config.trusted.iter().copied().collect(),
                config: ArcSwap::from_pointee(config),
                draining: AtomicBool::new(false),
                context,
            }),
        }
    }

    /// Applies reloaded limits.
    pub fn reconfigure(&self, config: &Config) {
        self.inner.config.store(Arc::new(config.p2p.clone()));
        self.inner.backlog.configure(config);
        self.inner.requests.set_rate(config.p2p.address_rate);
        self.inner.reservations.lock().set_limits(&config.p2p);
    }

    /// Accepts circuits from other nodes, and removes reservations that are no longer allowed, until the node stops.
    pub fn start(&self) {
        self.inner.context.cluster.links.set_circuit_handler(Arc::new(self.clone()));
        let inner = self.inner.clone();
        self.inner.context.spawn_named("circuit backlog", async move { inner.backlog.shed().await });
        if let Some(file) = &self.inner.reservation_peers.file {
            let (this, mut changes) = (self.clone(), file.changes());
            self.inner.context.spawn(async move {
                while changes.changed().await.is_ok() {
                    this.remove_unlisted();
                }
            });
        }
    }

    /// Runs a circuit in the connection's own task or, if the connection has ended, in a task of its own.
    fn spawn_on(&self, connection: &Connection, circuit: ConnectionFuture) {
        if let Err(circuit) = connection.spawn(circuit) {
            self.inner.context.spawn(circuit);
        }
    }

    pub(crate) fn backlog(&self) -> &Backlog {
        &self.inner.backlog
    }

    /// Starts or ends draining, and returns whether the node was draining before.
    pub fn drain(&self, on: bool) -> bool {
        self.inner.draining.swap(on, Ordering::Relaxed)
    }

    /// Whether the node is draining.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.inner.draining.load(Ordering::Relaxed)
    }

    /// Whether the node refuses reservations and circuits, so that peers turn to another node. If that has the same peer
    /// id, they would take the refusal for that of all nodes. So they are served, and then disconnected.
    fn sends_peers_away(&self) -> bool {
        self.is_draining() && !self.inner.addresses.is_id_shared()
    }

    /// Connections that have a reservation and no circuit.
    #[must_use]
    pub fn idle_connections(&self) -> Vec<ConnectionId> {
        let reservations = self.inner.reservations.lock();
        let idle = reservations.connections().filter(|connection| self.inner.quota.of_peer(&connection.peer) == 0);
        idle.map(|connection| connection.id).collect()
    }

    /// The reservation on this connection, and the circuits of its peer.
    #[must_use]
    pub fn usage(&self, connection: &Connection) -> RelayUsage {
        let reserved = self.inner.reservations.lock().has(&connection.peer, connection.id);
        RelayUsage { reserved, circuits: self.inner.quota.of_peer(&connection.peer) }
    }

    /// Number of open circuits with an end at this node.
    #[must_use]
    pub fn open(&self) -> usize {
        self.inner.quota.open()
    }

    /// The limits for a circuit between these peers: none if one of them is trusted.
    fn limits_between(&self, source: &PeerId, target: &PeerId) -> CircuitLimits {
        let trusted = self.inner.trusted.contains(source) || self.inner.trusted.contains(target);
        if trusted { CircuitLimits::default() } else { CircuitLimits::new(&self.inner.config.load()) }
    }

    /// Takes a permit for a circuit that is requested at `origin`.
    fn permit(&self, source: PeerId, target: PeerId, origin: Origin) -> Result<CircuitPermit, Refused> {
        let trusted = (self.inner.trusted.contains(&source), self.inner.trusted.contains(&target));
        let permit = self.inner.quota.acquire(&self.inner.config.load(), Endpoints { source, target, trusted, origin });
        let fitting = |permit: CircuitPermit| self.inner.backlog.admit(&permit.alive).then_some(permit);
        let permit = permit.and_then(|permit| fitting(permit).ok_or(CircuitRefusal::Memory));
        permit.map_err(|limit| (Status::ResourceLimitExceeded, limit))
    }

    /// The address to which the peer's use of the relay is charged; `None` if the peer is trusted.
    fn charged_address(&self, connection: &Connection) -> Option<AddressKey> {
        connection.limit_key().filter(|_| !self.inner.trusted.contains(&connection.peer))
    }
}
