//! Exchanges recorded purges with the stores that may have missed them, by a
//! [comparison](waystation_cluster::comparison).
//!
//! Each node fetches the purges that it lacks, so it knows when it has them all. Until then, a delivery fetches the
//! purges of its own mailbox first. A federated cluster is also sent those that it lacks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep};

use super::{Purges, Subject, records};
use crate::nodes::{NODE_TIMEOUT, Remote, unexpected_reply};
use crate::{ClusterName, author};
use waystation_cluster::comparison::{CompareError, Comparison, Direction, Other, PAGE_TIMEOUT, ask_node};
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_cluster::proto::{CompareRows, MailPurge, RowsCompared, frame::Body, reply};
use waystation_cluster::purges::{PURGES, PurgeHandler};
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::{Record, StoreError};

/// The number of purges that are sent or applied at once. It is a quarter of the concurrent requests that a federated
/// cluster allows each caller.
const PARALLEL: usize = 64;

/// Backoff (first and longest delay) for repeating a page that has failed.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// How long a delivery asks a live node for the purges of its mailbox before it backs off, and the delay between two
/// attempts.
const LEARN_TIMEOUT: Duration = Duration::from_secs(5);
const LEARN_DELAY: Duration = Duration::from_millis(50);

/// How long a node that has been declared dead waits for the others, if it has lost all of them.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long it waits if it sees some of them, but has no link.
const RELINK_TIMEOUT: Duration = Duration::from_secs(15);

/// The other side of a comparison of purges.
struct Exchange<'a> {
    purges: &'a Arc<Purges>,
    with: &'a Remote,
    /// The timeout of a request to a node.
    timeout: Duration,
    /// Lets only one of the pages in flight send its purges at a time.
    sending: Mutex<()>,
}

impl Purges {
    /// Sends a federated cluster the purges that it lacks, or fetches those of a node that this store lacks.
    pub async fn resync(self: &Arc<Self>, with: &Remote) -> bool {
        if let Remote::Node(node) = with {
            let has_all = self.nodes.pending.has_purges_of(node);
            let begun = time::monotonic();
            if self.compare(with, Direction::Fetch).await.is_ok() {
                self.compared_at.fetch_max(begun.0, Ordering::Relaxed);
                has_all.store(true, Ordering::Relaxed);
            }
        } else {
            // A cluster whose link has ended is compared again over the next one.
            self.compare(with, Direction::Send).await.unwrap_or_default();
        }
        true
    }

    /// Compares all purges with a remote, and repeats each page that fails for as long as the remote is live.
    async fn compare(self: &Arc<Self>, with: &Remote, direction: Direction) -> Result<(), LinkRefused> {
        let prepare = if matches!(with, Remote::Node(_)) { Comparison::with_node } else { Comparison::with_cluster };
        let mut comparison = prepare(&self.context.cluster.rows, PURGES.into(), direction);
        let other = Exchange { purges: self, with, timeout: PAGE_TIMEOUT, sending: Mutex::new(()) };
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        while self.nodes.is_live(with) {
            match comparison.run(&other).await {
                Ok(()) => return Ok(()),
                Err(error) if self.is_permanent(&error) => return Ok(()),
                Err(_) => backoff.wait().await,
            }
        }
        Err(LinkRefused::Gone)
    }

    /// Logs a failure of this node's store, and returns whether it is damage. Retrying that would hold up all other
    /// exchange with the remote for good.
    fn is_permanent(&self, error: &CompareError) -> bool {
        let CompareError::Store(error) = error else { return false };
        self.context.store_failed("purges", error);
        error.is_damage()
    }

    /// Applies the purges of these subjects that other stores know and this one may have missed. Returns false if a
    /// live node or cluster has not told them in time. One that is down or has no link is not waited for.
    pub async fn learn(self: &Arc<Self>, subjects: &[Subject<'_>]) -> bool {
        if subjects.is_empty() {
            return true;
        }
        let (cluster, mut distant) = (&self.context.cluster, Vec::new());
        for name in cluster.federation.linked_clusters() {
            if cluster.copies.lacks_purges_of(&name) {
                // The subjects are asked for together, because each takes a long round trip.
                for subject in subjects {
                    distant.push(Box::pin(self.learn_from_cluster(name.clone(), *subject)));
                }
            }
        }
        let (near, distant) = tokio::join!(self.learn_from_nodes(subjects), join_all(distant));
        near && !distant.contains(&false)
    }

    /// Waits for a federated cluster's purges of one subject, for as long as this node is behind that cluster.
    async fn learn_from_cluster(self: &Arc<Self>, name: ClusterName, subject: Subject<'_>) -> bool {
        let (cluster, deadline) = (&self.context.cluster, Instant::now() + LEARN_TIMEOUT);
        let (from, mut backoff) = (Remote::Cluster(name.clone()), Backoff::new(BACKOFF.0, BACKOFF.1));
        while cluster.copies.lacks_purges_of(&name) {
            if Instant::now() >= deadline {
                return false;
            }
            if cluster.unless_stalled(self.fetch(&from, &[subject])).await.unwrap_or(true) {
                break;
            }
            backoff.wait().await;
        }
        true
    }

    async fn learn_from_nodes(self: &Arc<Self>, subjects: &[Subject<'_>]) -> bool {
        let (stores, declared_dead_at) = (self.nodes.other_stores(), self.context.cluster.nodes().declared_dead_at);
        // What this node has heard before it was declared dead says nothing about the time since.
        let is_behind = self.awaits_others(declared_dead_at, time::monotonic());
        let is_open = |node: &NodeRun| is_behind || !self.nodes.pending.has_purges_of(node).load(Ordering::Relaxed);
        let has_one = AtomicBool::new(stores.iter().any(|(_, node)| !is_open(node)));
        let open = stores.iter().filter(|(_, node)| is_open(node));
        let learnt = open.map(|(store, _)| Box::pin(self.learn_from(store, subjects, &is_open, &has_one)));
        !join_all(learnt.collect::<Vec<_>>()).await.contains(&false) && (!is_behind || has_one.into_inner())
    }

    /// Whether this node must hear from another store, even if it has no link to any. The nodes that have declared it
    /// dead were alive, and have served purges without it. If it does not hear them now, that is probably because it is
    /// short of CPU time.
    pub(super) fn awaits_others(&self, declared_dead_at: Option<Millis>, now: Millis) -> bool {
        let Some(at) = declared_dead_at.filter(|at| at.0 > self.compared_at.load(Ordering::Relaxed)) else {
            return false;
        };
        match self.nodes.other_stores().is_empty() {
            true => now.since(at) < REJOIN_TIMEOUT && !self.context.cluster.roll.now().absent.is_empty(),
            false => now.since(at) < RELINK_TIMEOUT,
        }
    }

    /// Waits for one store's purges, while its node `is_open`. A silent node may only be slow, so it is left out only
    /// if this store `has_one` other node's purges, which include those that the silent one has passed on.
    async fn learn_from(
        self: &Arc<Self>,
        store: &StoreId,
        subjects: &[Subject<'_>],
        is_open: &(dyn Fn(&NodeRun) -> bool + Sync),
        has_one: &AtomicBool,
    ) -> bool {
        let (cluster, deadline) = (&self.context.cluster, Instant::now() + LEARN_TIMEOUT);
        let is_open = |node: &NodeRun| {
            let is_out =
                cluster.links.is_unlinked(node) || (has_one.load(Ordering::Relaxed) && cluster.links.is_silent(node));
            !is_out && is_open(node)
        };
        while let Some(node) = self.nodes.node_of(store).filter(is_open).map(Remote::Node) {
            if Instant::now() >= deadline {
                return false;
            }
            // While this node's database is stalled, the delivery holds back whatever may have been purged.
            if cluster.unless_stalled(self.fetch(&node, subjects)).await.unwrap_or(true) {
                has_one.store(true, Ordering::Relaxed);
                break;
            }
            sleep(LEARN_DELAY).await;
        }
        true
    }

    /// Makes one attempt to fetch a remote's purges of these subjects. Returns false if another is needed.
    async fn fetch(self: &Arc<Self>, from: &Remote, subjects: &[Subject<'_>]) -> bool {
        let other = Exchange { purges: self, with: from, timeout: NODE_TIMEOUT, sending: Mutex::new(()) };
        for key in subjects.iter().map(|subject| subject.key()).collect::<Vec<_>>() {
            // A comparison covers the keys after its prefix. Names have 64 digits, so no other shares all but the last.
            let prefix = key.slice(..key.len() - 1);
            match Comparison::with_node(&self.context.cluster.rows, prefix, Direction::Fetch).run(&other).await {
                // A node whose store fails counts as one that is down.
                Ok(()) | Err(CompareError::Other(AskError::Failed(_))) => {}
                Err(error) if self.is_permanent(&error) => {}
                Err(_) => return false,
            }
        }
        true
    }
}

#[async_trait]
impl Other for Exchange<'_> {
    type Error = CompareError;

    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, CompareError> {
        let Purges { context, nodes, .. } = &**self.purges;
        if let Remote::Node(node) = self.with {
            return Ok(ask_node(&context.cluster.links, node, request, self.timeout).await?);
        }
        match nodes.ask(self.with, Body::CompareRows(request)).await? {
            reply::Body::RowsCompared(compared) => Ok(compared),
            _ => Err(unexpected_reply().into()),
        }
    }

    async fn send(&self, rows: Vec<(Bytes, Record)>) -> Result<(), CompareError> {
        let (purges, to, _sending) = (self.purges, self.with, self.sending.lock().await);
        for some in rows.chunks(PARALLEL) {
            // Read the receiver's clock once, so that these purges all find the reading cached.
            purges.nodes.clock(to, None).await?;
            let pass_on =
                !purges.context.all_clusters().into_iter().all(|one| purges.nodes.is_live(&Remote::Cluster(one)));
            let asked = some.iter().map(|(_, record)| async move {
                for purge in records::decode(&record.value) {
                    purges.send(to, None, &MailPurge { pass_on, ..purge }).await?;
                }
                Ok(())
            });
            join_all(asked).await.into_iter().collect::<Result<(), AskError>>()?;
        }
        Ok(())
    }

    async fn merge(&self, fetched: RowsCompared) -> Result<(), CompareError> {
        if self.purges.clone().import(self.with, fetched.purges).await { Ok(()) } else { Err(AskError::Busy.into()) }
    }
}

#[async_trait]
impl PurgeHandler for Purges {
    fn identify(&self, value: &[u8]) -> u64 {
        records::sum_of_epochs(value)
    }

    async fn export(&self, value: &Bytes) -> Result<Vec<MailPurge>, StoreError> {
        let mut valid = Vec::new();
        for purge in records::decode(value) {
            if !author::is_void(&self.context, purge.author.as_ref()).await? {
                valid.push(purge);
            }
        }
        Ok(valid)
    }

    async fn import(self: Arc<Self>, from: &Remote, purges: Vec<MailPurge>) -> bool {
        let Ok(clock) = self.nodes.clock(from, None).await else { return false };
        let (this, is_federated, (sender, is_done)) =
            (self.clone(), matches!(from, Remote::Cluster(_)), oneshot::channel());
        // The task outlives the link, because a purge that is recorded here must reach the other stores as well.
        self.context.until_stopped(async move {
            let this = &this;
            let applied = stream::iter(purges).map(Ok).try_for_each_concurrent(PARALLEL, |purge| async move {
                let until_ms = Millis(purge.until_ms).shifted(clock.offset.high().saturating_neg()).0;
                let purge = MailPurge { until_ms, ..purge };
                if is_federated { this.apply_in_cluster(&purge).await } else { this.apply(&purge).await }.map(drop)
            });
            let _ = sender.send(applied.await.inspect_err(|error| this.context.store_failed("purge", error)).is_ok());
        });
        is_done.await == Ok(true)
    }

    async fn erased_until(&self, subject: Subject<'_>) -> Result<Option<Millis>, StoreError> {
        Ok(self.latest(subject, |purge| purge.erases).await?.map(|erasure| Millis(erasure.until_ms)))
    }
}
