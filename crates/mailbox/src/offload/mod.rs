//! Offload: moves blobs to federated clusters (*targets*) when this node's storage fills, and accepts blobs from them.
//!
//! The oldest blobs go first, a few batches at a time, to the target with the most room. The next target gets those
//! that it refuses. Unless an operator requests it, no blob goes to a target that would not stay clearly emptier than
//! this node: two equally full clusters would only swap blobs. A target reports the sum of its stores, so the store
//! that gets a blob checks this again for itself.
//!
//! Before a batch is sent, a durable journal entry records which blobs are offered to which target. The target stores
//! them durably before it confirms. Then this node deletes them, in one write with the record of where they are now. If
//! the answer is lost, the entry is recovered when the link is back: blobs that are still here are offered to the same
//! target again, which recognizes those it has, and messages that were acknowledged meanwhile are acknowledged there.
//! So no blob is lost, and none is stored twice for longer than the recovery takes.
//!
//! A blob moves once: blobs from a federated cluster are offered again only by a node that is being evacuated. Nor does
//! it move to two stores: such a node offers nothing while it hands blobs over to its cluster, and keeps those that it
//! has offered, unless their target cannot be reached. While a blob is offered, this node refuses other copies of its
//! message: otherwise two clusters that offer each other copies would each delete their own.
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
//! | `select` | selects the next blobs and their target |
//! | `unmovable` | blobs that no target accepts, which runs skip |
//! | `run` | moves blobs until usage is below the threshold |
//! | `reconcile` | background loops that recover offers and exchange acknowledgments with each target at its own pace |
//! | `recover` | recovers offers whose answer was lost |
//! | `evacuate` | moves all blobs away from a node that is being removed |
//! | `entries` | reads and imports the tombstones and forwarding entries of such a node |
//! | `move_in` | moves all blobs from the store that this node had before into its present one |
//! | `place` | passes offered blobs on to the stores of this cluster that have room |
//! | `receive` | accepts blobs from federated clusters, and from evacuated nodes of this cluster |
//! | `existing_copies` | finds copies of offered blobs on other nodes of this cluster |
//! | `span` | trace spans of blobs that move |

mod codec;
mod entries;
mod evacuate;
mod existing_copies;
mod in_flight;
mod journal;
mod move_in;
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
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, Semaphore};

use super::acks::Acks;
use super::context::Context;
use super::delivery::Delivery;
use super::local_store::{Lease, LocalStore};
use super::nodes::{ClockOffset, Nodes};
use super::parts::Parts;
use super::purges::Purges;
use waystation_cluster::proto::MailMoving;
use waystation_config::FederationConfig;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::offload::StorageCapacity;
use waystation_store::{Moment, Records, StoreError, TransferBlob};

use in_flight::InFlight;
use journal::Journal;
pub use run::{Goal, Progress};
use targets::Targets;
use unmovable::Unmovable;

/// The client and the device id of each device mailbox.
type Devices = HashMap<MailboxKey, (String, String)>;

#[derive(Debug, Clone, Copy)]
struct Settings {
    /// Part of the storage quota above which this node moves blobs away.
    threshold: f64,
    /// Part of the storage quota above which this node accepts no blobs.
    refuse: f64,
    /// Interval of the reconciliation with targets, and the maximum interval between checks of the threshold.
    interval: Duration,
}

/// Maximum interval between checks of the threshold.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of the reconciliation on a node without offload, which may still have records of blobs moved by an
/// evacuation.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(60);

/// Moves blobs to other stores, and accepts blobs from them.
pub struct Offload {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    acks: Arc<Acks>,
    delivery: Arc<Delivery>,
    /// `None`: this node neither moves blobs to federated clusters nor accepts any.
    settings: Option<Settings>,
    journal: Journal,
    targets: Mutex<Targets>,
    unmovable: Mutex<Unmovable>,
    in_flight: Arc<InFlight>,
    /// The clock offset of each store of this cluster to which blobs were evacuated.
    clocks: Mutex<HashMap<StoreId, ClockOffset>>,
    /// Permit of the one task that may move blobs.
    permit: Arc<Semaphore>,
    /// Lease of the one node of this store that may move blobs.
    lease: Arc<Lease>,
    /// Is read while blobs of others are stored, so that an evacuation of this node can wait for them.
    receiving: RwLock<()>,
    /// Wakes the recovery of offers.
    recover_now: Notify,
    /// Wakes the exchange of acknowledgments.
    exchange_now: Notify,
}

impl Offload {
    pub fn new(config: &FederationConfig, records: Arc<dyn Records>, parts: &Parts) -> Arc<Self> {
        let Parts { context, store, nodes, purges, acks, delivery, .. } = parts.clone();
        Arc::new(Self {
            lease: Lease::new("offload", &context, &records),
            context,
            store,
            nodes,
            purges,
            acks,
            delivery,
            settings: config.enabled.then_some(Settings {
                threshold: config.offload_threshold,
                refuse: config.offload_refuse,
                interval: config.capacity_interval,
            }),
            journal: Journal::new(records),
            targets: Mutex::default(),
            unmovable: Mutex::default(),
            in_flight: Arc::default(),
            clocks: Mutex::default(),
            permit: Arc::new(Semaphore::new(1)),
            receiving: RwLock::new(()),
            recover_now: Notify::new(),
            exchange_now: Notify::new(),
        })
    }

    /// Starts the tasks that move blobs above the threshold and reconcile offers. They run until the node stops.
    pub fn start(self: &Arc<Self>) {
        if let Some(settings) = self.settings {
            let this = self.clone();
            self.context.run("offload", async move { this.keep_below(settings).await });
        }
        self.start_reconciling(self.settings.map_or(RECONCILE_INTERVAL, |settings| settings.interval));
    }

    /// Wakes the reconciliation, for example because a link to a federated cluster is new.
    pub fn reconcile_soon(&self) {
        self.recover_now.notify_one();
        self.exchange_now.notify_one();
    }

    async fn keep_below(self: &Arc<Self>, settings: Settings) {
        loop {
            // The node's load report keeps this metric current, which spares a database a statement each second.
            let used = self.context.metrics.mailbox.bytes.get().max(0).unsigned_abs();
            let reported = StorageCapacity { used, max: self.context.quota().total_bytes };
            let here = if self.context.cluster.is_store_shared() { Ok(reported) } else { self.capacity().await };
            match here {
                Ok(here) if here.bytes_above(settings.threshold) > 0 && !self.context.is_draining() => {
                    if let Err(error) = self.run_unless_leased(Goal::Below(settings.threshold)).await {
                        self.context.loop_failed("offload", "offload", &error);
                    }
                }
                Ok(_) => {}
                Err(error) => self.context.store_failed("offload", &error),
            }
            waystation_platform::time::next_tick(CHECK_INTERVAL.min(settings.interval)).await;
        }
    }

    /// Begins no run if another node of the store has one.
    async fn run_unless_leased(self: &Arc<Self>, goal: Goal) -> Result<(), StoreError> {
        let Some(_lease) = self.lease.try_acquire().await? else { return Ok(()) };
        self.run(goal, &mut |_| {}).await.map(drop)
    }

    /// Encodes a blob for a transfer from this node's store.
    fn encode(&self, blob: &TransferBlob, hops: u8, devices: &Devices, at: Moment) -> MailMoving {
        let cluster = &self.context.cluster;
        // Stores on the disks of two clusters may have the same id.
        let shared_store = if cluster.is_store_shared() { cluster.store.to_string() } else { String::new() };
        let (client_id, device_id) = devices.get(&blob.mailbox).cloned().unwrap_or_default();
        let leaving = self.context.is_draining();
        MailMoving { shared_store, client_id, device_id, leaving, ..codec::encode(blob, hops, at) }
    }

    /// Part of the storage quota above which this node moves blobs away; `None` without offload.
    pub fn threshold(&self) -> Option<f64> {
        Some(self.settings?.threshold)
    }

    async fn capacity(&self) -> Result<StorageCapacity, StoreError> {
        Ok(StorageCapacity { used: self.store.blobs.usage().await?.bytes, max: self.context.quota().total_bytes })
    }
}
