//! Copies key bindings, push subscriptions, refused senders and recovery proofs to federated clusters, so that they
//! apply in every region even while the links are down. All four are called *rows* here.
//!
//! This works like the [spreading](super::claims) of bindings between nodes. When a node gets a new link to a cluster,
//! it compares its store with that cluster, and from then on sends it each new row. The node that answers there spreads
//! the rows within its own cluster.
//!
//! Unlike another node, another cluster is not trusted to date a binding, because it could backdate one to steal a
//! name. So each cluster keeps a *watermark* for each other cluster: the epoch up to which the other cluster has
//! confirmed receiving the local bindings. A binding up to the watermark never loses its name. A later binding may have
//! been created while the clusters were disconnected, and yields to an older one. If neither of two bindings yields,
//! the name is in *conflict*, and each cluster keeps its own key.
//!
//! | file | content |
//! |---|---|
//! | `send` | sends new rows to a cluster, and raises its watermark |
//! | `compare` | finds the rows that a cluster lacks |
//! | `fetch` | fetches the rows and purges that this node has missed |
//! | `receive` | checks and stores the rows of another cluster |
//! | `progress` | the watermarks, and which clusters have sent all their rows |
//! | `conflicts` | the names that another cluster binds to another key |

mod compare;
mod conflicts;
mod fetch;
mod progress;
mod receive;
mod send;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use self::compare::Reservations;
use self::conflicts::Conflicts;
use super::claims::Claims;
use super::comparison::Rows;
use super::context::Context;
use super::copy_queues::CopyQueues;
use super::federation_api::{Caller, ClusterName, FederationApi, FederationHandler};
use super::proto::frame::Body;
use super::replicated_records::ReplicatedRecords;
use super::resync::Resync;
use waystation_domain::ids::StoreId;
use waystation_observe::metrics::Metrics;
use waystation_runtime::supervisor::Supervisor;

/// Most requests of other clusters that may use the store at once, so that they do not crowd out this node's clients.
const MAX_ANSWERS: usize = 8;

/// Time in which a binding reaches all nodes of its cluster, and from there the other clusters.
const SPREAD_TIME: Duration = Duration::from_secs(2);

/// The reply to a caller whose cluster the operator has not listed.
const NOT_LISTED: &str = "not_listed";

/// Sends this node's rows to federated clusters, and receives theirs.
pub struct Copies {
    claims: Claims,
    records: ReplicatedRecords,
    rows: Arc<Rows>,
    federation: Arc<FederationApi>,
    queues: Arc<CopyQueues>,
    remotes: RwLock<HashMap<ClusterName, Arc<RemoteCluster>>>,
    /// Runs one sender for each link.
    senders: Resync<ClusterName>,
    /// Whether this node [fetches](fetch) what it has missed.
    fetches: AtomicBool,
    /// Whether the store was empty when this node started. It is set only if the start waits for other clusters.
    began_empty: OnceLock<bool>,
    answers: Semaphore,
    reservations: Mutex<Reservations>,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

/// This node's state for one federated cluster.
#[derive(Default)]
struct RemoteCluster {
    conflicts: Mutex<Conflicts>,
    heard: fetch::Heard,
    fetch: fetch::Fetch,
    /// Caches that the store has the record which says that the cluster has sent all its rows.
    has_sent_all: AtomicBool,
    /// Whether that cluster's operator has not listed this cluster, in which case it sends no rows here.
    is_one_sided: AtomicBool,
    /// How many times in a row raising the cluster's watermark was postponed because a comparison was unfinished.
    postponed: AtomicU32,
}

impl Copies {
    /// Registers the handler for other clusters' requests, and starts the task that runs a sender for each link.
    pub(super) fn start(
        context: &Context,
        claims: &Claims,
        records: &ReplicatedRecords,
        rows: Arc<Rows>,
        federation: &Arc<FederationApi>,
        supervisor: &Supervisor,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            claims: claims.clone(),
            records: records.clone(),
            rows,
            federation: federation.clone(),
            queues: context.copy_queues.clone(),
            remotes: RwLock::default(),
            senders: Resync::default(),
            fetches: AtomicBool::new(false),
            began_empty: OnceLock::new(),
            answers: Semaphore::new(MAX_ANSWERS),
            reservations: Mutex::default(),
            metrics: context.metrics.clone(),
            supervisor: supervisor.clone(),
        });
        federation.copies.fill(Arc::new(this.clone()));
        supervisor.spawn_until_stopped("copies for other clusters", this.clone().run_senders());
        this
    }

    /// Schedules a comparison with every cluster, because a node has died that may not have sent all the rows it wrote.
    pub(super) fn node_lost(&self) {
        self.queues.add_gap();
    }

    fn remote(&self, cluster: &ClusterName) -> Arc<RemoteCluster> {
        let known = self.remotes.read().get(cluster).cloned();
        known.unwrap_or_else(|| self.remotes.write().entry(cluster.clone()).or_default().clone())
    }
}

impl FederationHandler for Arc<Copies> {
    fn caller_frame(&self, caller: Caller, ask: u64, _: Option<StoreId>, body: Body) {
        self.supervisor.spawn_quiet(self.clone().answer(caller, ask, body));
    }

    fn caller_gone(&self, _: Caller) {}

    fn cluster_frame(&self, _: &ClusterName, _: Option<StoreId>, _: Body) {}

    fn cluster_up(&self, cluster: &ClusterName) {
        // The services use the link at once, and may be quicker than its sender.
        self.remote(cluster).fetch.reset();
        self.senders.restart(cluster.clone());
    }

    fn cluster_down(&self, cluster: &ClusterName) {
        // Restarting drops the current sender. Its replacement finds no link and ends at once.
        self.senders.restart(cluster.clone());
    }

    fn cluster_removed(&self, cluster: &ClusterName) {
        self.queues.close(cluster);
        self.remotes.write().remove(cluster);
    }
}
