//! The TURN server (RFC 8656, with STUN by RFC 8489): relays datagrams for clients that no peer can reach directly.
//!
//! | module | job |
//! | --- | --- |
//! | `server` | the protocol, without sockets: takes datagrams and the time, and calls [`Io`] |
//! | `client`, `socket_io` | clients, and the interface to sockets and clocks |
//! | `family`, `direction` | address families, and the directions of data |
//! | `requests` | authentication, Binding, and changes of an allocation |
//! | `classic` | Binding requests of RFC 3489 |
//! | `allocate`, `failure` | the Allocate request, and whose fault it is if it fails |
//! | `responses` | successes and errors |
//! | `refusal` | the reasons for refusals and drops |
//! | `relay` | data between clients and peers |
//! | `handover` | datagrams between the TURN servers of two nodes |
//! | `allocation` | one allocation: relayed addresses, permissions, channels |
//! | `auth`, `integrity`, `nonce` | credentials, signatures, and nonces that take no memory |
//! | `replays` | detection of replayed requests |
//! | `peer_filter`, `route`, `interfaces` | allowed peers, the way to them, and the addresses of this machine |
//! | `addresses` | the public addresses, and those behind NAT |
//! | `ports`, `quota` | relayed ports and limits, shared by all workers |
//! | `control` | lists and ends allocations for operators |
//! | `nodes`, `server_info` | the other nodes, their TURN servers, and the link to them |
//! | `look_ups`, `deferred`, `queries` | users and clients at other nodes, found by the cluster's index |
//! | `own_clients` | this node's clients, and their listings in the index |
//! | `worker` | the workers: their allocations and sockets |
//! | `event_loop`, `readable` | the thread of a worker, which reads its sockets |
//! | `buffers`, `send_queue` | datagrams that are read and sent by few system calls |
//! | `udp_socket`, `bind` | UDP sockets |
//! | `listen` | the ports for clients |
//! | `accept`, `stream`, `outbox`, `paced` | clients over TCP and TLS |
//!
//! Each worker is a thread with allocations of its own, so threads rarely wait for each other. The kernel delivers all
//! datagrams of a client to the same worker (`SO_REUSEPORT`).

mod accept;
mod addresses;
mod allocate;
mod allocation;
mod auth;
mod bind;
mod buffers;
mod classic;
mod client;
mod control;
mod deferred;
mod direction;
mod event_loop;
mod failure;
mod family;
mod handover;
mod integrity;
mod interfaces;
mod listen;
mod look_ups;
mod nodes;
mod nonce;
mod outbox;
mod own_clients;
mod paced;
mod peer_filter;
mod ports;
mod queries;
mod quota;
mod readable;
mod refusal;
mod relay;
mod replays;
mod requests;
mod responses;
mod route;
mod send_queue;
mod server;
mod server_info;
mod settings;
mod shared;
mod socket_io;
mod sorted_map;
mod stream;
#[cfg(test)]
mod tests;
mod udp_socket;
mod worker;

use std::collections::BTreeSet;
use std::io;
use std::iter::repeat_with;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use waystation_cluster::Cluster;
use waystation_cluster::membership::Membership;
use waystation_cluster::view::View;
use waystation_config::Secret;
use waystation_config::TurnServerConfig;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::bind_error;
use waystation_runtime::listener::{Socket, TlsPort};
use waystation_runtime::supervisor::Supervisor;
use waystation_security::blocklist::Blocklist;

pub use client::{Client, Transport};
pub use control::{AllocationInfo, Selector, Unresponsive};
pub use family::Family;
use listen::ClientPorts;
pub use listen::ServerError;
use nodes::Windows;
pub use peer_filter::PeerFilter;
// For fuzz targets.
pub use server::Server;
pub use server_info::ServerInfo;
pub use settings::{LinkSettings, NodeCertificates, TurnSettings};
use shared::Shared;
pub use socket_io::{Io, Now};
use worker::Workers;

/// How often expired allocations are ended.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// A running TURN server.
#[derive(Clone)]
pub struct TurnServer {
    shared: Arc<Shared>,
    /// The workers end with the node's tasks.
    workers: Weak<Workers>,
    /// The port for clients over UDP.
    pub udp_port: u16,
    /// The port for clients over TCP.
    pub tcp_port: u16,
    /// The port for clients over TLS.
    pub tls_port: Option<u16>,
    /// The address of the link for other nodes, if it is open.
    pub link: Option<SocketAddr>,
}

impl TurnServer {
    /// Opens the ports for clients and for other nodes, and starts the workers.
    ///
    /// # Errors
    /// If a port for clients cannot be opened. Without the link, data for clients of other nodes uses their public
    /// addresses.
    pub fn start(settings: TurnSettings, metrics: Arc<Metrics>, supervisor: &Supervisor) -> Result<Self, ServerError> {
        let workers = settings.workers.get();
        let ClientPorts { udp_port, tcp_port, tls_port, sockets, listeners } = ClientPorts::open(&settings)?;
        let link = settings.link.as_ref().and_then(|link| {
            let failed = |error: &io::Error| {
                tracing::warn!(
                    address = %link.listen,
                    error = bind_error::explain(link.listen, error),
                    "cannot open RELAY_TURN_LINK_ADDR: data between TURN clients of this node and of others uses their \
                     public addresses"
                );
            };
            bind::open_links(link.listen, workers).inspect_err(failed).ok()
        });
        let (link, links) = link.unzip();
        let links = links.into_iter().flatten().map(|link| (Some(link.receiver), Some(link.sender)));
        let (receivers, senders): (Vec<_>, Vec<_>) = links.chain(repeat_with(|| (None, None))).take(workers).unzip();
        let shared = Arc::new(Shared::new(settings, metrics, workers));
        if let Err(error) = shared.read_own_ips() {
            tracing::warn!(
                %error,
                "cannot read the addresses of this machine's interfaces: TURN clients may reach its ports at those that are not \
                 public; allow the node netlink sockets"
            );
            // This finds out without them whether the machine has the public addresses.
            shared.set_public(shared.public());
        }
        let workers = Arc::new(Workers::new(shared.clone(), sockets.into_iter().zip(senders))?);
        // Nothing can fail after this, so the server starts as a whole or not at all.
        event_loop::start(&workers, receivers)?.into_iter().for_each(|thread| thread.supervise(supervisor));
        for listener in listeners {
            let accepting = accept::accept(workers.clone(), listener, supervisor.clone());
            supervisor.spawn_until_stopped("TURN connections", accepting);
        }
        supervisor.spawn_quiet_until_stopped(workers.clone().follow_keys());
        let all = workers.clone();
        supervisor.spawn_until_stopped("TURN expiry", async move {
            loop {
                tokio::time::sleep(SWEEP_INTERVAL).await;
                all.sweep().await;
                // If this fails, the addresses of the last sweep stay in use.
                let _ = all.shared.read_own_ips();
            }
        });
        Ok(Self { shared, workers: Arc::downgrade(&workers), udp_port, tcp_port, tls_port, link })
    }

    /// Serves a client whose connection the node's TLS port has accepted, until it ends. Nothing of the client's first
    /// message may have been consumed.
    pub fn serve(&self, socket: Socket, client: SocketAddr) -> impl Future<Output = ()> + Send + use<> {
        let workers = self.workers.upgrade();
        async move {
            if let Some(workers) = workers {
                accept::adopt(&workers, socket, client).await;
            }
        }
    }

    /// Joins the TURN servers of the cluster's other nodes. Clients reach this server as `info` says, if it has a
    /// public address now. Other nodes reach its link at the address that `link` finds in a view, if they can.
    pub fn join(
        &self,
        cluster: &Cluster,
        membership: Membership,
        info: impl Fn(&Self) -> Option<ServerInfo> + Send + Sync + 'static,
        link: Option<impl Fn(&View) -> SocketAddr + Send + Sync + 'static>,
        supervisor: &Supervisor,
    ) {
        let shared = &self.shared;
        // The handler is set before the metadata is published, because other nodes send frames once they read it.
        cluster
            .services
            .turn
            .fill(Arc::new(queries::Responder { shared: shared.clone(), links: cluster.links.clone() }));
        shared.own_clients.list_in(cluster.index.clone());
        let (sender, questions) = mpsc::channel(queries::MAX_QUESTIONS);
        shared.questions.get_or_init(|| sender);
        let has_link = link.is_some();
        let server = self.clone();
        let entries = move |view: &View| {
            let (public, link) = (server.public_ips(), link.as_ref().map(|link| link(view)));
            [
                (nodes::LINK_INFO_KEY, link.map(|link| nodes::published_link(&server.shared.settings, public, link))),
                (nodes::SERVER_INFO_KEY, info(&server).map(|info| info.to_text())),
            ]
        };
        let updated = shared.clone();
        let mut windows = Windows::default();
        let update = move |view: &View| updated.follow(view, has_link, &mut windows, time::monotonic());
        let shared = shared.clone();
        let workers = self.workers.clone();
        let cluster = cluster.clone();
        supervisor.spawn_until_stopped("TURN cluster", async move {
            let following = nodes::follow(membership, entries, &shared.public_changed, update);
            tokio::join!(following, queries::run(questions, &shared, workers, cluster));
        });
    }

    /// Accepts credentials that are signed with `secret` too, while the nodes replace theirs. Only the first call has an
    /// effect.
    pub fn accept_secondary(&self, secret: Secret) {
        let _ = self.shared.secondary_secret.set(secret);
    }

    /// Serves clients with TLS by the certificates of the node, unless this server has one of its own. Only the first
    /// call has an effect.
    pub fn use_certificates(&self, certificates: NodeCertificates) {
        self.shared.node_certificates.get_or_init(|| certificates);
    }

    /// The node's TLS port for all clients, if it has one.
    #[must_use]
    pub fn shared_port(&self) -> Option<&TlsPort> {
        self.shared.settings.shared_port.as_ref()
    }

    /// The public addresses, IPv4 and IPv6.
    #[must_use]
    pub fn public_ips(&self) -> [Option<IpAddr>; 2] {
        self.shared.public()
    }

    /// Makes allocations at other public addresses from now on, and ends those at the former ones.
    pub fn move_to(&self, public: [Option<IpAddr>; 2]) {
        if let Some(workers) = self.workers.upgrade() {
            workers.move_to(public);
        }
    }

    /// Closes the ports of the node's `services` to clients, with those of this server, and tells the other nodes of
    /// them. Until then, all ports of this machine are closed.
    pub async fn close_ports(&self, services: Vec<SocketAddr>, membership: &Membership) {
        let shared_port = self.shared_port().map(|shared| shared.listen.port());
        let for_clients = [Some(self.udp_port), Some(self.tcp_port), self.tls_port, shared_port];
        let ports = |is_wanted: fn(&&SocketAddr) -> bool| -> BTreeSet<u16> {
            let of_services = services.iter().chain(&self.link).filter(is_wanted).map(SocketAddr::port);
            of_services.chain(for_clients.into_iter().flatten()).collect()
        };
        self.shared.own_ports.get_or_init(|| ports(|_| true).into_iter().collect());
        // A port on loopback is often a random one, which may be a relayed port at another node.
        let published: Vec<_> = ports(|address| !address.ip().is_loopback()).iter().map(u16::to_string).collect();
        if let Err(error) = membership.publish(nodes::PORTS_KEY, &published.join(" ")).await {
            tracing::warn!(%error, "could not tell the other nodes which ports of this one to close to their TURN clients");
        }
    }

    /// The server of another node to which clients can be redirected, if there is one.
    #[must_use]
    pub fn other_server(&self) -> Option<ServerInfo> {
        self.shared.nodes.load().open_server(|_| true).cloned()
    }

    /// The number of allocations.
    #[must_use]
    pub fn allocations(&self) -> usize {
        self.shared.quota.allocations()
    }

    /// The number of allocations whose clients have sent data within the last seconds.
    #[must_use]
    pub fn in_use(&self) -> usize {
        self.shared.in_use()
    }

    /// Lists allocations in the order of their first relayed addresses, beginning after `after`.
    ///
    /// # Errors
    /// [`Unresponsive`].
    pub async fn list(&self, after: Option<SocketAddr>, limit: usize) -> Result<Vec<AllocationInfo>, Unresponsive> {
        let workers = self.workers.upgrade().ok_or(Unresponsive)?;
        let described = self.relayed(after).filter_map(|(address, worker)| workers.all[worker].describe(address));
        Ok(described.take(limit).collect())
    }

    /// Ends allocations, and returns how many. Their clients may make new ones.
    ///
    /// # Errors
    /// [`Unresponsive`].
    pub async fn end(&self, which: &Selector) -> Result<usize, Unresponsive> {
        let workers = self.workers.upgrade().ok_or(Unresponsive)?;
        Ok(workers.all.iter().map(|worker| workers.run(worker, |server, io| server.end_selected(which, io))).sum())
    }

    /// Refuses allocations to the clients on this list.
    pub fn use_blocklist(&self, list: Arc<Blocklist>) {
        self.shared.blocklist.get_or_init(|| list);
    }

    /// Applies reloaded rates and quotas.
    pub fn reconfigure(&self, config: &TurnServerConfig) {
        self.shared.quota.reconfigure(config);
        self.shared.admission.set_address_limits(config.address_allocations, config.address_rate);
        self.shared.unauthenticated.set_rate(config.address_rate);
    }

    /// Refuses new allocations while `draining`. Existing ones continue.
    pub fn drain(&self, draining: bool) {
        self.shared.drain(draining);
    }

    /// Whether new allocations are refused because the node drains.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.shared.is_draining()
    }

    /// The relayed addresses after `after`, each with its worker.
    fn relayed(&self, after: Option<SocketAddr>) -> impl Iterator<Item = (SocketAddr, usize)> {
        let settings = &self.shared.settings;
        let addresses = move |ip| settings.config.ports.clone().map(move |port| SocketAddr::new(ip, port));
        let all = self.shared.public().into_iter().flatten().flat_map(addresses);
        let rest = all.filter(move |address| after.is_none_or(|after| *address > after));
        rest.filter_map(move |address| Some((address, self.shared.worker_of(address)?)))
    }
}
