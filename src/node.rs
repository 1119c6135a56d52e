//! Builds, starts and stops a node: everything that runs in one process. No other module knows every part. Parts are
//! stopped in the reverse order of their start.
//!
//! [`serve`] runs a node as the whole process, with its signals and its log. [`Node`] runs one inside another program:
//!
//! ```
//! use waystation::config::Config;
//! use waystation::node::Node;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // The system chooses the ports, and nothing is written to disk.
//! let config = Config::from_pairs([
//!     ("RELAY_LISTEN_ADDR", "127.0.0.1:0"),
//!     ("RELAY_ADMIN_ADDR", "127.0.0.1:0"),
//!     ("RELAY_GRPC_ADDR", "127.0.0.1:0"),
//!     ("RELAY_GOSSIP_ADDR", "127.0.0.1:0"),
//!     ("RELAY_STORAGE_BACKEND", "memory"),
//!     ("RELAY_P2P_ENABLED", "false"),
//!     ("RELAY_TURN_ENABLED", "false"),
//! ])?;
//! let node = Node::start(&config).await?;
//! println!("clients connect to ws://{}", node.public);
//! # tokio::net::TcpStream::connect(node.public).await?;
//! node.stop().await;
//! # Ok(())
//! # }
//! ```

mod backup_space;
mod data_dir;
mod database;
mod drain;
mod error;
mod evacuation;
mod federation;
mod identity;
mod load;
mod move_in;
mod noise_key;
mod open_files;
mod problems;
mod process;
mod record_sweep;
mod reload;
mod replaced_relays;
mod settings;
mod sighup;
mod startup_warnings;
mod stores;
mod turn;
mod used_noise_keys;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

use crate::cluster::membership::{Membership, MembershipConfig, Resolver};
use crate::cluster::partition::Partition;
use crate::cluster::{Cluster, ClusterSettings};
use crate::config::Config;
use crate::domain::ids::NodeRun;
use crate::edge::admin::{self, AdminParts};
use crate::edge::routes::{self, DeferredRoutes, MetricsAccess, Services};
use crate::edge::{Edge, EdgeSettings, Parts, accept};
use crate::federation::Federation;
use crate::mailbox::{MailboxParts, MailboxService};
use crate::observe::logs;
use crate::observe::metrics::Metrics;
use crate::p2p::{Host, HostParts};
use crate::runtime::drain_state::DrainState;
use crate::runtime::readiness::Readiness;
use crate::runtime::supervisor::Supervisor;
use crate::security::admission::Admission;
use crate::security::proxies::TrustedProxies;
use crate::security::tls::ClusterTls;
use crate::turn::TurnServer;
use crate::vault::VaultService;
use evacuation::Evacuation;
use load::LoadReport;
use move_in::MoveIn;
use problems::ProblemReport;
use problems::store::StoreCheck;
use stores::Stores;

pub use error::StartError;
pub use process::serve;

/// Time-out for the node's tasks to end after [`Node::stop`].
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Time-out for them after [`Node::abort`], when the operator does not want to wait.
const ABORT_TIMEOUT: Duration = Duration::from_millis(200);

/// A running node.
pub struct Node {
    /// Address of the port for clients.
    pub public: SocketAddr,
    /// Address of the admin port.
    pub admin: SocketAddr,
    /// Address of the separate port for metrics, if there is one.
    pub figures: Option<SocketAddr>,
    /// Connects the services to the other nodes of the cluster.
    pub cluster: Cluster,
    /// Gossip membership: which nodes of the cluster are alive.
    pub membership: Membership,
    /// Metrics of the node.
    pub metrics: Arc<Metrics>,
    /// The vault service.
    pub vault: VaultService,
    /// The mailbox service.
    pub mailbox: MailboxService,
    /// The service for libp2p peers, if it is enabled.
    pub p2p: Option<Host>,
    /// Its TURN server, if it has one.
    pub turn: Option<TurnServer>,
    /// Links to federated clusters, if federation is enabled.
    pub federation: Option<Federation>,
    /// Address of the port for federated clusters, if federation is enabled.
    pub federated: Option<SocketAddr>,
    /// Blocks traffic to chosen nodes, for tests and drills.
    pub cut: Partition,
    drain: DrainState,
    supervisor: Supervisor,
    closing: CancellationToken,
    /// Cancelled once the node serves clients; until then their requests wait.
    joined: CancellationToken,
    /// How long to look for other nodes before this one serves alone; `None` without seeds.
    join_timeout: Option<Duration>,
    drain_timeout: Duration,
    /// What the data directory has for the database.
    move_in: Option<Arc<MoveIn>>,
}

impl Node {
    /// Starts a node; its ports are open when this returns. A node with seeds first waits until it has met other nodes
    /// or `RELAY_JOIN_TIMEOUT_SECS` has passed. One with a database then moves the content of its data directory
    /// there. Until then clients can connect, and their requests wait.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        let node = Self::open(config).await?;
        node.join().await;
        Ok(node)
    }

    /// Opens a node's ports and its store. Clients wait until it has [joined](Self::join) its cluster.
    ///
    /// # Errors
    /// [`StartError`]; everything that had been started is stopped then.
    async fn open(config: &Config) -> Result<Self, StartError> {
        let (supervisor, cluster) = (Supervisor::new(), OnceLock::new());
        let opened = Self::open_with(config, supervisor.clone(), &cluster).await;
        if opened.is_err() {
            supervisor.stop(ABORT_TIMEOUT).await;
            // Otherwise the services would keep the store open, and no other node of this process could use it.
            cluster.get().into_iter().for_each(Cluster::clear);
        }
        opened
    }

    /// Waits for the other nodes of the cluster if there are seeds, moves in, then serves clients and other clusters.
    async fn join(&self) {
        if let Some(timeout) = self.join_timeout {
            self.membership.wait_for_nodes(timeout).await;
        }
        if let Some(move_in) = &self.move_in {
            move_in.run().await;
        }
        self.federation.iter().for_each(Federation::open);
        self.joined.cancel();
    }

    /// Stores the cluster in `started` as soon as it has started.
    async fn open_with(
        config: &Config,
        supervisor: Supervisor,
        started: &OnceLock<Cluster>,
    ) -> Result<Self, StartError> {
        let metrics = Metrics::new();
        metrics.refusals.set_values(config);
        metrics.refusal_log.set_values(config);
        metrics.node.set_build(config.cluster.cluster_id.to_string(), config.cluster.region.to_string());
        data_dir::check(config)?;
        let node = identity::node_id(config)?;
        let me = NodeRun { node, generation: identity::generation(config)? };
        let public_listener = listen("RELAY_LISTEN_ADDR", config.listen).await?;
        let metrics_listener = listen_if("RELAY_METRICS_ADDR", config.metrics.listen).await?;
        let node_listener = listen("RELAY_GRPC_ADDR", config.cluster.grpc).await?;
        let admin_listener = listen("RELAY_ADMIN_ADDR", config.admin.listen).await?;
        let federation_port = federation::bind(&config.federation)?;
        let (public, admin) = (public_listener.local_addr()?, admin_listener.local_addr()?);
        let figures = metrics_listener.as_ref().map(TcpListener::local_addr).transpose()?;
        let federated = federation_port.as_ref().map(TcpSocket::local_addr).transpose()?;

        let (joined, closing) = (CancellationToken::new(), CancellationToken::new());
        let admission = Arc::new(Admission::new(settings::admission(config)));
        let edge = Edge::new(Parts {
            settings: EdgeSettings::from(&config.limits),
            admission: admission.clone(),
            proxies: TrustedProxies {
                networks: config.trusted_proxies.clone(),
                header: config.client_ip_header.clone(),
            },
            metrics: metrics.clone(),
            supervisor: supervisor.clone(),
        });
        let (public_routes, metrics_routes) =
            (DeferredRoutes::new(metrics.clone()), DeferredRoutes::new(metrics.clone()));
        if let Some(listener) = metrics_listener {
            let edge = Edge::new(settings::metrics_port(&supervisor));
            supervisor.spawn("metrics port", accept::run(edge, listener, metrics_routes.router(), closing.clone()));
        }
        let accepting = accept::run(edge.clone(), public_listener, public_routes.router(), closing.clone());
        supervisor.spawn("public port", accepting);
        data_dir::prepare(config, &me.node).await?;
        replaced_relays::log_unread_files(config);
        let stores = Stores::open(config, &metrics).await?;
        let Stores { records, mailboxes, .. } = stores.clone();

        let secret = settings::cluster_secret(config)?;
        let noise = noise_key::responder(config, &secret)?;
        let cluster_id = config.cluster.cluster_id.clone();
        let tls = if secret.protects() { Some(ClusterTls::new(&secret, &cluster_id, &me.node)?) } else { None };
        let cut = Partition::default();
        let joining = MembershipConfig {
            cluster: config.cluster.clone(),
            me: me.clone(),
            grpc: node_listener.local_addr()?,
            shared_store: stores.shared_id()?,
            resolver: Resolver::default(),
        };
        let membership = Membership::start(joining, &secret, cut.clone(), metrics.clone(), &supervisor).await?;
        let (turn, turn_credentials) = turn::start(config, &secret, &metrics, &supervisor)?;
        let settings = ClusterSettings {
            me,
            cluster: cluster_id,
            tls,
            grace: config.vault.reconnect_grace,
            partition: cut.clone(),
        };
        let cluster = Cluster::start(settings, membership.watch(), records.clone(), &metrics, &supervisor);
        started.get_or_init(|| cluster.clone());
        metrics.node.set_store(cluster.store.to_string(), stores.backend());
        if let Some(turn) = &turn {
            turn::join(config, turn, &cluster, &membership, &supervisor);
        }
        let links = cluster.links.clone();
        supervisor.spawn("node-to-node port", async move { links.serve(node_listener).await });

        let vault =
            VaultService::new(config.vault.clone(), cluster.clone(), admission, metrics.clone(), supervisor.clone());
        vault.start(config)?;
        let parts = MailboxParts {
            store: mailboxes.clone(),
            records: records.clone(),
            noise: noise.clone(),
            cluster: cluster.clone(),
            metrics: metrics.clone(),
            supervisor: supervisor.clone(),
        };
        let mailbox = MailboxService::new(config, parts);
        mailbox.start().await;
        if let Some(database) = stores.database.clone() {
            let following = database::follow_recoveries(database, cluster.clone(), mailbox.clone());
            supervisor.spawn_until_stopped("database recoveries", following);
        }
        let move_in = MoveIn::prepare(&stores, &cluster, &mailbox, &metrics).await?;
        let p2p = if config.p2p.enabled {
            let parts = HostParts {
                turn_credentials,
                records: stores.own_records.clone(),
                cluster: cluster.clone(),
                membership: membership.clone(),
                metrics: metrics.clone(),
                supervisor: supervisor.clone(),
                joined: joined.clone(),
            };
            Some(Host::start(config, parts).await?)
        } else {
            None
        };
        let load = LoadReport {
            membership: membership.clone(),
            mailboxes,
            disk: stores.disk.clone(),
            is_store_shared: cluster.is_store_shared(),
            metrics: metrics.clone(),
            storage_max: config.mailbox.total_bytes,
            closing: closing.clone(),
        };
        supervisor.spawn_until_stopped("load report", load.run());
        let federation = match federation_port {
            Some(port) => Some(federation::start(config, &cluster, &membership, records, port, &metrics, &supervisor)?),
            None => None,
        };
        let store_check = StoreCheck { stores: stores.clone(), metrics: metrics.clone() };
        let report = ProblemReport::new(config, store_check.clone(), membership.clone(), federation.clone());
        supervisor.spawn_until_stopped("problem report", report.run());
        supervisor.spawn(reload::TASK, reload::watch(reload::files(config), metrics.clone(), supervisor.clone()));
        if let Ok(store) = stores.blobs_on_disk() {
            supervisor.spawn_quiet_until_stopped(backup_space::watch(config, store));
        }
        supervisor.spawn(record_sweep::TASK, record_sweep::run(stores.clone(), supervisor.clone()));

        let drain = DrainState::default();
        let readiness = Readiness::new(joined.clone(), drain.clone());
        let services = Services {
            edge: edge.clone(),
            vault: vault.clone(),
            mailbox: mailbox.clone(),
            joined: joined.clone(),
            readiness: readiness.clone(),
            noise_public_key: noise.key().public_text().into(),
            metrics_access: MetricsAccess { public: config.metrics.public, token: config.metrics.token.clone() },
        };
        metrics_routes.set(routes::private(services.clone()));
        public_routes.set(routes::public(services, config.cors_origins.clone()));
        let task = drain::DrainTask {
            drain: drain.clone(),
            delay: config.drain_delay,
            edge,
            membership: membership.clone(),
            vault: vault.clone(),
            mailbox: mailbox.clone(),
            p2p: p2p.clone(),
            turn: turn.clone(),
            federation: federation.clone(),
            cluster: cluster.clone(),
            evacuation: Evacuation::start(&cluster, &mailbox, &stores, &drain),
            move_in: move_in.clone(),
            metrics: metrics.clone(),
            closing: closing.clone(),
        };
        supervisor.spawn_until_stopped("leaving service", task.run());
        let parts = AdminParts {
            config: config.clone(),
            listen: public,
            log: logs::installed(),
            cluster: cluster.clone(),
            membership: membership.clone(),
            vault: vault.clone(),
            mailbox: mailbox.clone(),
            p2p: p2p.clone(),
            turn: turn.clone(),
            federation: federation.clone(),
            drain: drain.clone(),
            readiness,
            metrics: metrics.clone(),
            supervisor: supervisor.clone(),
            store: stores.blobs_on_disk(),
            check_store: Arc::new(move || _ = store_check.check()),
            store_status: database::status(stores, &cluster, move_in.clone()),
            identity_files: settings::identity_files(config),
        };
        supervisor.spawn("operators' port", admin::serve(parts, admin_listener));
        Ok(Self {
            public,
            admin,
            figures,
            cluster,
            membership,
            metrics,
            vault,
            mailbox,
            p2p,
            turn,
            federation,
            federated,
            cut,
            drain,
            supervisor,
            closing,
            joined,
            join_timeout: (!config.cluster.seeds.is_empty()).then_some(config.cluster.join_timeout),
            drain_timeout: config.drain_timeout,
            move_in,
        })
    }

    /// Waits until a task on which the node depends has failed, or another process runs under this node's id. Returns
    /// the reason.
    pub async fn failed(&self) -> String {
        tokio::select! {
            reason = self.supervisor.failed() => reason,
            superseded = self.membership.superseded() => superseded.to_string(),
        }
    }

    /// Stops all tasks. Nothing is handed over to other nodes, but clients have time to answer the close of their
    /// sockets. Returns the tasks that did not end in time.
    pub async fn stop(self) -> Vec<&'static str> {
        self.end(STOP_TIMEOUT).await
    }

    /// Stops all tasks at once. Sockets whose clients do not answer the close immediately are cut.
    pub async fn abort(self) {
        self.end(ABORT_TIMEOUT).await;
    }

    async fn end(self, timeout: Duration) -> Vec<&'static str> {
        self.closing.cancel();
        let late = self.supervisor.stop(timeout).await;
        if !late.is_empty() {
            tracing::warn!(tasks = ?late, "tasks did not stop in time");
        }
        self.cluster.clear();
        late
    }
}

async fn listen(setting: &'static str, address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).await.map_err(|source| StartError::Listen { setting, address, source })
}

async fn listen_if(setting: &'static str, address: Option<SocketAddr>) -> Result<Option<TcpListener>, StartError> {
    match address {
        Some(address) => listen(setting, address).await.map(Some),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::store::StoreError;

    async fn start(data: &Path, p2p: &str) -> Result<Node, StartError> {
        let ports = ["RELAY_LISTEN_ADDR", "RELAY_GRPC_ADDR", "RELAY_GOSSIP_ADDR", "RELAY_ADMIN_ADDR"];
        let others =
            [("RELAY_DATA_DIR", data.to_str().unwrap()), ("RELAY_P2P_ENABLED", p2p), ("RELAY_TURN_ENABLED", "false")];
        let settings = ports.map(|port| (port, "127.0.0.1:0")).into_iter().chain(others);
        Node::start(&Config::from_pairs(settings).unwrap()).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_cannot_start_closes_its_store() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("p2p_keypair"), "damaged").unwrap();
        assert!(matches!(start(data.path(), "true").await, Err(StartError::P2p(_))));
        let next = async {
            loop {
                match start(data.path(), "false").await {
                    // The last tasks of the first node may still end.
                    Err(StartError::Store(StoreError::Locked { .. })) => {}
                    started => break started.unwrap(),
                }
            }
        };
        let next = tokio::time::timeout(Duration::from_secs(30), next).await;
        next.expect("the store is still open").abort().await;
    }
}
