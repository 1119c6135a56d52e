//! Moves blobs to federated clusters until storage use is below the goal.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::Offload;
use super::select::{BATCH, Batch, Scope, Selection, may_move};
use super::send::{OFFER_TIMEOUT, Sent};
use crate::local_store::{LeaseGuard, Target};
use waystation_domain::mailbox::charge;
use waystation_store::StoreError;

/// Minimum pause between two batches. The pause is as long as the last batch took, to leave the disk to other work.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// An automatic run ends after this long, because a store of this cluster may have room again.
const MAX_AUTOMATIC: Duration = Duration::from_secs(5);

/// Goal of a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Goal {
    /// Moves blobs until at most this part of the quota is in use, or no target is clearly emptier than this node.
    Below(f64),
    /// Moves blobs until at most this part of the quota is in use, also to fuller targets, with more batches in flight
    /// and without pauses.
    Fast(f64),
}

impl Goal {
    /// Maximum number of unanswered batches for each target. Each waits for several disk syncs on both sides; two keep
    /// one target busy, and leave room for traffic.
    fn in_flight(self) -> usize {
        match self {
            Self::Below(_) => 2,
            Self::Fast(_) => 4,
        }
    }

    fn part(self) -> f64 {
        match self {
            Self::Below(part) | Self::Fast(part) => part,
        }
    }
}

/// Progress of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// Number of blobs that moved.
    pub blobs: u64,
    /// Bytes that they were charged.
    pub bytes: u64,
    /// Number of refusals: at most one for each blob and target.
    pub refused: u64,
    /// Bytes above the goal.
    pub left: u64,
    /// Blobs and bytes by target.
    pub to: HashMap<String, (u64, u64)>,
}

impl Progress {
    fn add(&mut self, target: &Target, blobs: u64, bytes: u64) {
        (self.blobs, self.bytes) = (self.blobs + blobs, self.bytes + bytes);
        let to = self.to.entry(target.to_string()).or_default();
        (to.0, to.1) = (to.0 + blobs, to.1 + bytes);
    }

    fn add_sent(&mut self, target: &Target, sent: &Sent) {
        self.add(target, sent.blobs, sent.bytes);
        self.refused += sent.refused.len() as u64;
    }
}

/// A batch whose outcome is known.
struct Finished {
    target: Target,
    /// Bytes that its blobs were charged.
    bytes: u64,
    sent: Result<Sent, StoreError>,
}

type Batches = FuturesUnordered<BoxFuture<'static, Option<Finished>>>;

impl Offload {
    /// See [`MailboxService::offload`](crate::MailboxService::offload).
    pub fn run<'a>(
        self: &'a Arc<Self>,
        goal: Goal,
        report: &'a mut (dyn FnMut(&Progress) + Send),
    ) -> BoxFuture<'a, Result<Progress, StoreError>> {
        Box::pin(async move { self.run_in(Scope::Unmoved, goal, report).await })
    }

    pub(super) async fn run_in(
        self: &Arc<Self>,
        scope: Scope,
        goal: Goal,
        report: &mut (dyn FnMut(&Progress) + Send),
    ) -> Result<Progress, StoreError> {
        let permit = self.permit.clone().acquire_owned().await;
        let lease = self.lease.acquire().await?;
        let mut progress = Progress::default();
        let mut batches = Batches::new();
        let mut selection = Selection::new(scope, goal.in_flight());
        let (mut in_flight, started) = (0, Instant::now());
        loop {
            let here = self.capacity().await?;
            progress.left = here.bytes_above(goal.part());
            report(&progress);
            let begun = Instant::now();
            while progress.left > in_flight && (matches!(goal, Goal::Fast(_)) || started.elapsed() < MAX_AUTOMATIC) {
                selection.here = matches!(goal, Goal::Below(_)).then(|| here.minus(in_flight));
                let Some(batch) = self.next_batch(&mut selection, progress.left - in_flight).await? else { break };
                in_flight += batch.bytes();
                batches.push(self.clone().send(batch, lease.clone()).boxed());
            }
            if batches.is_empty() {
                break;
            }
            let finished = match (self.in_flight.next_slow(Instant::now()), goal) {
                (Some(slow), _) => tokio::select! {
                    finished = batches.next() => finished,
                    // Its target is slow now; others may take the next blobs.
                    () = tokio::time::sleep_until(slow) => continue,
                },
                (None, Goal::Fast(_)) => batches.next().await,
                (None, Goal::Below(_)) => break,
            };
            // No batch is in flight, or the node stops.
            let Some(Some(Finished { target, bytes, sent })) = finished else { break };
            in_flight -= bytes;
            let sent = sent?;
            progress.add_sent(&target, &sent);
            if sent.closed {
                selection.close(target.clone());
            }
            self.try_others(&mut selection, sent.refused).await?;
            if matches!(goal, Goal::Below(_)) {
                tokio::time::sleep(begun.elapsed().max(MIN_PAUSE)).await;
            }
        }
        drop(permit);
        self.finish_later(batches);
        if progress.blobs + progress.refused > 0 {
            let Progress { blobs, bytes, refused, left, .. } = progress;
            tracing::info!(blobs, bytes, refused, left, "moved blobs to other clusters");
        }
        Ok(progress)
    }

    /// Offers a batch; `None` if the node stops before its outcome is known. Its journal entry is then recovered after
    /// the restart: blobs are deleted only for answers of the target.
    async fn send(self: Arc<Self>, batch: Batch, lease: LeaseGuard) -> Option<Finished> {
        let target = batch.entry.target.clone();
        let bytes = batch.bytes();
        let stop = self.context.supervisor.token();
        let sent =
            stop.run_until_cancelled(self.offer(batch.entry, batch.blobs, batch.here, OFFER_TIMEOUT, &lease)).await?;
        drop(batch.guard);
        Some(Finished { target, bytes, sent })
    }

    fn finish_later(self: &Arc<Self>, mut batches: Batches) {
        if batches.is_empty() {
            return;
        }
        let this = self.clone();
        self.context.supervisor.spawn_quiet(async move {
            while let Some(Some(Finished { target, sent, .. })) = batches.next().await {
                match sent {
                    Ok(Sent { blobs, .. }) => {
                        tracing::info!(cluster = %target, blobs, "a slow federated cluster accepted blobs")
                    }
                    Err(error) => this.context.store_failed("offload", &error),
                }
            }
        });
    }

    /// See [`MailboxService::offload_plan`](crate::MailboxService::offload_plan).
    pub async fn plan(&self, part: f64) -> Result<Progress, StoreError> {
        let mut plan = Progress::default();
        let mut capacities = self.capacities(&BTreeSet::new());
        plan.left = self.capacity().await?.bytes_above(part);
        let mut after = None;
        while plan.left > 0 {
            let oldest = self.store.blobs.oldest(after, 0, BATCH, self.context.moment()).await?;
            for blob in oldest.blobs.iter().filter(|blob| may_move(blob)) {
                let Some(target) = self.emptiest(capacities.iter()).filter(|_| plan.left > 0) else { return Ok(plan) };
                let bytes = charge(blob.body.len());
                plan.add(&target, 1, bytes);
                plan.left = plan.left.saturating_sub(bytes);
                if let Some(capacity) = capacities.get_mut(&target) {
                    capacity.used += bytes;
                }
            }
            after = oldest.next;
            if after.is_none() {
                break;
            }
        }
        Ok(plan)
    }
}
