//! Mailboxes across nodes: blobs stay in the store of the node that received them until that fills up, and their
//! recipients may connect to any node.
//!
//! A node with a session of a mailbox lists its subscription in the [index](waystation_cluster::index), and then asks the
//! nodes that are listed for blobs of it. A node that stores a blob lists that, and then notifies the subscribers. So
//! no blob is missed: one of the two finds the other. Over each new link a node has all its mailboxes looked up,
//! because a notification may be lost.
//!
//! Requests for blobs go to one node of a store. Nodes that share a store still notify each other, and each reads the
//! store itself.
//!
//! Nodes subscribe at federated clusters too, as *callers* of the node that answers there. That node repeats the
//! subscription inside its cluster as its own, and returns which of its stores have blobs. Requests to any store of a
//! federated cluster go through the node that answers there. A holder in a federated cluster is called *distant*.

mod ack_batches;
mod blobs;
mod callers;
mod client;
mod clocks;
mod consent;
pub mod convert;
mod holders;
mod lookups;
mod page_sizes;
mod pages;
mod pending;
mod receipts;
mod subscribe;
mod subscriptions;
mod windows;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::Semaphore;

use super::context::Context;
use super::local_store::LocalStore;
use super::session::Registry;
use waystation_cluster::index::Topic;
pub use waystation_cluster::remote::Remote;
use waystation_domain::ids::{NodeId, NodeRun, StoreId};
use waystation_domain::mailbox::MailboxKey;

pub use ack_batches::MAX_ACK_BATCH;
pub use blobs::Unreadable;
use callers::Reads;
pub use client::{Ack, AckResult, CLUSTER_TIMEOUT, NODE_TIMEOUT, ack_result, expect_done, unexpected_reply};
pub use clocks::Reading;
use clocks::{ClockOffset, Readings};
pub use holders::MAX_HOLDERS;
use lookups::Lookups;
use page_sizes::PageSizes;
pub use page_sizes::{MIN_PAGE_BYTES, PAGE_TIME};
use pending::Pending;
use subscriptions::Subscriptions;
use windows::Windows;

/// Client of the other nodes, and table of the subscriptions of callers.
pub struct Nodes {
    context: Arc<Context>,
    sessions: Arc<Registry>,
    store: Arc<LocalStore>,
    callers: Subscriptions,
    /// Whether subscriptions of callers have ended that may still be listed in the index.
    has_void_listings: AtomicBool,
    /// See [`MailboxService::set_returned`](crate::MailboxService::set_returned).
    pub has_returned: AtomicBool,
    /// Permits for the bytes of inline blobs that wait for a look-up.
    inlining: Arc<Semaphore>,
    /// The number of view changes so far.
    views: AtomicU64,
    lookups: Lookups,
    readings: Readings,
    windows: Windows,
    reads: Reads,
    pub page_sizes: PageSizes,
    /// Resyncs and notifications that wait to be sent.
    pub pending: Pending,
}

impl Nodes {
    pub fn new(context: Arc<Context>, sessions: Arc<Registry>, store: Arc<LocalStore>) -> Arc<Self> {
        Arc::new(Self {
            context,
            sessions,
            store,
            callers: Subscriptions::new(),
            has_void_listings: AtomicBool::new(false),
            has_returned: AtomicBool::new(false),
            inlining: Arc::new(Semaphore::new(blobs::MAX_INLINING_BYTES)),
            views: AtomicU64::default(),
            lookups: Lookups::default(),
            readings: Readings::default(),
            windows: Windows::default(),
            reads: Reads::default(),
            page_sizes: PageSizes::default(),
            pending: Pending::default(),
        })
    }

    pub fn others(&self) -> Vec<NodeRun> {
        self.context.cluster.view.borrow().others().map(|member| member.run.clone()).collect()
    }

    /// Calls `tell` with the other nodes that may have subscribed to a mailbox in the index, now or when its owner has
    /// answered.
    fn tell_subscribers(
        self: &Arc<Self>,
        mailbox: MailboxKey,
        tell: impl FnOnce(&Self, Vec<NodeRun>) + Send + 'static,
    ) {
        if self.context.cluster.view.borrow().members.len() == 1 {
            return tell(self, Vec::new());
        }
        let this = self.clone();
        self.context.cluster.index.tell(Topic::Subscriptions, mailbox.into(), move |nodes| tell(&this, nodes));
    }

    /// Whether a client of this mailbox seems to be connected, at any node or in any region.
    pub async fn is_subscribed(&self, mailbox: MailboxKey) -> bool {
        self.sessions.of(&mailbox).iter().any(|session| !session.who.send_only)
            || !self.callers.of(&mailbox).is_empty()
            || !self.context.cluster.index.nodes_with(Topic::Subscriptions, mailbox.into()).await.is_empty()
    }

    /// Returns the other stores of this cluster, each with the live node that is asked for it.
    pub fn other_stores(&self) -> Vec<(StoreId, NodeRun)> {
        let view = self.context.cluster.view.borrow();
        view.other_stores().map(|member| (member.store.clone(), member.run.clone())).collect()
    }

    /// Returns the live node that is asked for a store.
    pub fn node_of(&self, store: &StoreId) -> Option<NodeRun> {
        self.context.cluster.view.borrow().node_of(store).map(|member| member.run.clone())
    }

    /// Returns the store of a node; `None` if the node is not in the view.
    pub fn store_of(&self, node: &NodeId) -> Option<StoreId> {
        self.context.cluster.view.borrow().members.get(node).map(|member| member.store.clone())
    }

    /// Whether this is a node with the store of this one.
    pub fn is_sibling(&self, remote: &Remote) -> bool {
        matches!(remote, Remote::Node(run) if self.store_of(&run.node).as_ref() == Some(&self.context.cluster.store))
    }

    /// Returns all that this node can ask for blobs: a node of each other store, and the federated clusters.
    pub fn remotes(&self) -> impl Iterator<Item = Remote> + use<> {
        let clusters = self.context.cluster.federation.linked_clusters().into_iter().map(Remote::Cluster);
        self.other_stores().into_iter().map(|(_, run)| Remote::Node(run)).chain(clusters)
    }

    /// Whether another node may have stored a message, or moved it here.
    pub fn has_remotes(&self) -> bool {
        self.context.cluster.view.borrow().members.len() > 1
            || !self.context.cluster.federation.linked_clusters().is_empty()
    }

    pub fn is_live(&self, remote: &Remote) -> bool {
        match remote {
            Remote::Node(run) => self.context.cluster.view.borrow().is_live(run),
            Remote::Cluster(cluster) => self.context.cluster.federation.linked_clusters().contains(cluster),
            Remote::Caller(caller) => self.context.federation().is_some_and(|client| client.tenant(*caller).is_some()),
        }
    }
}
