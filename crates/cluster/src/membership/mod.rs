//! Cluster membership: keeps the [`View`] of live nodes.
//!
//! chitchat (scuttlebutt gossip) spreads which nodes there are and their metadata: quickly while something changes,
//! and slowly at rest (`rounds`). Its own failure detector needs quick gossip at all times, so `detector` decides
//! which nodes are live. `roster` joins the two, and `view_updater` makes the view of that.
//!
//! A node is dead after two seconds of silence. One that was taken for dead, because it was paused or partitioned, is
//! live again after its next two heartbeats, and keeps its run. A node that shuts down in order announces that it
//! leaves, and is out of every view within a few gossip intervals. A clone of a live node gets into no view
//! (`probation`).

mod address;
mod address_change;
mod detector;
mod probation;
mod problems;
mod resolver;
mod roster;
mod rounds;
mod seeds;
mod start;
mod view_updater;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use chitchat::{ChitchatHandle, ChitchatId};
use futures::TryFutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

pub use self::detector::INTERVAL;
pub use self::problems::{AbsentRun, PublishedProblems, PublishedStores};
pub use self::resolver::Resolver;
use self::roster::Roster;
pub use self::start::{MembershipConfig, MembershipError};
use super::node_info::{EXTRA_PREFIX, Load, MAX_EXTRAS, Standing, is_fit_to_publish};
use super::view::{Superseded, View};
use waystation_domain::ids::NodeRun;
use waystation_domain::release::Outdated;

/// After this long, the other nodes know what a node has published. With up to three of them, all know it after the
/// first interval.
pub const GOSSIP_DELAY: Duration = INTERVAL.saturating_mul(3);

/// How long the view must stay unchanged before a joining node takes it for complete: the nodes that a seed knows are
/// live here after two heartbeats each.
const STABLE_TIME: Duration = INTERVAL.saturating_mul(3);

/// How long the seeds must have led to this node alone before it concludes that there are no others: their addresses
/// may reach the name server a moment later than its own.
const ALONE_TIME: Duration = Duration::from_secs(3);

/// How long a dead node is remembered, so that one that returns continues with the state that it had.
pub const DEAD_MEMORY: Duration = Duration::from_secs(3600);

/// Why an extra key was not published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The key or the value is too long, or the key has characters that are not allowed.
    #[error("metadata has a plain key of at most 32 bytes and a value of at most 1024")]
    Invalid,
    /// The node already publishes [`MAX_EXTRAS`] extra keys.
    #[error("a node publishes at most 16 extra keys")]
    TooMany,
}

/// A live node of the cluster runs a release that is too old.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot join the cluster of node {node}: {why}")]
pub struct OutdatedNode {
    /// The id of that node.
    pub node: String,
    /// Its release.
    pub why: Outdated,
}

/// A node's membership in its cluster. Clones share it.
#[derive(Clone)]
pub struct Membership {
    shared: Arc<Shared>,
}

struct Shared {
    me: NodeRun,
    gossip: SocketAddr,
    /// Whether the search for that address has used up the time for joining.
    is_late: bool,
    handle: ChitchatHandle,
    /// Is notified when the state of the gossip library may have changed.
    changed: Arc<Notify>,
    follows_load: AtomicBool,
    standing: Mutex<Standing>,
    /// The addresses to which the seeds lead, without this node's own.
    seeds: Mutex<Vec<SocketAddr>>,
    /// The number of other nodes that the seeds imply.
    seeded_nodes: AtomicUsize,
    roster: watch::Receiver<Roster>,
    view: watch::Receiver<Arc<View>>,
    superseded: watch::Receiver<Option<Superseded>>,
    outdated: watch::Sender<Option<OutdatedNode>>,
    /// Whether all seeds resolve, and lead to this node alone.
    only_me: watch::Receiver<bool>,
    leave: CancellationToken,
    left: CancellationToken,
}

impl Membership {
    /// This run of this node.
    #[must_use]
    pub fn me(&self) -> &NodeRun {
        &self.shared.me
    }

    /// Address at which other nodes gossip with this one. It stays as it was at the start if the machine gets another.
    #[must_use]
    pub fn gossip_address(&self) -> SocketAddr {
        self.shared.gossip
    }

    /// The current view.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.view.borrow().clone()
    }

    /// The view and its changes. Heartbeats and load do not count as changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.shared.view.clone()
    }

    /// Waits until other nodes are in the view and no more are added. Before that, this node must not answer clients on
    /// behalf of the cluster. It stops waiting once the seeds have led to this node alone for a while, and after
    /// `timeout` at the latest.
    ///
    /// # Errors
    /// If a node is too old. This one must not serve then, or a rolling upgrade would go on and split the cluster.
    pub async fn wait_for_nodes(&self, timeout: Duration) -> Result<(), OutdatedNode> {
        let timeout = if self.shared.is_late { timeout.min(ALONE_TIME) } else { timeout };
        let (mut view, mut outdated) = (self.watch(), self.shared.outdated.subscribe());
        let met = async {
            view.wait_for(|view| view.others().next().is_some()).await?;
            while let Ok(changed) = tokio::time::timeout(STABLE_TIME, view.changed()).await {
                changed?;
            }
            Ok::<(), watch::error::RecvError>(())
        };
        tokio::select! {
            // An error means that membership has ended. Its task reports that.
            result = met => result.unwrap_or_default(),
            Ok(Some(found)) = outdated.wait_for(Option::is_some).map_ok(|found| found.clone()) => return Err(found),
            () = self.wait_until_alone() => {
                tracing::info!("the seeds lead to no other node; serving alone until one joins");
            }
            () = tokio::time::sleep(timeout) => tracing::warn!(
                ?timeout, "found no other node (RELAY_JOIN_TIMEOUT_SECS); serving alone until one joins"
            ),
        }
        Ok(())
    }

    /// The number of nodes that the cluster has according to the seeds, this one included. A name that does not resolve
    /// counts as one node.
    #[must_use]
    pub fn size_by_seeds(&self) -> usize {
        let roster = self.shared.roster.borrow();
        let runs = || roster.live.keys().chain(roster.absent.keys());
        // A seed whose address belongs to another run of this node must not be counted as a second node.
        let is_mine = |seed: &&SocketAddr| {
            runs().any(|id| id.gossip_advertise_addr == **seed && *id.node_id == *self.shared.me.node.as_str())
        };
        let mine = self.shared.seeds.lock().iter().filter(is_mine).count();
        1 + self.shared.seeded_nodes.load(Ordering::Relaxed).saturating_sub(mine)
    }

    /// Waits until the seeds have led to this node alone for [`ALONE_TIME`].
    async fn wait_until_alone(&self) {
        let mut only_me = self.shared.only_me.clone();
        while only_me.wait_for(|is_set| *is_set).await.is_ok() {
            match tokio::time::timeout(ALONE_TIME, only_me.wait_for(|is_set| !is_set)).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => break,
                Err(_) => return,
            }
        }
        // Membership has ended before this was known.
        std::future::pending().await
    }

    /// Waits until another process is found to run under this node's id. This process should then stop.
    pub async fn superseded(&self) -> Superseded {
        let mut superseded = self.shared.superseded.clone();
        if let Ok(found) = superseded.wait_for(Option::is_some).await
            && let Some(found) = found.clone()
        {
            return found;
        }
        // Membership has ended, so none will be found.
        std::future::pending().await
    }

    /// Makes this node pose as another release.
    #[cfg(any(test, feature = "testing"))]
    pub async fn announce_version(&self, version: &str) {
        self.shared.set(super::node_info::VERSION, version).await;
    }

    /// Publishes whether this node is draining. A draining node owns no keys.
    pub async fn set_draining(&self, draining: bool) {
        self.shared.change_standing(|standing| standing.draining = draining).await;
    }

    /// Publishes whether the store of this node refuses writes. Such a node owns no names, and goes on serving.
    pub async fn set_unwritable(&self, unwritable: bool) {
        self.shared.change_standing(|standing| standing.unwritable = unwritable).await;
    }

    /// Publishes the load of this node.
    pub async fn report_load(&self, load: Load) {
        let (key, value) = load.to_pair();
        self.shared.set(key, &value).await;
    }

    /// Makes this node spread changes of load as quickly as other changes. Otherwise they take some seconds, because
    /// every connection changes the load, and a cluster with clients would never be at rest.
    pub fn follow_load(&self) {
        self.shared.follows_load.store(true, Ordering::Relaxed);
    }

    /// The load of a live node, if it has published one.
    #[must_use]
    pub fn load_of(&self, run: &NodeRun) -> Option<Load> {
        let live = &self.shared.roster.borrow().live;
        let is = |id: &ChitchatId| *id.node_id == *run.node.as_str() && id.generation_id == run.generation.0;
        live.iter().find(|(id, _)| is(id)).and_then(|(_, state)| Load::from_pairs(state.key_values()))
    }

    /// Publishes an extra key of this node. Other nodes find it in
    /// [`NodeInfo::extras`](super::node_info::NodeInfo::extras).
    ///
    /// # Errors
    /// [`PublishError`]; nothing has changed then.
    pub async fn publish(&self, key: &str, value: &str) -> Result<(), PublishError> {
        if !is_fit_to_publish(key, value) {
            return Err(PublishError::Invalid);
        }
        let key = format!("{EXTRA_PREFIX}{key}");
        let publish = |chitchat: &mut chitchat::Chitchat| {
            let state = chitchat.self_node_state();
            if !state.contains_key(&key) && state.iter_prefix(EXTRA_PREFIX).count() >= MAX_EXTRAS {
                return Err(PublishError::TooMany);
            }
            state.set(&key, value);
            Ok(())
        };
        self.shared.handle.with_chitchat(publish).await.inspect(|()| self.shared.changed.notify_one())
    }

    /// Announces to the other nodes that this one leaves, and stops gossip. Returns when that is done.
    pub async fn shutdown(&self) {
        self.shared.leave.cancel();
        self.shared.left.cancelled().await;
    }
}

impl Shared {
    async fn set(&self, key: &str, value: &str) {
        self.handle.with_chitchat(|chitchat| chitchat.self_node_state().set(key, value)).await;
        self.changed.notify_one();
    }

    async fn change_standing(&self, change: impl Fn(&mut Standing)) {
        let publish = |chitchat: &mut chitchat::Chitchat| {
            let mut standing = self.standing.lock();
            change(&mut standing);
            for (key, value) in standing.to_pairs() {
                chitchat.self_node_state().set(key, value);
            }
        };
        self.handle.with_chitchat(publish).await;
        self.changed.notify_one();
    }

    /// Whether there is no other node in the view.
    fn is_alone(&self) -> bool {
        self.view.borrow().others().next().is_none()
    }

    /// Starts an exchange of gossip with the node at `address`.
    fn gossip_with(&self, address: SocketAddr) {
        if let Err(error) = self.handle.gossip(address) {
            // The task of membership reports that.
            tracing::debug!(%error, "cannot start an exchange: gossip has ended");
        }
    }
}

#[cfg(test)]
mod tests;
