//! Moves blobs to other stores (*targets*) when this node's store fills up or is evacuated, and accepts blobs from them.
//!
//! Blobs go where there is room, the oldest first:
//!
//! 1. to the other stores of this cluster, its *neighbours*, as long as these stay below their threshold;
//! 2. to federated clusters, a few batches at a time, beginning with the one that has the most room;
//! 3. to the neighbours again, whose last tenth is used last. Only a node that is getting new blobs goes so far, or the
//!    neighbours would pass blobs on among themselves.
//!
//! Unless an operator requests it, no blob goes to a target that would not stay clearly emptier than this node: two
//! equally full stores would only swap blobs. A cluster reports the sum of its stores, and several nodes may choose the
//! same neighbour, so the store that gets a blob checks this again for itself.
//!
//! Before a batch is sent, a durable journal entry records which blobs are offered to which target. The target stores
//! them durably before it confirms. Then this node deletes them, in one write with the record of where they are now. If
//! the answer is lost, the entry is recovered when the link is back: blobs that are still here are offered to the same
//! target again, which recognizes those it has, and messages that were acknowledged meanwhile are acknowledged there.
//! So no blob is lost, and none is stored twice for longer than the recovery takes.
//!
//! A blob keeps its id, by which readers merge the pages of all stores, so any blob may move at any time. Except in an
//! evacuation, it crosses between clusters only once, and must fit the limits of its mailbox at the target. It does
//! not move to two stores: it waits for the outcome of its offer, unless its node is evacuated and the target is
//! down. While a blob is offered, this node refuses other copies of its message: otherwise two stores that offer each
//! other copies would each delete their own.
//!
//! Of the nodes that share a store, only the holder of a lease makes and recovers offers. No blob moves between two of
//! them: the receiver would say that it has the blob, and the sender would delete the only copy.
//!
//! | file | content |
//! |---|---|
//! | `codec` | encodes and checks the frame that carries a blob |
//! | `journal` | durable record of each offer, written before the offer is sent |
//! | `targets` | what each target refused or was offered lately |
//! | `send` | sends a batch to a target and handles its answers |
//! | `in_flight` | offers without an answer, and the load of each target |
//! | `select` | selects the next blobs for federated clusters |
//! | `unmovable` | blobs that no target accepts, which runs skip |
//! | `run` | moves blobs to federated clusters until usage is below a goal |
//! | `neighbours` | moves blobs to the other stores of this cluster |
//! | `reconcile` | background loops that recover offers and end forwarding entries |
//! | `recover` | recovers offers whose answer was lost |
//! | `evacuate` | moves all blobs away from a node that is being removed |
//! | `entries` | reads and imports the tombstones and forwarding entries of such a node |
//! | `move_in` | merges the mailboxes of a store that this node had before into its present one |
//! | `place` | the rule that chooses a store of this cluster; passes offered blobs on by it |
//! | `receive` | accepts blobs from federated clusters, and from other nodes of this one |
//! | `existing_copies` | finds copies of offered blobs on other nodes of this cluster |
//! | `span` | trace spans of blobs that move |

mod codec;
mod entries;
mod evacuate;
mod existing_copies;
mod in_flight;
mod journal;
mod move_in;
mod neighbours;
mod place;
mod receive;
mod reconcile;
mod recover;
mod run;
mod select;
mod send;
mod span;
mod targets;
#[cfg(test)]
mod tests;
mod unmovable;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, Semaphore};
use tokio::time::Instant;

use super::acks::Acks;
use super::context::Context;
use super::delivery::Delivery;
use super::local_store::{Lease, LocalStore};
use super::nodes::Nodes;
use super::parts::Parts;
use super::purges::Purges;
use waystation_config::FederationConfig;
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::offload::StorageCapacity;
use waystation_store::StoreError;

use in_flight::InFlight;
use journal::Journal;
pub use move_in::Originals;
use neighbours::{Fill, Purpose};
pub use run::{Goal, Progress};
use targets::Targets;
use unmovable::Unmovable;

/// The client and the device id of each device mailbox.
type Devices = HashMap<MailboxKey, (String, String)>;

/// Returns the storage use that a node of this cluster has gossiped, if any.
pub type GossipedCapacity = Box<dyn Fn(&NodeRun) -> Option<StorageCapacity> + Send + Sync>;

#[derive(Debug, Clone, Copy)]
struct Settings {
    /// Part of the storage quota above which this node moves blobs away.
    threshold: f64,
    /// Part of the storage quota above which this node accepts no blobs of other clusters; `None` without federation.
    refuse: Option<f64>,
    /// Interval of the reconciliation with targets.
    interval: Duration,
}

/// Interval between checks of the threshold, unless a new blob needs room sooner.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause between the rounds of a store that stays above its threshold in an idle cluster.
const LONGEST_REST: Duration = Duration::from_secs(60);

/// Interval between checks of the threshold while another node of this store is moving blobs away.
const SIBLING_WAIT: Duration = Duration::from_millis(250);

/// Moves blobs to other stores, and accepts blobs from them.
pub struct Offload {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    acks: Arc<Acks>,
    delivery: Arc<Delivery>,
    settings: Settings,
    gossiped: GossipedCapacity,
    /// See [`MailboxService::staying_nodes`](crate::MailboxService::staying_nodes).
    pub staying: AtomicU64,
    journal: Journal,
    targets: Mutex<Targets>,
    /// The oldest blobs that federated clusters do not accept, and the same for the neighbours.
    unmovable: Mutex<Unmovable>,
    passed: Mutex<Unmovable>,
    in_flight: Arc<InFlight>,
    /// Permit of the one task that may move blobs.
    permit: Arc<Semaphore>,
    /// Lease of the one node of this store that may move blobs.
    lease: Arc<Lease>,
    /// Is read while blobs of others are stored, so that an evacuation of this node can wait for them.
    receiving: RwLock<()>,
    /// Wakes the recovery of offers.
    recover_now: Notify,
}

impl Offload {
    pub fn new(config: &FederationConfig, parts: &Parts, gossiped: GossipedCapacity) -> Arc<Self> {
        let Parts { context, store, nodes, purges, acks, delivery, .. } = parts.clone();
        Arc::new(Self {
            lease: Lease::new("offload", &context, &store.records),
            journal: Journal::new(store.records.clone()),
            context,
            store,
            nodes,
            purges,
            acks,
            delivery,
            settings: Settings {
                threshold: config.offload_threshold,
                refuse: config.enabled.then_some(config.offload_refuse),
                interval: config.capacity_interval,
            },
            gossiped,
            staying: AtomicU64::default(),
            targets: Mutex::default(),
            unmovable: Mutex::default(),
            passed: Mutex::default(),
            in_flight: Arc::default(),
            permit: Arc::new(Semaphore::new(1)),
            receiving: RwLock::new(()),
            recover_now: Notify::new(),
        })
    }

    /// Starts the tasks that move blobs above the threshold and reconcile offers. They run until the node stops.
    pub fn start(self: &Arc<Self>) {
        let this = self.clone();
        self.context.run("offload", async move { this.keep_below().await });
        self.start_reconciling(self.settings.interval);
    }

    /// Wakes the recovery of offers, which costs little if none is open.
    pub fn recover_soon(&self) {
        self.recover_now.notify_one();
    }

    async fn keep_below(self: &Arc<Self>) {
        self.store.merged().await;
        let (rounds, mut stored) = (&self.store.offloads, 0);
        let (mut uses, mut changed, mut tried) = (Vec::new(), Instant::now(), Instant::now());
        loop {
            let is_requested = tokio::select! {
                is_requested = rounds.next(Duration::MAX) => is_requested,
                () = waystation_platform::time::next_tick(CHECK_INTERVAL) => false,
            };
            // The node's load report keeps this metric current, which spares the store a read each second.
            let used = self.context.metrics.mailbox.bytes.get().max(0).unsigned_abs();
            let reported = StorageCapacity { used, max: self.context.quota().total_bytes };
            let stored_before = std::mem::replace(&mut stored, self.context.metrics.mailbox.stored.get());
            let is_growing = is_requested || stored > stored_before;
            let mut now_used = self.reported_uses();
            now_used.sort_unstable();
            now_used.push(used);
            if std::mem::replace(&mut uses, now_used) != uses || is_growing {
                changed = Instant::now();
            }
            // While no store changes, another round would only get the same answers, so they become rarer.
            let is_due = tried.elapsed() >= (changed.elapsed() / 2).saturating_sub(CHECK_INTERVAL).min(LONGEST_REST);
            if is_requested || (is_due && reported.bytes_above(self.settings.threshold) > 0) {
                tried = Instant::now();
                let failed = |error: &StoreError| self.context.loop_failed("offload", "offload", error);
                rounds.run(async { self.relieve(is_growing).await.inspect_err(failed) }).await;
            }
        }
    }

    /// Moves blobs away until the store is below its threshold, or no target has room.
    async fn relieve(self: &Arc<Self>, is_growing: bool) -> Result<(), StoreError> {
        let rebalances = self.context.terms.load().rebalances && !self.nodes.other_stores().is_empty();
        let (threshold, is_federated) = (self.settings.threshold, self.settings.refuse.is_some());
        let _lease = loop {
            let has_targets = (rebalances || is_federated) && !self.context.is_draining();
            if !has_targets || self.capacity().await?.bytes_above(threshold) == 0 {
                return Ok(());
            }
            match self.lease.try_acquire().await? {
                Some(lease) => break lease,
                None => tokio::time::sleep(SIBLING_WAIT).await,
            }
        };
        // Blobs that arrive after a step has met the goal are left to the next round, which begins with the neighbours.
        let mut is_relieved = false;
        if rebalances && (is_federated || !is_growing) {
            is_relieved = self.move_to_neighbours(Purpose::Rebalance, Fill::Threshold, &mut |_| {}).await?;
        }
        if is_federated && !is_relieved {
            is_relieved = self.run(Goal::Below(threshold), &mut |_| {}).await?.left == 0;
        }
        if rebalances && is_growing && !is_relieved {
            self.move_to_neighbours(Purpose::Rebalance, Fill::Whole, &mut |_| {}).await?;
        }
        Ok(())
    }

    /// Part of the storage quota above which this node moves blobs to federated clusters; `None` without federation.
    pub fn threshold(&self) -> Option<f64> {
        self.settings.refuse.map(|_| self.settings.threshold)
    }

    /// Returns the storage use that the other nodes and the federated clusters have last reported.
    pub fn reported_uses(&self) -> Vec<u64> {
        let nodes = self.nodes.others().into_iter().filter_map(|node| (self.gossiped)(&node));
        let clusters = self.context.federation().into_iter().flat_map(|it| it.storage_capacities());
        nodes.chain(clusters.map(|(_, capacity)| capacity)).map(|capacity| capacity.used).collect()
    }

    async fn capacity(&self) -> Result<StorageCapacity, StoreError> {
        Ok(StorageCapacity { used: self.store.blobs.usage().await?.bytes, max: self.context.quota().total_bytes })
    }
}
