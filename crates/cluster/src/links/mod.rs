//! Links between nodes: one supervised gRPC stream for each ordered pair of nodes.
//!
//! A node sends to another only on the link that it opened itself, and frames of one link arrive in order. The queue of
//! a link is bounded: a frame that does not fit is refused to the sender at once, and counted, so a slow node cannot
//! stall this one. If a link breaks, its queue is lost. [`FrameHandler::link_up`] tells the services when it is up
//! again, so that they can repeat what is still open. A request is a frame with a number; its reply is a frame on the
//! other node's link.

pub mod accept;
pub mod bounded_codec;
pub mod circuits;
mod client;
mod codec;
mod dial;
pub mod lazy;
pub mod pending_requests;
mod pull_permits;
pub mod queue;
mod receiver;
pub mod response_permit;
mod sender;
mod server;
mod services;
mod silence;
pub mod stream;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::settings::ClusterSettings;
use crate::view::{Member, View};
use waystation_domain::ids::{NodeId, NodeRun};
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::budget::Budget;
use waystation_runtime::slot::Slot;
use waystation_runtime::supervisor::Supervisor;

pub use circuits::{CircuitHandler, RemoteHalf};
use pending_requests::PendingRequests;
pub use pending_requests::{Answer, AskError, LinkRefused};
use pull_permits::Permits;
use queue::FrameQueue;
pub use services::{AdminHandler, FrameHandler, MailboxHandler, ProfileHandler, RowHandler, Services};
use silence::Silence;

/// Most bytes in the queue of one link, apart from the largest frames: a quarter of a second on a 256 Mbit/s line.
pub const QUEUE_BYTES: usize = 8 << 20;

/// The queue of a link. Its frames are encoded.
type LinkQueue = FrameQueue<BytesMut>;

/// Most bytes in a batch: a frame with a message of the largest configurable size, and room for others beside it.
const BATCH_LIMIT: usize = 80 << 20;

/// All links of a node. Clones share them.
#[derive(Clone)]
pub struct Links {
    inner: Arc<Inner>,
}

struct Inner {
    settings: ClusterSettings,
    links: RwLock<HashMap<NodeId, Arc<Link>>>,
    incoming: RwLock<HashMap<NodeId, Incoming>>,
    pending: PendingRequests,
    services: Arc<Services>,
    mailboxes: Slot<dyn MailboxHandler>,
    circuits: Slot<dyn CircuitHandler>,
    pull_permits: Permits,
    draining: AtomicBool,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

/// A stream that another node has opened.
struct Incoming {
    run: NodeRun,
    end: CancellationToken,
    /// Whether this run has ever been in the view.
    seen: bool,
}

/// Another node and the link to it, while it is in the view.
struct Link {
    run: NodeRun,
    grpc: String,
    gossip: SocketAddr,
    queue: LinkQueue,
    silence: Silence,
    /// Notified when the link breaks, so that requests on it fail at once.
    broken: Notify,
    /// Connection for mailbox pages and moved blobs, opened by the first of them.
    pulls: OnceLock<Channel>,
    /// Connection for circuits, opened by the first of them.
    circuits: OnceLock<Channel>,
    gone: CancellationToken,
}

impl Links {
    /// Starts without links. [`Links::follow`] opens them. `services` handle the frames that arrive.
    #[must_use]
    pub fn new(
        settings: ClusterSettings,
        services: Arc<Services>,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
    ) -> Self {
        let inner = Inner {
            settings,
            links: RwLock::default(),
            incoming: RwLock::default(),
            pending: PendingRequests::default(),
            services,
            mailboxes: Slot::default(),
            circuits: Slot::default(),
            pull_permits: Permits::default(),
            draining: AtomicBool::new(false),
            metrics,
            supervisor,
        };
        Self { inner: Arc::new(inner) }
    }

    /// The memory budget, against which the links to federated clusters count too.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.inner.settings.budget
    }

    /// Stops opening links, because this node is about to leave the cluster. The other nodes then close their streams,
    /// and a new one would only have to be closed again.
    pub fn drain(&self) {
        self.inner.draining.store(true, Ordering::Relaxed);
    }

    /// Releases the handlers of what arrives, so that they can be dropped. Called once the node has stopped.
    pub fn clear(&self) {
        self.inner.services.clear();
        self.inner.services.cluster.clear();
        self.inner.mailboxes.clear();
        self.inner.circuits.clear();
    }

    /// Accepts links from other nodes on `listener` until the node stops.
    ///
    /// # Errors
    /// When the gRPC server fails.
    pub fn serve(&self, listener: TcpListener) -> BoxFuture<'_, Result<(), tonic::transport::Error>> {
        Box::pin(async move { server::serve(self.inner.clone(), listener).await })
    }

    /// The nodes of the view to which this node has no link now, sorted.
    #[must_use]
    pub fn unlinked(&self) -> Vec<NodeId> {
        let links = self.inner.links.read();
        let down = links.values().filter(|link| !link.silence.is_link_up());
        let mut nodes: Vec<_> = down.map(|link| link.run.node.clone()).collect();
        nodes.sort();
        nodes
    }

    /// Whether a node of the view has been unreachable for so long that clients should not wait for it.
    #[must_use]
    pub fn is_silent(&self, run: &NodeRun) -> bool {
        let links = self.inner.links.read();
        links.get(&run.node).is_some_and(|link| link.run == *run && link.silence.is_silent(time::monotonic()))
    }

    /// Whether a node is silent because its link is down. One whose link is up may only be slow.
    #[must_use]
    pub fn is_unlinked(&self, run: &NodeRun) -> bool {
        let links = self.inner.links.read();
        links.get(&run.node).is_some_and(|link| link.run == *run && link.silence.is_unlinked(time::monotonic()))
    }

    /// Opens links to new members of `view`, and closes those to nodes that are not in it any more.
    pub fn follow(&self, view: &View) {
        let inner = &self.inner;
        let mut links = inner.links.write();
        links.retain(|_, link| {
            let stays = view.members.get(&link.run.node).is_some_and(|m| m.run == link.run && m.info.grpc == link.grpc);
            if !stays {
                link.gone.cancel();
            }
            stays
        });
        for member in view.others() {
            if !links.contains_key(&member.run.node) {
                let link = Arc::new(Link::new(member, inner));
                links.insert(member.run.node.clone(), link.clone());
                inner.supervisor.spawn_quiet(client::run(inner.clone(), link));
            }
        }
        drop(links);
        inner.incoming.write().retain(|node, incoming| {
            let stays = match view.members.get(node) {
                Some(member) => {
                    incoming.seen |= member.run == incoming.run;
                    member.run.generation <= incoming.run.generation
                }
                // A run that has never been in the view may be newer than the view. One that was in it and is missing
                // now is dead.
                None => !incoming.seen,
            };
            if !stays {
                incoming.end.cancel();
            }
            stays
        });
    }
}

impl Link {
    fn new(member: &Member, Inner { settings, metrics, supervisor, .. }: &Inner) -> Self {
        Self {
            run: member.run.clone(),
            grpc: member.info.grpc.clone(),
            gossip: member.gossip,
            queue: FrameQueue::new(QUEUE_BYTES, settings.budget.level(&metrics.cluster.link_queued_bytes)),
            silence: Silence::new(time::monotonic()),
            broken: Notify::new(),
            pulls: OnceLock::new(),
            circuits: OnceLock::new(),
            gone: supervisor.token().child_token(),
        }
    }
}

impl Inner {
    /// Finds the link to this run of a node, for calls on a connection of their own.
    fn link_to(&self, run: &NodeRun) -> Result<Arc<Link>, LinkRefused> {
        let known = self.links.read().get(&run.node).filter(|link| link.run == *run).cloned();
        known.filter(|link| !self.settings.partition.is_blocked(link.gossip)).ok_or(LinkRefused::Gone)
    }
}
