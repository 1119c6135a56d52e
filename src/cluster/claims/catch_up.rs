//! Chooses this node's upstream, catches up with it, and tells the index when others need not ask this node any more.
//!
//! All nodes rank each other alike, and each follows the best one that answers it and has caught up itself. So a link
//! that is cut, or a node without links, changes the path of bindings and does not stop them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::Claims;
use super::compare::CompareError;
use crate::cluster::index::Topic;
use crate::cluster::proto::BindingsSpread;
use crate::cluster::view::{Member, View};
use crate::domain::ids::NodeRun;
use crate::observe::problems::Kind;
use crate::runtime::backoff::Backoff;
use crate::store::StoreError;

/// Retry delays, from first to longest, while this node does not follow the best node of its view.
const RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Time in which a binding has reached all stores. A node that has just passed one on stays unsettled for so long.
const SPREAD_TIME: Duration = Duration::from_millis(1_500);

/// Time for which new nodes wait for the rest of their seeds, before more than half of them begin without.
const FOUNDING_DELAY: Duration = Duration::from_secs(3);

/// Returns how many nodes the cluster has according to the seeds, this one included.
pub type ClusterSize = Box<dyn Fn() -> usize + Send + Sync>;

/// This node is settled for bindings in the view in which it has done both of these.
#[derive(Default)]
pub struct Progress {
    /// The view in which it has caught up with its upstream.
    caught_up: Option<Arc<View>>,
    /// The view in which it has handed bindings over to the nodes of older releases.
    pub handed_over: Option<Arc<View>>,
    /// When it last had a binding that others may lack.
    last_news: Option<Instant>,
}

/// Result of one attempt to catch up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// This node follows the best node of the view, or there is no other store.
    Best,
    /// It follows another one, because a better one does not answer or is new.
    Substitute,
    /// It follows no node. So many others have answered that they are new.
    Behind { new_nodes: usize },
}

impl Claims {
    /// Says that this node has looked for the others, and serves clients now. If its store is new and nobody has bindings
    /// for it, `cluster_size` tells whether nodes are missing that may have some.
    pub async fn joined(&self, cluster_size: impl Fn() -> usize + Send + Sync + 'static) {
        self.inner.cluster_size.get_or_init(|| Box::new(cluster_size));
        let view = self.view();
        // The first clients of a single store should not have to wait for the task.
        if view.other_stores().next().is_none() {
            self.found_cluster(&view, 0, Duration::ZERO).await.unwrap_or_else(|error| self.log_store(&error));
        }
        self.inner.behind.notify_one();
    }

    /// Says that the store has lost data, or is a restored backup. It counts as new until it has caught up again.
    pub async fn distrust(&self) {
        if !self.inner.is_store_shared {
            self.inner.standing.set_new(true).await.unwrap_or_else(|error| self.log_store(&error));
            self.fall_behind();
        }
    }

    /// Whether this node follows the best node of its view, and so has stopped looking for another upstream.
    #[must_use]
    pub fn follows_best(&self) -> bool {
        ranked(&self.view()).first().is_none_or(|best| self.inner.neighbours.lock().follows_unbroken(&best.run))
    }

    /// Whether this store has all bindings of its cluster, except for those that are spreading just now.
    pub(in crate::cluster) fn has_all(&self) -> bool {
        let view = self.view();
        let has_same_nodes = |earlier: &Arc<View>| view.others().all(|node| earlier.is_live(&node.run));
        self.inner.cluster_size.get().is_some()
            && view.others().all(|node| node.info.has_all_bindings || view.shares_store(node))
            && self.inner.progress.lock().caught_up.as_ref().is_some_and(has_same_nodes)
    }

    /// Has the stores compared again if `node` is the upstream, because frames between the two may be lost.
    pub(in crate::cluster) fn may_have_missed(&self, node: &NodeRun) {
        if self.inner.neighbours.lock().follows(node) {
            self.fall_behind();
        }
    }

    /// Has the stores compared again. Until then this node asks all others about names, and they ask it.
    pub(super) fn fall_behind(&self) {
        self.inner.neighbours.lock().set_broken();
        self.record_progress(|progress| progress.caught_up = None);
        self.inner.behind.notify_one();
    }

    pub(super) fn had_news(&self) {
        self.inner.progress.lock().last_news = Some(Instant::now());
    }

    pub(super) fn record_progress(&self, change: impl FnOnce(&mut Progress)) {
        let index = &self.inner.index;
        let mut progress = self.inner.progress.lock();
        change(&mut progress);
        match (&progress.caught_up, &progress.handed_over) {
            (Some(one), Some(other)) if Arc::ptr_eq(one, other) => index.set_ready(Topic::Bindings, one),
            // The index itself notices whether a new view matters.
            (Some(_), Some(_)) => {}
            (None, _) | (_, None) => index.set_unready(Topic::Bindings),
        }
    }

    /// Keeps this store equal to the others until `views` ends. The links to the nodes of each view exist by then.
    pub(in crate::cluster) async fn keep_up(&self, views: watch::Receiver<Arc<View>>) {
        tokio::select! {
            () = self.follow_views(views) => {}
            () = self.send_batches() => {}
        }
    }

    async fn follow_views(&self, mut views: watch::Receiver<Arc<View>>) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let mut nodes_since = (0, Instant::now());
        loop {
            let view = views.borrow_and_update().clone();
            if nodes_since.0 != view.members.len() {
                nodes_since = (view.members.len(), Instant::now());
                backoff.reset();
            }
            let attempt = self.catch_up(&view, nodes_since.1).await.inspect_err(|error| self.log_store(error));
            if attempt.is_err() {
                // A store that fails asks for another attempt by itself, which would leave no pause.
                tokio::time::sleep(backoff.next(rand::random())).await;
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
                tokio::time::sleep(backoff.next(rand::random())).await;
            };
            tokio::select! {
                // A reason to compare again comes first, so that the node does not settle in spite of it.
                biased;
                () = self.inner.behind.notified() => {}
                changed = views.changed() => if changed.is_err() { return },
                () = is_due => {}
            }
        }
    }

    /// Records that this node has caught up in a view, once its latest news has had the time to reach all stores.
    async fn settle(&self, view: &Arc<View>) {
        let last_news = self.inner.progress.lock().last_news;
        if let Some(last_news) = last_news.filter(|_| candidates(view).next().is_some()) {
            tokio::time::sleep_until((last_news + SPREAD_TIME).into()).await;
        }
        self.record_progress(|progress| progress.caught_up = Some(view.clone()));
    }

    async fn catch_up(&self, view: &Arc<View>, stable_since: Instant) -> Result<Attempt, StoreError> {
        self.inner.neighbours.lock().keep(|node| view.is_live(node));
        let mut attempt = self.follow_best(view).await?;
        let was_new = self.inner.standing.is_new().await?;
        match attempt {
            Attempt::Best | Attempt::Substitute if was_new => {
                self.inner.standing.set_new(false).await?;
                tracing::info!("this node has caught up with the key bindings of its cluster");
            }
            Attempt::Best | Attempt::Substitute => {}
            Attempt::Behind { new_nodes } => {
                self.found_cluster(view, new_nodes, stable_since.elapsed()).await?;
                if candidates(view).next().is_none() && !self.inner.standing.is_new().await? {
                    attempt = Attempt::Best;
                }
            }
        }
        let is_stuck = self.inner.standing.is_new().await? && self.inner.cluster_size.get().is_some();
        let detail = "this node is new or has lost data, and reaches no node that has the key bindings of the cluster, \
                      so vaults cannot register here and clients without a proof cannot read";
        self.inner.metrics.problems.set(Kind::BindingsUnknown, "", is_stuck.then_some(detail));
        Ok(attempt)
    }

    /// Follows the best node that answers and is not new, and compares the stores unless they are known to be equal.
    async fn follow_best(&self, view: &View) -> Result<Attempt, StoreError> {
        let mut new_nodes = 0;
        for (rank, Member { run, .. }) in ranked(view).into_iter().enumerate() {
            let success = if rank == 0 { Attempt::Best } else { Attempt::Substitute };
            if self.inner.neighbours.lock().follows_unbroken(run) {
                return Ok(success);
            }
            let Ok(probe) = self.send_bindings(run, BindingsSpread::default()).await else { continue };
            if probe.is_new {
                new_nodes += 1;
                continue;
            }
            self.record_progress(|progress| progress.caught_up = None);
            self.inner.neighbours.lock().follow(run);
            let Err(error) = self.compare(run).await else { return Ok(success) };
            self.inner.neighbours.lock().set_broken();
            match error {
                CompareError::Store(error) => return Err(error),
                CompareError::Node(error) => {
                    tracing::debug!(node = %run.node, %error, "could not compare key bindings; will try another node");
                }
            }
        }
        Ok(Attempt::Behind { new_nodes })
    }

    /// Ends the wait of a new store if there is nobody to catch up with: all nodes are new or of an older release, which
    /// is asked for each name. After a while more than half of the nodes suffice, so that a cluster can start although
    /// one of its machines does not. A database that sees no other store does not wait, because its seeds are usually
    /// nodes of its own.
    async fn found_cluster(&self, view: &View, new_nodes: usize, waited: Duration) -> Result<(), StoreError> {
        let Some(by_seeds) = self.inner.cluster_size.get().map(|size| size()) else { return Ok(()) };
        let present =
            1 + new_nodes + view.others().filter(|node| !node.info.has_all_bindings || view.shares_store(node)).count();
        let all = by_seeds.max(view.members.len());
        let is_only_database = self.inner.is_store_shared && view.other_stores().next().is_none();
        let is_enough = is_only_database || present >= all || (2 * present > all && waited >= FOUNDING_DELAY);
        if is_enough && self.inner.standing.is_new().await? {
            self.inner.standing.set_new(false).await?;
        }
        Ok(())
    }
}

/// The nodes that this one may follow.
fn candidates(view: &View) -> impl Iterator<Item = &Member> {
    view.others().filter(|node| node.info.has_all_bindings && !view.shares_store(node))
}

/// The [`candidates`], best first.
fn ranked(view: &View) -> Vec<&Member> {
    let mut nodes: Vec<_> = candidates(view).collect();
    // Nodes of a database come last, because they have to be told of what another node of it has stored first.
    nodes.sort_by_key(|node| (node.info.shared_store.is_some(), node.info.declines_ownership(), node.hash));
    nodes
}
