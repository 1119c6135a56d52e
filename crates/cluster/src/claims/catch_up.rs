//! Keeps this node's store of key bindings complete, by following another node and catching up with it.
//!
//! All nodes rank each other in the same order. Each node follows the best-ranked node that answers and has itself
//! caught up, which is called its *upstream*. A broken link or an unreachable node therefore only changes the path that
//! bindings take. A store is *new* until it has caught up for the first time, and a new store cannot be an upstream. If
//! all stores are new, they *bootstrap* the cluster by declaring themselves caught up. If the cluster lists other
//! regions, one of its nodes must first have heard one of them.
//!
//! Once this node has caught up, and its own bindings have had time to spread, it tells the index that it is *settled*.
//! Other nodes then stop asking it about every name that they do not know.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::Claims;
use crate::comparison::CompareError;
use crate::index::Topic;
use crate::proto::BindingsSpread;
use crate::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_observe::problems::Kind;
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

/// Backoff (first and longest delay) for trying again while this node does not follow the best-ranked node.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Time that a binding needs to reach all stores. A node stays unsettled for this long after it has forwarded one.
const SPREAD_TIME: Duration = Duration::from_millis(1_500);

/// How long new nodes wait for all their seeds before a majority bootstraps the cluster without the rest.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(3);

/// Returns how many nodes the cluster has according to the seeds, this one included.
pub type ClusterSize = Box<dyn Fn() -> usize + Send + Sync>;

/// How far this node has caught up.
#[derive(Default)]
pub struct Progress {
    /// The view in which this node has caught up with its upstream.
    caught_up: Option<Arc<View>>,
    /// When this node last had a binding that other nodes may lack.
    last_new_binding: Option<Instant>,
    /// Whether this node has yet to hear another region, and whether only that keeps it from bootstrapping.
    needs_regions: bool,
    awaits_only_regions: bool,
}

/// Result of one attempt to catch up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// This node follows the best-ranked node of the view, or there is no other node to follow.
    Best,
    /// This node follows a lower-ranked node, because the better ones are new or do not answer.
    Substitute,
    /// This node follows no node. `new_nodes` is the number of nodes which answered that their store is new.
    Behind { new_nodes: usize },
}

impl Claims {
    /// Records that this node has finished looking for its cluster and now serves clients. If its store is new and it
    /// finds no upstream, `cluster_size` tells it whether nodes are still missing that may have bindings.
    pub async fn joined(&self, cluster_size: impl Fn() -> usize + Send + Sync + 'static) {
        self.inner.cluster_size.get_or_init(|| Box::new(cluster_size));
        self.bootstrap_if_alone().await;
    }

    /// Bootstraps a single store at once, so that its first clients need not wait for the background task.
    pub(crate) async fn bootstrap_if_alone(&self) {
        let view = self.view();
        if view.other_stores().next().is_none() {
            self.bootstrap_cluster(&view, 0, Duration::ZERO).await.unwrap_or_else(|error| self.log_store(&error));
        }
        self.inner.behind.notify_one();
    }

    /// Records that the store has lost data or is a restored backup, so that it counts as new until it has caught up
    /// again.
    pub async fn distrust(&self) {
        self.inner.catch_up_state.set_new(true).await.unwrap_or_else(|error| self.log_store(&error));
        self.fall_behind();
    }

    /// Whether the store is known to be new, which means that it has yet to catch up.
    pub async fn is_new(&self) -> bool {
        self.inner.catch_up_state.is_new().await == Ok(true)
    }

    /// Sets whether the cluster must not be bootstrapped yet, because other regions may have bindings.
    pub(crate) fn set_needs_regions(&self, needs_regions: bool) {
        self.inner.progress.lock().needs_regions = needs_regions;
        self.inner.behind.notify_one();
    }

    /// Whether the store is new, and only another region can fill it.
    pub(crate) fn awaits_only_regions(&self) -> bool {
        self.inner.progress.lock().awaits_only_regions
    }

    /// Whether this node follows the best-ranked node of its view, and so has stopped looking for another upstream.
    #[must_use]
    pub fn follows_best(&self) -> bool {
        ranked(&self.view()).first().is_none_or(|best| self.inner.neighbours.lock().follows_unbroken(&best.run))
    }

    /// Whether this store has all bindings of its cluster, except for those that are spreading just now.
    #[must_use]
    pub fn has_all(&self) -> bool {
        if self.awaits_only_regions() {
            return true;
        }
        let view = self.view();
        let has_same_nodes = |earlier: &Arc<View>| view.others().all(|node| earlier.is_live(&node.run));
        self.inner.cluster_size.get().is_some()
            && self.inner.progress.lock().caught_up.as_ref().is_some_and(has_same_nodes)
    }

    /// Waits until this store [has all](Self::has_all) bindings, and returns false if that takes longer than `limit`.
    pub async fn has_all_within(&self, limit: Duration) -> bool {
        // The answer also depends on the view and on the regions, so no single event announces it.
        let has_all = async {
            while !self.has_all() {
                tokio::time::sleep(limit / 40).await;
            }
        };
        tokio::time::timeout(limit, has_all).await.is_ok()
    }

    /// Reports that frames between this node and `node` may have been lost. If `node` is the upstream, the two stores
    /// are compared again.
    pub(crate) fn may_have_missed(&self, node: &NodeRun) {
        if self.inner.neighbours.lock().follows(node) {
            self.fall_behind();
        }
    }

    /// Schedules another comparison with the upstream. Until then this node is unsettled: it asks all other nodes about
    /// unknown names, and they ask it.
    pub(super) fn fall_behind(&self) {
        self.inner.neighbours.lock().set_broken();
        self.set_caught_up(None);
        self.inner.behind.notify_one();
    }

    /// Notes that this node has a binding that others may lack, which delays settling by [`SPREAD_TIME`].
    pub(super) fn note_new_binding(&self) {
        self.inner.progress.lock().last_new_binding = Some(Instant::now());
    }

    /// Records the view in which this node has caught up, if any, and tells the index whether the node is settled.
    fn set_caught_up(&self, view: Option<&Arc<View>>) {
        let index = &self.inner.context.index;
        let mut progress = self.inner.progress.lock();
        progress.caught_up = view.cloned();
        match view {
            Some(view) => index.set_ready(Topic::Bindings, view),
            None => index.set_unready(Topic::Bindings),
        }
    }

    /// Keeps this store equal to the other stores until `views` closes. The caller must open the links to the nodes of
    /// a view before it publishes that view.
    pub(crate) async fn keep_up(&self, views: watch::Receiver<Arc<View>>) {
        tokio::select! {
            () = self.follow_views(views) => {}
            () = self.send_batches() => {}
        }
    }

    /// Catches up after each change of the view and whenever bindings may have been lost. Retries with backoff until
    /// this node follows the best-ranked node.
    async fn follow_views(&self, mut views: watch::Receiver<Arc<View>>) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let mut nodes_since = (0, Instant::now());
        loop {
            let view = views.borrow_and_update().clone();
            if nodes_since.0 != view.members.len() {
                nodes_since = (view.members.len(), Instant::now());
                backoff.reset();
            }
            let attempt = self.catch_up(&view, nodes_since.1).await.inspect_err(|error| self.log_store(error));
            if attempt.is_err() {
                // A store error also signals `behind`, so waiting in the `select!` below would retry without a delay.
                backoff.wait().await;
                continue;
            }
            let is_due = async {
                if matches!(attempt, Ok(Attempt::Best | Attempt::Substitute)) {
                    self.settle(&view).await;
                }
                if attempt == Ok(Attempt::Best) {
                    backoff.reset();
                    std::future::pending::<()>().await;
                }
                backoff.wait().await;
            };
            tokio::select! {
                // Check `behind` first, so that the node does not settle while another comparison is due.
                biased;
                () = self.inner.behind.notified() => {}
                changed = views.changed() => if changed.is_err() { return },
                () = is_due => {}
            }
        }
    }

    /// Waits until this node's latest binding has had time to reach all stores, and then records that the node has
    /// caught up in `view`.
    async fn settle(&self, view: &Arc<View>) {
        let last_new_binding = self.inner.progress.lock().last_new_binding;
        if let Some(last_new_binding) = last_new_binding.filter(|_| candidates(view).next().is_some()) {
            tokio::time::sleep_until(last_new_binding + SPREAD_TIME).await;
        }
        self.set_caught_up(Some(view));
    }

    /// Makes one attempt to catch up, and reports a problem if a new store finds no upstream. `stable_since` is when
    /// the number of nodes last changed.
    async fn catch_up(&self, view: &Arc<View>, stable_since: Instant) -> Result<Attempt, StoreError> {
        self.inner.neighbours.lock().keep(|node| view.is_live(node));
        let mut attempt = self.follow_best(view).await?;
        let was_new = self.inner.catch_up_state.is_new().await?;
        match attempt {
            Attempt::Best | Attempt::Substitute if was_new => {
                self.inner.catch_up_state.set_new(false).await?;
                tracing::info!("this node has caught up with the key bindings of its cluster");
            }
            Attempt::Best | Attempt::Substitute => {}
            Attempt::Behind { new_nodes } => {
                self.bootstrap_cluster(view, new_nodes, stable_since.elapsed()).await?;
                if candidates(view).next().is_none() && !self.inner.catch_up_state.is_new().await? {
                    attempt = Attempt::Best;
                }
            }
        }
        let is_stuck = self.inner.catch_up_state.is_new().await? && self.inner.cluster_size.get().is_some();
        self.inner.progress.lock().awaits_only_regions &= is_stuck;
        let detail = if self.awaits_only_regions() {
            "this region is new or has lost data, and has not heard any region in RELAY_FEDERATION_PEERS, so it binds \
             no new names and clients without a proof cannot read; if there is no other region yet, set \
             RELAY_FEDERATION_CATCH_UP=false"
        } else {
            "this node is new or has lost data, and reaches no node that has the key bindings of the cluster, so \
             vaults cannot register here and clients without a proof cannot read"
        };
        self.inner.context.metrics.problems.set(Kind::BindingsUnknown, "", is_stuck.then_some(detail));
        Ok(attempt)
    }

    /// Follows the best node that answers and is not new, and compares the stores unless they are known to be equal.
    async fn follow_best(&self, view: &View) -> Result<Attempt, StoreError> {
        let mut new_nodes = 0;
        for (rank, node @ Member { run, .. }) in ranked(view).into_iter().enumerate() {
            let success = if rank == 0 { Attempt::Best } else { Attempt::Substitute };
            if self.inner.neighbours.lock().follows_unbroken(run) {
                return Ok(success);
            }
            let Ok(probe) = self.send_bindings(run, BindingsSpread::default()).await else { continue };
            if probe.is_new {
                new_nodes += 1;
                continue;
            }
            self.set_caught_up(None);
            self.inner.neighbours.lock().follow(run);
            let Err(error) = self.compare(view, node).await else { return Ok(success) };
            self.inner.neighbours.lock().set_broken();
            match error {
                CompareError::Store(error) => return Err(error),
                CompareError::Outdated => break,
                CompareError::Other(error) => {
                    tracing::debug!(node = %run.node, %error, "could not compare key bindings; will try another node");
                }
            }
        }
        Ok(Attempt::Behind { new_nodes })
    }

    /// Marks a new store as caught up if no node exists from which it could catch up. That is so when all nodes are
    /// new or share this store.
    ///
    /// After [`BOOTSTRAP_DELAY`] a majority of such nodes suffices, so that a cluster can start although one of its
    /// machines is down. A node on a database that sees no other store does not wait at all, because its seeds usually
    /// use the same database.
    async fn bootstrap_cluster(&self, view: &View, new_nodes: usize, waited: Duration) -> Result<(), StoreError> {
        let Some(by_seeds) = self.inner.cluster_size.get().map(|size| size()) else { return Ok(()) };
        let present = 1 + new_nodes + view.siblings().count();
        let all = by_seeds.max(view.members.len());
        let is_only_database = self.inner.is_store_shared && view.other_stores().next().is_none();
        let is_enough = is_only_database || present >= all || (2 * present > all && waited >= BOOTSTRAP_DELAY);
        let state = &self.inner.catch_up_state;
        if is_enough && state.is_new().await? {
            let needs_regions = self.inner.progress.lock().needs_regions;
            if needs_regions && !state.is_recorded_as_caught_up().await? {
                self.inner.progress.lock().awaits_only_regions = true;
            } else {
                state.set_new(false).await?;
            }
        }
        Ok(())
    }
}

/// The nodes that can be this node's upstream: those with another store.
fn candidates(view: &View) -> impl Iterator<Item = &Member> {
    view.others().filter(|node| !view.shares_store(node))
}

/// The [`candidates`], best first.
pub(super) fn ranked(view: &View) -> Vec<&Member> {
    let mut nodes: Vec<_> = candidates(view).collect();
    // Nodes on a shared database rank last, because they must first be told of bindings that a sibling has stored.
    nodes.sort_by_key(|node| (node.info.shared_store.is_some(), node.info.declines_ownership(), node.hash));
    nodes
}
