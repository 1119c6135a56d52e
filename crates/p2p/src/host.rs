//! Starts the libp2p relay of a node, and drains it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId};

use waystation_cluster::Cluster;
use waystation_cluster::membership::{GOSSIP_DELAY, Membership};
use waystation_config::Config;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::listener::{Socket, TlsPort};
use waystation_runtime::session_info::{PageQuery, SessionInfo};
use waystation_runtime::supervisor::Supervisor;
use waystation_security::admission::{Admission, AdmissionLimits};
use waystation_store::Records;

use super::address_checks;
use super::addresses::Addresses;
use super::admission::Gate;
use super::autonat::AutoNat;
use super::circuit::Circuits;
use super::connections::{Connections, OpenConnection};
use super::context::Context;
use super::directory::Directory;
use super::error::HostError;
use super::gif::GifSearch;
use super::gossip::Gossip;
use super::identity;
use super::ip::ip_of;
use super::listen::listen;
use super::mailbox::{Mailboxes, Serve};
use super::observed_addresses::ObservedAddresses;
use super::protocols::Protocols;
use super::rendezvous::{self, Rendezvous};
use super::shared_port::{self, Handover, SharedPort};
use super::streams::ConnectionLimits;
use super::swarm::swarm;
use super::swarm_task::SwarmTask;
use super::turn_credentials::{TurnCredentials, TurnCredentialsSettings};

/// While draining, peers are disconnected in 30 batches, 50 ms apart. This takes a second and a half, so that they do
/// not all reconnect to the other nodes at once.
const DRAIN_BATCHES: usize = 30;
const DRAIN_INTERVAL: Duration = Duration::from_millis(50);

/// Time for which a draining node with a shared peer id keeps a new connection, so that the peer can finish the request
/// for which it has come.
const DRAIN_GRACE: Duration = Duration::from_secs(5);

/// Time after a new reservation in which go-libp2p 0.47, and so kubo 0.40, takes no other at the same peer id. It would
/// be out of reach until then, so a draining node with a shared peer id keeps it.
const GO_BACKOFF: Duration = Duration::from_secs(3600);

/// Everything that the relay needs to start.
pub struct HostParts {
    /// Credentials for the TURN server; `None` if there is none.
    pub turn_credentials: Option<TurnCredentialsSettings>,
    /// The TLS port for clients, which peers reach by secure WebSocket; `None` if there is none.
    pub tls: Option<TlsPort>,
    /// The store for registrations and profiles.
    pub records: Arc<dyn Records>,
    /// The node's access to its cluster.
    pub cluster: Cluster,
    /// The node's membership in the cluster.
    pub membership: Membership,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// Runs the relay's tasks.
    pub supervisor: Supervisor,
    /// Peers are not served until this phase has ended.
    pub joining: JoinPhase,
}

/// The libp2p relay of a node; clones share it.
#[derive(Clone)]
pub struct Host {
    /// The relay's peer id.
    pub peer: PeerId,
    /// Addresses on which it listens, with the actual port numbers.
    pub listening: Arc<[Multiaddr]>,
    /// Addresses at which peers reach it.
    pub addresses: Arc<Addresses>,
    protocols: Protocols,
    admission: Arc<Admission>,
    handover: Handover,
}

impl Host {
    /// Opens the ports. Peers that connect wait until the node has joined its cluster: before that, it would deny the
    /// reservations and registrations at other nodes.
    ///
    /// # Errors
    /// [`HostError`].
    pub fn start(config: &Config, parts: HostParts) -> BoxFuture<'_, Result<Self, HostError>> {
        Box::pin(Self::open(config, parts))
    }

    async fn open(config: &Config, parts: HostParts) -> Result<Self, HostError> {
        let HostParts { turn_credentials, tls, records, cluster, membership, metrics, supervisor, joining } = parts;
        let p2p = &config.p2p;
        let context = Context { cluster, metrics, supervisor };
        let key = identity::open(config)?;
        let peer = key.public().to_peer_id();
        let addresses = Addresses::new(peer, &p2p.external, context.cluster.view.clone());
        let addresses = Arc::new(addresses.with_tls_port(tls.as_ref().and_then(shared_port::public_address)));
        let (connections, to_close) = Connections::new();
        let (autonat, to_dial) = AutoNat::new(config);
        let circuits = Circuits::new(config, key.clone(), addresses.clone(), context.clone());
        let gossip =
            (!p2p.gossip.topics.is_empty()).then(|| Gossip::start(config, connections.clone(), context.clone()));
        let admission = Arc::new(Admission::new(AdmissionLimits {
            connections: p2p.max_connections,
            connections_per_address: p2p.address_max_connections,
            requests_per_minute: p2p.address_rate,
            tracked_addresses: config.limits.tracked_addresses,
        }));
        let rendezvous = Rendezvous::open(config, records.clone(), context.clone()).await?;
        let protocols = Protocols {
            gate: Gate::new(config, admission.clone(), connections.clone(), rendezvous.clone(), context.clone()),
            circuits: circuits.clone(),
            rendezvous,
            directory: Directory::open(config, addresses.clone(), records, context.clone()).await?,
            turn_credentials: turn_credentials.map(|settings| TurnCredentials::new(settings, context.metrics.clone())),
            gossip,
            mailboxes: config.p2p_mailboxes.then(|| Mailboxes::new(&config.memory, circuits.clone())),
            gifs: GifSearch::start(config, context.clone())?,
            autonat: Arc::new(autonat),
            connections,
            context: context.clone(),
        };
        context.cluster.services.profiles.fill(protocols.directory.clone());
        let (info_key, needs) = rendezvous::node_info(p2p);
        if let Err(error) = membership.publish(info_key, needs).await {
            tracing::warn!(%error, "could not tell the other nodes that this one serves rendezvous");
        }
        let limits = ConnectionLimits {
            admission: admission.clone(),
            headroom: config.headroom("RELAY_P2P_MAX_CONNECTIONS", 1, 6 << 10),
            per_peer: p2p.peer_max_connections,
            blocklist: context.cluster.blocklist().clone(),
            metrics: context.metrics.clone(),
        };
        let (shared_port, handover) = SharedPort::new(tls.as_ref(), context.metrics.clone());
        let mut swarm = swarm(config, &key, limits, protocols.clone(), shared_port)?;
        let listening = listen(&mut swarm, config).await?;
        let mut task = SwarmTask {
            swarm,
            addresses: addresses.clone(),
            listening: listening.clone(),
            observed: ObservedAddresses::default(),
            membership,
            idle_timeout: p2p.idle_timeout,
            protocols: protocols.clone(),
            to_close,
            to_dial,
            dials: HashMap::new(),
        };
        task.update_addresses().await;
        tracing::info!("peer id: {peer}");
        address_checks::start(config, peer, &listening, addresses.clone(), &context);
        circuits.start();
        context.spawn_named("libp2p", async move {
            joining.ended().await;
            task.run().await;
        });
        Ok(Self { peer, listening: listening.into(), addresses, protocols, admission, handover })
    }

    /// The admissions of its peers.
    #[must_use]
    pub fn gate(&self) -> &Arc<Gate> {
        &self.protocols.gate
    }

    /// Applies reloaded limits.
    pub fn reconfigure(&self, config: &Config) {
        let Protocols { circuits, rendezvous, directory, turn_credentials, autonat, .. } = &self.protocols;
        self.admission.set_address_limits(config.p2p.address_max_connections, config.p2p.address_rate);
        self.gate().reconfigure(config);
        circuits.reconfigure(config);
        rendezvous.reconfigure(config);
        directory.reconfigure(config);
        autonat.reconfigure(config);
        turn_credentials.iter().for_each(|credentials| credentials.reconfigure(config));
    }

    /// Takes over a WebSocket of the TLS port for clients, whose handshake has been answered. `read` has the frames that
    /// were read from it since, as they arrived. The limits for libp2p peers apply, by the address of `client`.
    pub fn accept_websocket(&self, socket: Socket, read: Bytes, client: SocketAddr) {
        self.handover.send(socket, read, client);
    }

    /// Passes mailbox streams to `serve`. They wait for the first call, and later calls have no effect.
    pub fn serve_mailboxes(&self, serve: Serve) {
        drop(self.protocols.mailboxes.as_ref().map(|mailboxes| mailboxes.serve.set(serve)));
    }

    /// Drains the relay: it disconnects peers in batches, so that they go to another node. Peers with open circuits stay
    /// connected until these end. The cluster must have been told of the drain.
    pub fn drain(&self) {
        if !self.protocols.circuits.drain(true) {
            let this = self.clone();
            self.protocols.context.spawn(async move { this.disconnect_idle().await });
        }
    }

    /// Puts the relay back into service.
    pub fn undrain(&self) {
        self.protocols.circuits.drain(false);
    }

    /// Number of open circuits with an end at this node.
    #[must_use]
    pub fn circuits(&self) -> usize {
        self.protocols.circuits.open()
    }

    /// Lists the open connections. They are not split into parts, so `page.part` is ignored.
    #[must_use]
    pub fn sessions(&self, page: PageQuery) -> Vec<SessionInfo> {
        self.protocols.connections.list(page).into_iter().map(|open| self.session(open)).collect()
    }

    /// Lists the connections of the peer with this id.
    #[must_use]
    pub fn sessions_of(&self, peer: &str) -> Vec<SessionInfo> {
        let connections = peer.parse().map(|peer| self.protocols.connections.list_of(&peer)).unwrap_or_default();
        connections.into_iter().map(|open| self.session(open)).collect()
    }

    fn session(&self, OpenConnection { number, connection, since }: OpenConnection) -> SessionInfo {
        SessionInfo {
            number,
            name: connection.peer.to_base58(),
            mailbox: String::new(),
            address: ip_of(&connection.remote),
            polling: false,
            proven: true,
            sealed: true,
            since: Some(since),
            idle: None,
            queued: 0,
            relayed: Some(self.protocols.circuits.usage(&connection)),
        }
    }

    /// Closes a connection. Returns false if no connection has this number, or too many wait to be closed.
    #[must_use]
    pub fn disconnect(&self, number: u64) -> bool {
        self.protocols.connections.try_close(number)
    }

    /// Disconnects blocked peers, which ends their reservations and circuits.
    pub async fn end_blocked(&self) {
        let Protocols { connections, context, .. } = &self.protocols;
        for open in connections.all() {
            if open.connection.is_blocked(context.cluster.blocklist()) {
                connections.close(open.connection.id).await;
            } else if open.connection.subject().is_some_and(|subject| context.cluster.blocklist().has(subject)) {
                open.connection.review_admission();
            }
        }
    }

    /// Disconnects peers that have no circuit, until the relay is no longer draining.
    async fn disconnect_idle(&self) {
        // A node that does not know of the drain yet would give them addresses of this one with their new reservation.
        tokio::time::sleep(GOSSIP_DELAY).await;
        let mut batch = None;
        while self.protocols.circuits.is_draining() {
            let idle = self.to_disconnect();
            let batch = *batch.get_or_insert(idle.len().div_ceil(DRAIN_BATCHES));
            for connection in idle.into_iter().take(batch.max(1)) {
                self.protocols.connections.close(connection).await;
            }
            tokio::time::sleep(DRAIN_INTERVAL).await;
        }
    }

    /// The connections that a drain ends now. A peer without a reservation turns to another node when it is refused,
    /// but not if that has the same peer id: libp2p dials no peer to which it is connected.
    fn to_disconnect(&self) -> Vec<ConnectionId> {
        if !self.addresses.is_id_shared() {
            return self.protocols.circuits.idle_connections();
        }
        let now = time::now();
        let may_go = |open: &OpenConnection| {
            let usage = self.protocols.circuits.usage(&open.connection);
            let backs_off = usage.reserved && open.connection.is_named_go_libp2p.load(Ordering::Relaxed);
            usage.circuits == 0 && now.since(open.since) >= if backs_off { GO_BACKOFF } else { DRAIN_GRACE }
        };
        self.protocols.connections.all().into_iter().filter(may_go).map(|open| open.connection.id).collect()
    }
}
