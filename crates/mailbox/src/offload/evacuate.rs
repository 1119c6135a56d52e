//! Evacuates a node: moves all blobs of its store to the other stores of its cluster, and those that these refuse to
//! federated clusters. A store that another node keeps in service is left as it is.
//!
//! All blobs of a mailbox go to the same store, oldest first, which preserves their order. The timestamps in their ids
//! are converted to that store's clock, because the store compares them with the times of purges.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::future::join_all;
use tokio::time::Instant;

use super::journal::Offered;
use super::run::Goal;
use super::select::Scope;
use super::{Devices, Offload, span};
use crate::local_store::Moves;
use crate::nodes::{Remote, convert};
use crate::session::Receipts;
use crate::span::Timer;
use waystation_cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use waystation_domain::clock::MAX_CLOCK_LEAD;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{BlobPosition, MailboxKey};
use waystation_store::{ForwardResult, ForwardedBlob, PageLimit, StoreError, TransferBlob};

const BATCH: PageLimit = PageLimit { blobs: 128, bytes: 1 << 20 };

const NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// Destination recorded for blobs that moved to another node of this cluster.
const IN_CLUSTER: Bytes = Bytes::new();

/// A node of this cluster that may take blobs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    run: NodeRun,
    store: StoreId,
}

impl Offload {
    /// See [`MailboxService::evacuate`](crate::MailboxService::evacuate).
    pub fn evacuate<'a>(
        self: &'a Arc<Self>,
        report: &'a mut (dyn FnMut(u64) + Send),
    ) -> BoxFuture<'a, Result<u64, StoreError>> {
        Box::pin(async move {
            let view = self.context.cluster.nodes();
            if view.siblings().any(|member| !member.info.draining) {
                report(0);
                return Ok(0);
            }
            let serving = view.others().filter(|member| !member.info.draining);
            let mut targets: Vec<_> =
                serving.map(|node| Target { run: node.run.clone(), store: node.store.clone() }).collect();
            let is_last = targets.is_empty();
            // The permit prevents offers to federated clusters meanwhile. Blobs already offered are skipped until the
            // outcome of their offer is known, unless the cluster is away: then no answer may come before this node is
            // gone.
            let permit = self.permit.clone().acquire_owned().await;
            let _lease = self.lease.acquire().await?;
            self.reconcile_soon();
            let offered = self.journal.offered().await?;
            let unanswerable = self.unanswerable_offers().await?;
            let may_move = |blob: &TransferBlob| {
                let mailbox = blob.mailbox;
                let message = blob.position.id.message();
                !offered.contains(mailbox, message) || unanswerable.contains(mailbox, message)
            };
            self.count_for_evacuation().await?;
            let devices = self.store.devices().await?;
            let mut after = None;
            while !targets.is_empty() {
                let oldest = self.store.blobs.oldest(after, u8::MAX, BATCH, self.context.moment()).await?;
                self.distribute(oldest.blobs.into_iter().filter(may_move).collect(), &mut targets, &devices).await?;
                report(self.store.blobs.usage().await?.blobs);
                after = oldest.next;
                if after.is_none() {
                    break;
                }
            }
            drop(permit);
            // This node cannot wait until a refusal is forgotten.
            self.targets.lock().forget_refusals();
            // Messages between devices go last: a cluster of an older release refuses them, and then takes nothing for a
            // while.
            for scope in [Scope::Blobs].into_iter().chain(is_last.then_some(Scope::Everything)) {
                let before = self.store.blobs.usage().await?.blobs;
                if before > 0 {
                    self.run_in(scope, Goal::Fast(0.0), &mut |moved| report(before.saturating_sub(moved.blobs)))
                        .await?;
                }
            }
            let left = self.store.blobs.usage().await?.blobs;
            report(left);
            Ok(left)
        })
    }

    /// See [`MailboxService::count_for_evacuation`](crate::MailboxService::count_for_evacuation).
    pub async fn count_for_evacuation(&self) -> Result<u64, StoreError> {
        drop(self.receiving.write().await);
        // Expired blobs need not be moved.
        self.store.sweep().await;
        Ok(self.store.blobs.usage().await?.blobs)
    }

    /// Returns the messages that were offered to federated clusters which cannot be reached. Such a cluster may have
    /// stored some of them; its copies are recognized, like those of a message that was sent to two clusters.
    async fn unanswerable_offers(&self) -> Result<Offered, StoreError> {
        let reachable = self.context.cluster.federation.linked_clusters();
        let entries = self.journal.entries().await?.into_iter();
        Ok(Offered::by(entries.filter(|entry| !reachable.contains(&entry.target) && !self.in_flight.has(entry))))
    }

    /// Transfers each blob to its mailbox's target, and tries the other targets in turn if the blob is refused. Removes
    /// from `targets` those that accept no more blobs.
    async fn distribute(
        &self,
        blobs: Vec<TransferBlob>,
        targets: &mut Vec<Target>,
        devices: &Devices,
    ) -> Result<(), StoreError> {
        let all = targets.clone();
        let mut shares = BTreeMap::<usize, Vec<TransferBlob>>::new();
        for blob in blobs {
            shares.entry(self.first_target(&blob.mailbox, &all)).or_default().push(blob);
        }
        let all = &all;
        let transfers = shares.into_iter().map(|(first, mut blobs)| async move {
            let mut closed = Vec::new();
            for target in all.iter().cycle().skip(first).take(all.len()) {
                if blobs.is_empty() {
                    break;
                }
                let (refused, accepts) = self.transfer(target, &blobs, devices).await?;
                closed.extend((!accepts).then_some(target));
                blobs = refused;
            }
            Ok::<_, StoreError>(closed)
        });
        for closed in join_all(transfers.collect::<Vec<_>>()).await {
            let closed = closed?;
            targets.retain(|target| !closed.contains(&target));
        }
        Ok(())
    }

    /// Returns the index of the target to try first for a mailbox: the one that received the earlier blobs of its
    /// group. Groups that have not moved yet are spread evenly over all targets.
    fn first_target(&self, mailbox: &MailboxKey, targets: &[Target]) -> usize {
        let last = self.store.moves.last(mailbox);
        let known = targets.iter().position(|target| Some(&target.store) == last.as_ref());
        known.unwrap_or_else(|| usize::from(Moves::group(mailbox)) % targets.len().max(1))
    }

    /// Returns the milliseconds to add to blobs' timestamps to convert them to a target's clock, or `None` if that
    /// clock cannot be read. The result errs on the late side, so that a blob stored after a purge never appears to
    /// predate the purge.
    async fn shift_for(&self, target: &Target) -> Option<i64> {
        let read = self.nodes.clock(&Remote::Node(target.run.clone()), None).await.ok()?.offset;
        let mut clocks = self.clocks.lock();
        // Keep the first reading while later ones agree with it. Readings differ by a few milliseconds, which could
        // reorder the blobs of two batches.
        let offset = clocks.entry(target.store.clone()).or_insert(read);
        if !offset.agrees_with(read) {
            *offset = read;
        }
        // A larger offset means that one of the clocks is not set at all. Blobs converted to such a clock could expire
        // as soon as it is corrected.
        let is_set = Duration::from_millis(offset.high().unsigned_abs()) <= MAX_CLOCK_LEAD;
        Some(if is_set { offset.high() } else { 0 })
    }

    fn encode_shifted(&self, blob: &TransferBlob, shift: i64, devices: &Devices) -> MailMoving {
        let position = BlobPosition { id: blob.position.id.shifted(shift), ..blob.position };
        let blob = TransferBlob { position, expires: blob.expires.map(|ends| ends.shifted(shift)), ..blob.clone() };
        self.encode(&blob, blob.hops, devices, self.context.moment())
    }

    /// Transfers blobs to another node, and deletes those that it stored durably. Returns those that it refused, and
    /// whether it accepts more.
    async fn transfer(
        &self,
        target: &Target,
        blobs: &[TransferBlob],
        devices: &Devices,
    ) -> Result<(Vec<TransferBlob>, bool), StoreError> {
        let Some(shift) = self.shift_for(target).await else { return Ok((blobs.to_vec(), false)) };
        let moving = blobs.iter().map(|blob| self.encode_shifted(blob, shift, devices));
        let (to, timer) = (&target.run, Timer::start());
        let answers = self.context.cluster.links.move_to(to, moving.collect(), NODE_TIMEOUT).await;
        let answers = answers.unwrap_or_else(|error| {
            tracing::debug!(node = %to.node, %error, "could not transfer blobs to a node; trying the next");
            Vec::new()
        });
        span::sent(timer, "node", to.node.as_str(), blobs, &answers);
        let mut moved = Vec::new();
        let mut refused = Vec::new();
        let mut accepts = answers.len() == blobs.len();
        for (number, blob) in blobs.iter().enumerate() {
            let mailbox = blob.mailbox;
            let id = blob.position.id;
            let answer = answers.get(number);
            let there = answer.and_then(|answer| convert::blob_id_from(&answer.there));
            match (answer.map(MailMoved::outcome), there.filter(|there| there.message() == id.message())) {
                (Some(MailMoveOutcome::Taken), Some(_)) => {
                    self.store.moves.add(&mailbox, &target.store, shift, Instant::now());
                    // The forwarding entry keeps the unconverted id, because purges here are compared with this node's
                    // clock.
                    moved.push(ForwardedBlob { mailbox, id, remote_id: id });
                }
                (Some(MailMoveOutcome::Done), _) => drop(self.store.acknowledge(mailbox, id.message()).await?),
                (outcome, _) => {
                    accepts &= !matches!(outcome, Some(MailMoveOutcome::Full | MailMoveOutcome::Closed));
                    // Reads the blob again: it may have been delivered or deleted meanwhile.
                    let at = self.context.moment();
                    refused.extend(self.store.blobs.get_for_transfer(mailbox, blob.position, at).await?);
                }
            }
        }
        let forwarded = self.store.blobs.forward(moved.clone(), IN_CLUSTER, self.context.moment()).await?;
        let count = forwarded.iter().filter(|result| **result == ForwardResult::Forwarded).count();
        for (moving, _) in moved.iter().zip(&forwarded).filter(|(_, result)| **result == ForwardResult::Tombstone) {
            // The message was acknowledged here during the transfer. If the other node misses this acknowledgment, the
            // tombstone on this node still prevents delivery of the copy.
            self.nodes.acknowledge_in_cluster(moving.mailbox, moving.id.message(), Receipts::None, None).await;
        }
        self.context.metrics.offload.blobs_evacuated.inc_by(count as u64);
        self.context.count_blobs(0, count as u64);
        Ok((refused, accepts))
    }
}
