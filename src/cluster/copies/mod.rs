//! Copies key bindings, push subscriptions and recovery proofs to federated clusters, so that they hold in every region
//! whatever the links do.
//!
//! This works like the [spreading](super::claims) of bindings between nodes. Each node compares its store with every
//! cluster to which it has a new link, and from then on sends it what is new. The node that answers there passes the
//! rows on within its own cluster.
//!
//! Unlike another node, another cluster is not trusted to date a binding. So each cluster keeps a *watermark* for each
//! other one: the epoch up to which that has confirmed all its bindings. A binding up to the watermark is never given to
//! another key. One after it was made during a break, and yields to an older one. Where neither of two bindings yields,
//! the name is in *conflict*, and each cluster keeps its own key.
//!
//! | file | content |
//! |---|---|
//! | `send` | sends a cluster what is new, and has it confirmed |
//! | `compare` | finds the rows that a cluster lacks |
//! | `receive` | checks and stores the rows of another cluster |
//! | `progress` | the watermarks, and which clusters have sent all their rows |
//! | `conflicts` | the names that another cluster binds to another key |

mod compare;
mod conflicts;
mod progress;
mod receive;
mod send;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use self::compare::Reservations;
use self::conflicts::Conflicts;
use super::claims::Claims;
use super::context::Context;
use super::copy_queues::CopyQueues;
use super::federation_api::{Caller, ClusterName, FederationApi, FederationHandler};
use super::proto::frame::Body;
use super::replicated_records::ReplicatedRecords;
use super::resync::Resync;
use crate::domain::ids::StoreId;
use crate::observe::metrics::Metrics;
use crate::runtime::supervisor::Supervisor;
use crate::store::Records;

pub use progress::is_progress_record;

/// Most rows in a batch, which also ends with the row that brings it to this many bytes. Other frames wait behind it.
const BATCH_ROWS: usize = 256;
const BATCH_BYTES: usize = 32 << 10;

/// Most requests of other clusters that use the store at a time, which has clients to serve.
const MAX_ANSWERS: usize = 8;

/// Time in which a binding reaches all nodes of its cluster, and from there the other clusters.
const SPREAD_TIME: Duration = Duration::from_secs(2);

/// The reply to a caller whose cluster the operator has not listed.
const NOT_LISTED: &str = "not_listed";

/// A node's part in the copying.
pub struct Copies {
    claims: Claims,
    records: ReplicatedRecords,
    store: Arc<dyn Records>,
    federation: Arc<FederationApi>,
    queues: Arc<CopyQueues>,
    peers: RwLock<HashMap<ClusterName, Arc<Peer>>>,
    /// Runs one sender for each link.
    senders: Resync<ClusterName>,
    answers: Semaphore,
    reservations: Mutex<Reservations>,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

/// What this node knows of one federated cluster.
#[derive(Default)]
struct Peer {
    conflicts: Mutex<Conflicts>,
    /// Whether the store is known to say that the cluster has sent all its rows.
    has_sent_all: AtomicBool,
    /// Whether the cluster does not list this one, and so sends it nothing.
    is_one_sided: AtomicBool,
    /// How often in a row its watermark has not risen, because a comparison was under way.
    postponed: AtomicU32,
}

impl Copies {
    /// Starts to copy to the clusters that get a link.
    pub(super) fn start(
        context: &Context,
        claims: &Claims,
        records: &ReplicatedRecords,
        store: Arc<dyn Records>,
        federation: &Arc<FederationApi>,
        supervisor: &Supervisor,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            claims: claims.clone(),
            records: records.clone(),
            store,
            federation: federation.clone(),
            queues: context.copy_queues.clone(),
            peers: RwLock::default(),
            senders: Resync::default(),
            answers: Semaphore::new(MAX_ANSWERS),
            reservations: Mutex::default(),
            metrics: context.metrics.clone(),
            supervisor: supervisor.clone(),
        });
        federation.copies.fill(Arc::new(this.clone()));
        supervisor.spawn_until_stopped("copies for other clusters", this.clone().run_senders());
        this
    }

    /// Has the store compared with all clusters, because a node has died that may not have sent what it wrote.
    pub(super) fn node_lost(&self) {
        self.queues.add_gap();
    }

    fn peer(&self, cluster: &ClusterName) -> Arc<Peer> {
        let known = self.peers.read().get(cluster).cloned();
        known.unwrap_or_else(|| self.peers.write().entry(cluster.clone()).or_default().clone())
    }
}

impl FederationHandler for Arc<Copies> {
    fn caller_frame(&self, caller: Caller, ask: u64, _: Option<StoreId>, body: Body) {
        self.supervisor.spawn_quiet(self.clone().answer(caller, ask, body));
    }

    fn caller_gone(&self, _: Caller) {}

    fn cluster_frame(&self, _: &ClusterName, _: Option<StoreId>, _: Body) {}

    fn cluster_up(&self, cluster: &ClusterName) {
        self.senders.restart(cluster.clone());
    }

    fn cluster_down(&self, cluster: &ClusterName) {
        // The next sender finds no link, and ends.
        self.senders.restart(cluster.clone());
    }

    fn cluster_removed(&self, cluster: &ClusterName) {
        self.queues.close(cluster);
        self.peers.write().remove(cluster);
    }
}
