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

mod address_keys;
mod agreements;
mod backup_space;
mod blocks;
mod catch_up;
mod closed_ports;
mod compaction;
mod data_dir;
mod database;
mod database_watch;
mod doors;
mod drain;
mod error;
mod evacuation;
mod federation;
mod greeting;
mod identity;
mod last_database;
mod live_settings;
mod load;
mod memory;
mod merge;
mod move_in;
mod noise_key;
mod open_files;
mod ports;
mod private_files;
mod problems;
mod process;
mod record_count;
mod record_sweep;
mod reload;
mod replaced_relays;
mod required_tokens;
mod restore;
mod scale_down;
mod serving;
mod settings;
mod start;
mod startup_warnings;
mod stores;
mod tls;
mod turn;
mod used_noise_keys;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use self::live_settings::LiveSettings;
use move_in::MoveIn;
use start::Start;
use waystation_admin::{Dismissals, Settings};
use waystation_cluster::Cluster;
use waystation_cluster::membership::Membership;
use waystation_cluster::partition::Partition;
use waystation_config::Config;
use waystation_edge::Edge;
use waystation_federation::Federation;
use waystation_mailbox::MailboxService;
use waystation_observe::metrics::Metrics;
use waystation_p2p::Host;
use waystation_runtime::drain_state::DrainState;
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::readiness::Readiness;
use waystation_runtime::supervisor::Supervisor;
use waystation_turn::TurnServer;
use waystation_vault::VaultService;

pub use error::StartError;
pub(crate) use memory::runtime;
pub use process::serve;
#[doc(hidden)]
pub use stores::SimulatedDisk;

/// Time-out for the node's tasks to end after [`Node::stop`].
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Time-out for them after [`Node::abort`], when the operator does not want to wait.
const ABORT_TIMEOUT: Duration = Duration::from_millis(200);

/// A running node.
pub struct Node {
    /// Address of the port for clients.
    pub public: SocketAddr,
    /// Address of the TLS port, if there is one.
    pub tls: Option<SocketAddr>,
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
    #[doc(hidden)]
    pub drain: DrainState,
    #[doc(hidden)]
    pub edge: Edge,
    #[doc(hidden)]
    pub dismissals: OnceLock<Arc<dyn Dismissals>>,
    settings: Arc<LiveSettings>,
    readiness: Readiness,
    supervisor: Supervisor,
    closing: CancellationToken,
    /// The requests of clients wait until this phase has ended.
    joining: JoinPhase,
    /// How long to look for other nodes before this one serves alone; `None` without seeds.
    join_timeout: Option<Duration>,
    /// The wait for other regions, if the node lists any.
    catch_up: Option<catch_up::CatchUp>,
    drain_timeout: Duration,
    /// The move of the data directory's contents into the database, if there is anything to move.
    move_in: Option<Arc<MoveIn>>,
    /// The database of the last run, if the node now starts on its disk.
    left_database: Option<last_database::LeftDatabase>,
    /// What is left to do of a restore.
    restore: Option<restore::Restore>,
    /// Whether clients need tokens, or whether the node must stop if its cluster asks for them.
    tokens: required_tokens::RequiredTokens,
}

impl Node {
    /// Starts a node; its ports are open when this returns. A node with seeds first waits until it has met other nodes
    /// or `RELAY_JOIN_TIMEOUT_SECS` has passed. One with a database then moves the content of its data directory
    /// there, and one that lists regions catches up with them. Until then clients can connect, and their requests wait.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        Self::start_on(config, None).await
    }

    #[doc(hidden)]
    pub async fn start_on(config: &Config, disk: Option<SimulatedDisk>) -> Result<Self, StartError> {
        let mut config = config.clone();
        data_dir::open(&mut config);
        let node = Self::open(&LiveSettings::new(&config), disk).await?;
        if let Err(error) = node.join().await {
            node.abort().await;
            return Err(error);
        }
        Ok(node)
    }

    /// Opens a node's ports and its store. Clients wait until it has [joined](Self::join) its cluster.
    ///
    /// # Errors
    /// [`StartError`]; everything that had been started is stopped then.
    async fn open(settings: &Arc<LiveSettings>, disk: Option<SimulatedDisk>) -> Result<Self, StartError> {
        let supervisor = Supervisor::new();
        let config = settings.current();
        let start = Start::new(&config, settings, supervisor.clone());
        let opened = start.run(disk).await;
        if opened.is_err() {
            supervisor.stop(ABORT_TIMEOUT).await;
            // Otherwise the services would keep the store open, and no other node of this process could use it.
            start.cluster.get().into_iter().for_each(Cluster::clear);
            settings.clear();
        }
        opened
    }

    /// Prepares the node to serve, unless its cluster requires tokens and it has no key. Clients wait until then.
    async fn join(&self) -> Result<(), StartError> {
        tokio::select! {
            biased;
            error = self.tokens.missed(&self.membership, self.federation.as_ref()) => return Err(error),
            prepared = self.prepare() => prepared?,
        }
        self.tokens.joined();
        self.joining.end();
        Ok(())
    }

    /// Waits for the other nodes of the cluster if there are seeds, completes the store from those that the node had
    /// before, and catches up with other regions.
    async fn prepare(&self) -> Result<(), StartError> {
        if let Some(timeout) = self.join_timeout {
            tokio::select! {
                joined = self.membership.wait_for_nodes(timeout) => joined?,
                superseded = self.membership.superseded() => return Err(superseded.into()),
            }
        }
        if let Some(database) = &self.left_database {
            database.leave(&self.cluster).await?;
        }
        if let Some(restore) = &self.restore {
            restore.complete().await;
        }
        if let Some(move_in) = &self.move_in {
            move_in.run().await;
        }
        let membership = self.membership.clone();
        self.cluster.claims.joined(move || membership.size_by_seeds()).await;
        self.federation.iter().for_each(Federation::open);
        if let Some(catch_up) = &self.catch_up {
            catch_up.run(&self.supervisor).await;
        }
        Ok(())
    }

    /// Waits until a task on which the node depends has failed, another process runs under this node's id, or the node
    /// finds that its cluster requires tokens for which it has no key. Returns the reason. Stop the node then.
    pub async fn failed(&self) -> String {
        tokio::select! {
            reason = self.supervisor.failed() => reason,
            error = self.tokens.missed(&self.membership, self.federation.as_ref()) => error.to_string(),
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
        self.settings.clear();
        late
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use waystation_store::StoreError;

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
