//! Starts membership: binds the gossip socket, configures the gossip library, and spawns the tasks that keep the view.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::address::Advertised;
use super::problems::NO_PROBLEMS;
use super::resolver::Resolver;
use super::roster::Roster;
use super::rounds::Rounds;
use super::seeds::Seeds;
use super::view_updater::ViewUpdater;
use super::{DEAD_MEMORY, Membership, Shared, address, address_change};
use crate::gossip::SealedTransport;
use crate::node_info::{LEFT, NodeInfo, PROBLEMS, STORES, with_port};
use crate::partition::Partition;
use crate::view::{Member, View};
use waystation_config::ClusterConfig;
use waystation_domain::ids::{ClusterId, NodeRun, StoreId};
use waystation_observe::metrics::Metrics;
use waystation_runtime::supervisor::Supervisor;
use waystation_runtime::{bind_error, simulator};
use waystation_security::cluster_secret::{ClusterSecret, SecretError};
use waystation_wire::gossip::{SealError, Sealer};

/// Interval of the gossip library's own rounds, which go on at rest. They spread the load of nodes that nobody follows.
const REST_INTERVAL: Duration = Duration::from_secs(5);

/// How long chitchat remembers that a key was deleted.
const DELETED_MEMORY: Duration = Duration::from_secs(600);

/// Settings of membership.
#[derive(Debug, Clone)]
pub struct MembershipConfig {
    /// The operator's settings.
    pub cluster: ClusterConfig,
    /// This run of this node. Its generation is larger than that of any earlier run.
    pub me: NodeRun,
    /// Address on which this node accepts links from other nodes.
    pub grpc: SocketAddr,
    /// The store that this node shares with others, if it has none for itself.
    pub shared_store: Option<StoreId>,
    /// Resolves DNS names.
    pub resolver: Resolver,
}

/// Why membership did not start, or has ended.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// Without a cluster secret, gossip would be open to a network.
    #[error("without a cluster secret gossip may only listen on loopback, not on {0}: set RELAY_CLUSTER_SECRET")]
    Unprotected(SocketAddr),
    /// The gossip socket cannot be bound.
    #[error("gossip cannot listen on {address} (RELAY_GOSSIP_ADDR): {}", bind_error::explain(*address, source))]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error.
        source: std::io::Error,
    },
    /// Other nodes would not know at which address to reach this one.
    #[error("gossip listens on all addresses ({0}), and there are no seeds: set RELAY_ADVERTISE_HOST")]
    NoAddress(SocketAddr),
    /// The configured address for other nodes is malformed or does not resolve.
    #[error("other nodes cannot reach gossip at {text:?}: {why}")]
    Advertise {
        /// The configured address.
        text: String,
        /// The problem with it.
        why: String,
    },
    /// A port for other nodes listens on another address family than the one in which they are reached.
    #[error("{what}, but this node listens on {listen} for other nodes: set {settings}")]
    Family {
        /// What shows the family of the nodes.
        what: String,
        /// The address of the port.
        listen: SocketAddr,
        /// The settings that help, with their values.
        settings: String,
    },
    /// The keys for gossip cannot be derived.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The encryption of gossip cannot be set up.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The gossip library did not start.
    #[error("gossip did not start: {0}")]
    Start(String),
    /// Gossip has stopped unexpectedly.
    #[error("gossip ended by itself: {0}")]
    Ended(String),
}

impl Membership {
    /// Binds the gossip socket, joins the cluster through its seeds, and keeps the view until `supervisor` stops.
    /// Returns as soon as this node gossips; other nodes come into the view as they are found.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub fn start<'a>(
        config: MembershipConfig,
        secret: &'a ClusterSecret,
        partition: Partition,
        metrics: Arc<Metrics>,
        supervisor: &'a Supervisor,
    ) -> BoxFuture<'a, Result<Self, MembershipError>> {
        Box::pin(async move {
            let MembershipConfig { cluster, me, grpc, shared_store, resolver } = config;
            let id = &cluster.cluster_id;
            let listen = cluster.gossip;
            let host = cluster.advertise_host.as_deref();
            if !secret.protects() && !listen.ip().is_loopback() {
                return Err(MembershipError::Unprotected(listen));
            }
            let bind = |source| MembershipError::Bind { address: listen, source };
            let socket = simulator::bind_udp(listen).await.map_err(bind)?;
            let bound = socket.local_addr().map_err(bind)?;
            let deadline = Instant::now() + cluster.join_timeout;
            let Advertised { address: gossip, is_guess } =
                address::advertised(bound, host, &cluster.seeds, &resolver, deadline).await?;
            if !cluster.seeds.is_empty() && bound.is_ipv6() {
                address::check_links(grpc, gossip, host)?;
            }
            let grpc = host.map_or_else(|| grpc.to_string(), |host| with_port(host, grpc.port()));
            let listening = NodeInfo { shared_store, ..NodeInfo::new(grpc, cluster.region.clone()) };
            let mut info = listening.clone();
            info.reached_at(gossip.ip());
            let seeds = Seeds::new(&cluster.seeds, bound, resolver.clone());
            let mut sealer = Sealer::new(&secret.gossip_key(id)?, id)?;
            if let Some(secondary) = secret.secondary() {
                sealer = sealer.with_secondary(&secondary.gossip_key(id)?)?;
            }
            let (transport, port) = SealedTransport::new(socket, sealer, partition, metrics.clone());
            // Gossip sends keys in order, so these have arrived by the time that the node is in a view.
            let first = [(PROBLEMS, NO_PROBLEMS), (STORES, "")].into_iter();
            let on_probation = info.to_pairs().into_iter().filter(|(key, _)| key != LEFT);
            let pairs = first.map(|(key, value)| (key.into(), value.into())).chain(on_probation).collect();
            let handle = chitchat::spawn_chitchat(chitchat_config(id, &me, bound, gossip), pairs, &transport)
                .await
                .map_err(|error| MembershipError::Start(format!("{error:#}")))?;

            let mine = Member::new(me.clone(), gossip, info);
            let (roster_sender, roster) = watch::channel(Roster::default());
            let (view_sender, view) = watch::channel(Arc::new(View::assemble(mine.clone(), []).0));
            let (superseded_sender, superseded) = watch::channel(None);
            let (only_me_sender, only_me) = watch::channel(false);
            let leave = supervisor.token().child_token();
            let left = CancellationToken::new();
            let shared = Arc::new(Shared {
                me,
                gossip,
                is_late: is_guess && Instant::now() >= deadline,
                handle,
                changed: transport.processed(),
                follows_load: AtomicBool::new(false),
                standing: Mutex::default(),
                seeds: Mutex::default(),
                seeded_nodes: cluster.seeds.len().into(),
                roster,
                view,
                superseded,
                outdated: watch::Sender::default(),
                only_me,
                leave,
                left,
            });
            let updater = ViewUpdater::new(shared.clone(), mine, view_sender, superseded_sender, metrics);
            let rounds = Rounds::new(shared.clone(), port, roster_sender, resolver.is_local(gossip.ip()));
            supervisor.spawn("membership", async move {
                tokio::select! {
                    result = updater.run() => result,
                    Err(error) = rounds.run() => Err(MembershipError::Ended(error.to_string())),
                }
            });
            supervisor.spawn("seeds", {
                let shared = shared.clone();
                async move {
                    let leave = shared.leave.clone();
                    let address = address_change::publish_changes(shared.clone(), listening, is_guess, resolver);
                    leave.run_until_cancelled(futures::future::join(seeds.run(shared, only_me_sender), address)).await;
                    Ok::<(), std::convert::Infallible>(())
                }
            });
            Ok(Self { shared })
        })
    }
}

pub(super) fn chitchat_config(
    cluster: &ClusterId,
    me: &NodeRun,
    listen: SocketAddr,
    gossip: SocketAddr,
) -> ChitchatConfig {
    // The library's verdicts only decide with whom its own rounds gossip, and when it forgets a node. With these
    // numbers, they come after 20 to 40 seconds.
    let phi = 8.0;
    let window = 5;
    let max_sample = 12 * REST_INTERVAL;
    ChitchatConfig {
        chitchat_id: ChitchatId::new(me.node.as_str(), me.generation.0, gossip),
        cluster_id: cluster.to_string(),
        gossip_interval: REST_INTERVAL,
        listen_addr: listen,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig::new(phi, window, max_sample, REST_INTERVAL, DEAD_MEMORY),
        marked_for_deletion_grace_period: DELETED_MEMORY,
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    }
}
