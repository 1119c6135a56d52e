//! Sends purges to other nodes and federated clusters, and converts each purge's time to the receiver's clock.
//!
//! For a *new* purge, whose client is still waiting, the receiver is first asked for its *cutoff*, the time that covers
//! all blobs it has stored so far. The purge then deletes up to the cutoff, however much the clocks differ. Once the
//! client has its answer, newer blobs must survive. A purge that is *repeated* after that has only its converted time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Purged, Purges, Subject, records};
use crate::author;
use crate::nodes::{CLUSTER_TIMEOUT, Reading, Remote, expect_done};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::{MailPurge, frame::Body};
use waystation_cluster::roll::{DOWN, Roll, Whom};
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::StoreError;

/// Timeout for the answers of other nodes, after which the client gets its answer without them.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for learning a receiver's cutoff, and then for a federated cluster to learn the cutoffs of its own
/// stores. Both must happen before the client gets its answer, or a cutoff could cover blobs that were stored after the
/// purge.
const CUTOFF_TIMEOUT: Duration = Duration::from_secs(1);

/// Initial and maximum backoff for resending a purge to a receiver that did not answer.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// If this node cannot reach all other nodes, it asks this many of the reachable ones to forward the purge.
const FORWARDERS: usize = 2;

impl Purges {
    /// Applies a purge from a federated cluster on all nodes of this one, and forwards it to the other clusters if
    /// the sender cannot reach them all.
    pub async fn apply_in_cluster(self: &Arc<Self>, purge: &MailPurge) -> Result<Purged, StoreError> {
        let (now, whom) = (time::now(), if purge.pass_on { Whom::All } else { Whom::Stores });
        let purge = MailPurge { until_ms: purge.until_ms.min(now.0), pass_on: false, ..purge.clone() };
        let here = self.apply(&purge).await?;
        if author::is_void(&self.context, purge.author.as_ref()).await? {
            return Ok(here);
        }
        let roll = match purge.your_until_ms {
            0 => self.repeat_at(whom, &purge).await,
            cutoff => {
                // The age includes the wait for this node's store, because the client is answered without it.
                let age = time::now().since(Millis(cutoff));
                self.purge_at(whom, &MailPurge { your_until_ms: 0, ..purge }, age).await
            }
        };
        let purged = self.add_up(here, &roll).await?;
        // The operator is told that an erasure is done, so it is not enough that the other stores will get it later.
        Ok(Purged { is_safe: purged.is_safe && (!purge.erases || roll.is_complete()), ..purged })
    }

    /// Adds the results of other stores to that of this one. A purge that is not recorded here is safe only if it is
    /// owed to nobody.
    pub(super) async fn add_up(&self, here: Purged, roll: &Roll<Purged>) -> Result<Purged, StoreError> {
        let deleted = roll.answers().fold(here.deleted, |sum, purged| sum.saturating_add(purged.deleted));
        Ok(Purged { deleted, is_safe: here.is_safe || self.context.cluster.roll.owed(roll).await?.is_empty() })
    }

    /// Sends a new purge, and returns the answers that arrive in time. `age` is how long the client has already been
    /// waiting.
    pub(super) async fn purge_at(self: &Arc<Self>, whom: Whom<'_>, purge: &MailPurge, age: Duration) -> Roll<Purged> {
        let deadline = Instant::now() + CUTOFF_TIMEOUT.saturating_sub(age);
        let ask = |remote: Remote| {
            // A cluster needs two long round trips, and one lost packet can double each of them.
            let timeout = if matches!(remote, Remote::Cluster(_)) { CLUSTER_TIMEOUT } else { PURGE_TIMEOUT };
            let (this, purge, (sender, answer)) = (self.clone(), purge.clone(), oneshot::channel());
            // The task continues after the client has its answer. If this node restarts, the other node gets the purge
            // on the next link.
            self.context.until_stopped(async move {
                let _ = sender.send(this.retry_at(&remote, &purge, deadline).await);
            });
            async move { tokio::time::timeout(timeout, answer).await?.ok().flatten().ok_or(AskError::Broken) }
        };
        let roll = self.context.cluster.roll.call(whom, ask).await.doubting(|purged| !purged.is_safe);
        // Other nodes may reach a live node that this one does not, and other clusters any cluster.
        let confirmed = roll.answered.iter().filter(|(_, purged)| purged.is_safe);
        let confirmed = confirmed.filter_map(|(target, _)| self.context.cluster.roll.route(target));
        let (mut nodes, mut clusters): (Vec<_>, Vec<_>) = confirmed.partition(|it| matches!(it, Remote::Node(_)));
        let misses_node = roll.absent.iter().any(|(target, why)| target.store().is_some() && *why != DOWN);
        nodes.truncate(if misses_node { FORWARDERS } else { 0 });
        clusters.retain(|_| roll.missing().iter().any(|target| target.store().is_none()));
        self.send_in_background([nodes, clusters].concat(), MailPurge { pass_on: true, ..purge.clone() });
        roll
    }

    /// Forwards a purge to all other stores, on behalf of a node that could not reach them all.
    pub fn pass_on(self: &Arc<Self>, purge: MailPurge) {
        let nodes = self.nodes.other_stores().into_iter().map(|(_, run)| Remote::Node(run)).collect();
        self.send_in_background(nodes, MailPurge { pass_on: false, your_until_ms: 0, ..purge });
    }

    pub(super) fn send_in_background(self: &Arc<Self>, to: Vec<Remote>, purge: MailPurge) {
        let this = self.clone();
        // One attempt is enough, because the node that created the purge keeps retrying these stores itself.
        self.context.until_stopped(async move {
            join_all(to.iter().map(|remote| this.send(remote, None, &purge))).await;
        });
    }

    /// Forwards a purge that a federated cluster has repeated, with one attempt for each receiver. Repeated purges come
    /// by the thousand, so a receiver that fails gets a full resync instead of one retry task for each purge.
    async fn repeat_at(&self, whom: Whom<'_>, purge: &MailPurge) -> Roll<Purged> {
        let ask = |remote: Remote| async move {
            let answer = tokio::time::timeout(PURGE_TIMEOUT, self.send(&remote, None, purge)).await;
            if !matches!(answer, Ok(Ok(_))) && self.nodes.is_live(&remote) {
                match remote {
                    Remote::Cluster(_) => self.nodes.pending.purges.request(remote),
                    _ => self.nodes.pending.link_up(remote),
                }
            }
            answer?
        };
        self.context.cluster.roll.call(whom, ask).await.doubting(|purged| !purged.is_safe)
    }

    /// Sends a new purge, and retries until the receiver confirms it. The receiver's cutoff is used only if it is
    /// learnt before `deadline`. Returns `None` once the receiver is gone; it then gets the purge over its next link.
    async fn retry_at(&self, remote: &Remote, purge: &MailPurge, deadline: Instant) -> Option<Purged> {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let mut cutoff = None;
        while self.nodes.is_live(remote) {
            if cutoff.is_none() && Instant::now() < deadline {
                cutoff = self.nodes.cutoff(remote).await.ok().filter(|_| Instant::now() < deadline);
            }
            let answer = match cutoff {
                Some(cutoff) => {
                    let purge = MailPurge { your_until_ms: cutoff.time.0, ..converted(purge, cutoff) };
                    self.ask(remote, None, purge).await.ok()
                }
                None if Instant::now() >= deadline => self.send(remote, None, purge).await.ok(),
                None => None,
            };
            if answer.is_some() {
                return answer;
            }
            backoff.wait().await;
        }
        None
    }

    /// Makes one attempt to send a repeated purge, unless it is void. If `store` is given, only that store of a
    /// federated cluster gets the purge.
    pub async fn send(&self, to: &Remote, store: Option<&StoreId>, purge: &MailPurge) -> Result<Purged, AskError> {
        let Some(sent) = self.for_receiver(to, store, purge).await? else { return Ok(Purged::NOTHING) };
        self.ask(to, store, sent).await
    }

    /// See [`MailboxService::purge_records_for`](crate::MailboxService::purge_records_for).
    pub async fn records_for(&self, to: &Remote, value: &Bytes) -> Result<Vec<Bytes>, AskError> {
        let mut values = Vec::new();
        for purge in records::decode(value) {
            values.extend(self.for_receiver(to, None, &purge).await?.map(|purge| Bytes::from(purge.encode_to_vec())));
        }
        Ok(values)
    }

    /// Converts a purge to a receiver's clock. Returns `None` if the purge is void and must not be sent.
    async fn for_receiver(
        &self,
        to: &Remote,
        store: Option<&StoreId>,
        purge: &MailPurge,
    ) -> Result<Option<MailPurge>, AskError> {
        let is_void = author::is_void(&self.context, purge.author.as_ref()).await;
        if is_void.map_err(|error| AskError::Failed(error.to_string()))? || Subject::of(purge).is_none() {
            return Ok(None);
        }
        Ok(Some(converted(purge, self.nodes.clock(to, store).await?)))
    }

    async fn ask(&self, to: &Remote, store: Option<&StoreId>, purge: MailPurge) -> Result<Purged, AskError> {
        let done = expect_done(self.nodes.ask_store(to, store, Body::MailPurge(purge)).await?)?;
        Ok(Purged { deleted: done.count, is_safe: !done.yes })
    }
}

/// Converts a purge's time to the receiver's clock. The conversion errs on the early side, so that the time does not
/// creep forward as the purge passes through several nodes.
fn converted(purge: &MailPurge, clock: Reading) -> MailPurge {
    let until = Millis(purge.until_ms);
    // A time in the future means that this node's clock was set back and may be the wrong one, so it must not advance.
    let shift = if until <= time::now() { clock.offset.low() } else { clock.offset.low().min(0) };
    MailPurge { until_ms: until.shifted(shift).0, ..purge.clone() }
}
