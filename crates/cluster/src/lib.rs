//! The nodes of one cluster, the links between them, and the state that they share.
//!
//! A service that has something new to share picks one of the mechanisms below. The *owner nodes* of a key are chosen
//! from the live nodes by hashing the key.
//!
//! | mechanism | use it for | where it is kept | what it survives | which value wins |
//! |---|---|---|---|---|
//! | gossip ([`node_info`]) | a few short facts about a node itself | in the memory of every node | nothing: a node publishes them again when it starts | only that node writes them |
//! | [`presence`] | finding the one node that serves a client | in the memory of two owner nodes | the loss of the owner nodes, but not of the serving node | the better liveness, then the newer epoch |
//! | [`index`] | finding all nodes that have data or sessions for a key, without asking every node | in the memory of one owner node | the loss of the owner node, because nodes list their keys again | none: the answer is a set, which may hold too many nodes |
//! | [`claims`] | a fact whose absence must be certain, even in a partition | in every store, for ever | the loss of all stores but one | the older binding |
//! | [`replicated_records`] | small durable values that are looked up by id or tag | in the stores of two owner nodes and of the writer, or in every store | restarts, and the loss of one store | the larger version; lists merge by entry |
//! | tables (`p2p::replicated`) | expiring entries that are listed or searched | in memory and in the store, at every node or at the owner nodes | restarts, and the loss of a store once the entry has spread | the larger stamp |
//!
//! A store that has missed key bindings, records or [`purges`] is repaired by a [`comparison`]. Before you
//! conclude that no store has something, take a [`roll`] call.
//!
//! If the data can stay on the node that received it, as blobs do, list its key in the index and ask that node over its
//! [link](links). If the data must outlive that node, begin with a replicated record. Avoid sending data to every node,
//! because that cost grows with the cluster.

pub mod belongings;
pub mod claims;
pub mod comparison;
mod context;
pub mod convert;
pub mod copies;
mod copy_queues;
mod dispatch;
pub mod federation_api;
pub mod gossip;
pub mod index;
pub mod links;
pub mod membership;
pub mod negative_cache;
pub mod node_info;
pub mod pace;
pub mod partition;
pub mod pauses;
pub mod presence;
pub mod proto;
pub mod purges;
pub mod quota;
pub mod remote;
pub mod replicated_records;
pub mod resync;
pub mod roll;
pub mod semaphores;
mod settings;
pub mod stall;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod view;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::{Semaphore, watch};

use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::placement::KeyHash;
use waystation_observe::metrics::Metrics;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::address_digests::AddressDigests;
use waystation_security::blocklist::Blocklist;
use waystation_store::{Record, Records, StoreError};

use claims::Claims;
use comparison::Rows;
use context::Context;
use copies::Copies;
use federation_api::FederationApi;
use index::{Index, Topics};
use links::{Answer, Links};
pub use links::{FrameHandler, Services};
use pauses::Pauses;
use presence::Presence;
use proto::frame::Body;
use replicated_records::ReplicatedRecords;
use roll::RollCall;
pub use settings::ClusterSettings;
use view::View;

/// Most requests of other nodes handled at once that may use the disk or ask other nodes. Further ones are answered as
/// busy.
const MAX_REQUESTS: usize = 4_096;

/// A node's part in its cluster. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    /// This run of this node.
    pub me: NodeRun,
    /// The store of this node.
    pub store: StoreId,
    /// The live nodes.
    pub view: watch::Receiver<Arc<View>>,
    /// Links to the other nodes.
    pub links: Links,
    /// Detects pauses of this process.
    pub pauses: Arc<Pauses>,
    /// Directory of which node serves which client.
    pub presence: Presence,
    /// Which nodes have something of a key.
    pub index: Index,
    /// Says which stores have answered, are absent or are in doubt.
    pub roll: Arc<RollCall>,
    /// Registry of which key owns which name.
    pub claims: Claims,
    /// Small durable records that every node can find.
    pub records: ReplicatedRecords,
    /// Handlers of the frames from other nodes.
    pub services: Arc<Services>,
    /// Interface to federated clusters.
    pub federation: Arc<FederationApi>,
    /// Copies key bindings and records to federated clusters.
    pub copies: Arc<Copies>,
    /// This node's store, as comparisons and other background work read it.
    pub rows: Arc<Rows>,
    /// Permits for requests of other nodes.
    permits: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

impl Cluster {
    /// Starts links, presence and name claims for the nodes in `view`, and the task that updates them when it changes.
    #[must_use]
    pub fn start(
        settings: ClusterSettings,
        view: watch::Receiver<Arc<View>>,
        records: Arc<dyn Records>,
        metrics: &Arc<Metrics>,
        supervisor: &Supervisor,
    ) -> Self {
        let me = settings.me.clone();
        let grace = settings.grace;
        let metrics = metrics.clone();
        let supervisor = supervisor.clone();
        let services = Arc::<Services>::default();
        let store: StoreId = view.borrow().mine().map_or_else(|| (&me.node).into(), |mine| mine.store.clone());
        let links = Links::new(settings, services.clone(), metrics.clone(), supervisor.clone());
        let context = Context::new(view, links, metrics.clone());
        let presence = Presence::new(me.clone(), context.clone(), grace);
        let federation = Arc::<FederationApi>::default();
        let roll = RollCall::new(&context, store.clone(), records.clone(), federation.clone(), supervisor.clone());
        let rows = Rows::new(records);
        let replicated = ReplicatedRecords::new(me.clone(), context.clone(), rows.clone());
        let blocks = replicated.blocks.clone();
        let claims = Claims::new(context.clone(), presence.clone(), rows.clone(), blocks, supervisor.clone());
        let copies = Copies::start(&context, &claims, &replicated, rows.clone(), &federation, &supervisor);
        let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
        let this = Self {
            me,
            store,
            view: context.view.clone(),
            links: context.links.clone(),
            pauses: context.pauses.clone(),
            presence,
            index: context.index.clone(),
            roll,
            claims,
            records: replicated,
            services,
            federation,
            copies,
            rows,
            permits,
            metrics,
            supervisor,
        };
        this.services.cluster.fill(Arc::new(this.clone()));
        this.presence.start(&this.supervisor);
        let (pauses, view) = (this.pauses.clone(), this.view.clone());
        this.supervisor.spawn_until_stopped("pauses", async move { pauses.run(view).await });
        this.claims.start();
        let index = this.index.clone();
        let records = this.records.clone();
        this.supervisor.spawn_until_stopped("index", async move {
            tokio::join!(index.run(), records.list_tags(), records.spread_filter());
        });
        let follower = this.clone();
        this.supervisor.spawn_until_stopped("cluster upkeep", async move { follower.follow().await });
        this
    }

    /// Releases the services and handlers that this part calls, so that they can be dropped. Called once the node has
    /// stopped.
    pub fn clear(&self) {
        self.links.clear();
        self.federation.clear();
        self.rows.purges.clear();
        self.claims.clear();
    }

    /// The blocks that the operators of this cluster have put into effect.
    #[must_use]
    pub fn blocklist(&self) -> &Arc<Blocklist> {
        &self.records.blocks.list
    }

    /// The digests that are stored and shown in place of the addresses of clients.
    #[must_use]
    pub fn addresses(&self) -> &AddressDigests {
        &self.blocklist().addresses
    }

    /// The current view of the live nodes.
    #[must_use]
    pub fn nodes(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Sends a request to every other live node. Returns each node with its reply, or with the reason why there is
    /// none.
    pub async fn ask_all(&self, body: &Body, timeout: Duration) -> Vec<Answer> {
        let view = self.nodes();
        self.links.ask_each(view.others(), body, timeout).collect().await
    }

    /// Like [`Cluster::ask_all`], but asks only the nodes that the index returns for `key` in `topics`.
    pub async fn ask_nodes_with(&self, topics: Topics, key: KeyHash, body: &Body, timeout: Duration) -> Vec<Answer> {
        let nodes = self.index.nodes_with(topics, key).await;
        self.links.ask_runs(nodes, body, timeout).collect().await
    }

    /// Whether other nodes may have the store of this one, now or later.
    #[must_use]
    pub fn is_store_shared(&self) -> bool {
        self.view.borrow().is_store_shared()
    }

    /// Merges a record of the store that this node had before into its present one. Returns false, and does nothing, if
    /// the record is neither a key binding nor a replicated record.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn move_in(&self, key: &[u8], record: &Record) -> Result<bool, StoreError> {
        Ok(self.claims.move_in(key, record).await? || self.records.move_in(key, record).await?)
    }

    /// Follows the view until membership ends. Repairing other stores can take long, and links and services do not wait
    /// for it.
    async fn follow(&self) {
        let mut changes = self.view.clone();
        let first = changes.borrow_and_update().clone();
        self.links.follow(&first);
        self.index.follow();
        let (linked, views) = watch::channel(first);
        tokio::join!(
            self.keep_links(changes, linked),
            self.claims.keep_up(views.clone()),
            self.claims.apply_releases(&self.records),
            self.records.keep_repaired(views)
        );
    }

    /// Updates links and services as soon as the view changes, and passes the view on to `linked`.
    async fn keep_links(&self, mut changes: watch::Receiver<Arc<View>>, linked: watch::Sender<Arc<View>>) {
        while changes.changed().await.is_ok() {
            let before = linked.borrow().clone();
            let now = changes.borrow_and_update().clone();
            self.links.follow(&now);
            self.index.follow();
            self.services.all().for_each(|service| service.view_changed(&before, &now));
            if now.stores_that_lost_a_node(&before).any(|store| *store == self.store) {
                self.claims.announce_missed();
            }
            if before.others().any(|node| !now.is_live(&node.run)) {
                self.copies.node_lost();
            }
            linked.send_replace(now);
        }
    }
}

#[cfg(test)]
mod tests;
