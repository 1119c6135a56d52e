//! Sends a batch of blobs to a target, and handles its answer for each blob.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::journal::{Item, JournalEntry, item};
use super::select::may_move;
use super::{Devices, Offload, codec, span};
use crate::ClusterName;
use crate::local_store::{LeaseGuard, Target};
use crate::nodes::{Remote, convert};
use crate::purges::Subject;
use crate::span::Timer;
use waystation_cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::{BlobId, charge};
use waystation_domain::offload::StorageCapacity;
use waystation_observe::metrics::count;
use waystation_platform::time;
use waystation_store::{ForwardResult, ForwardedBlob, StoreError, TransferBlob};

/// Timeout for an offer for which no other blobs wait.
pub const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for another node to store blobs. It is shorter than that of an offer, which a node may pass on.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Marks a blob as moved between clusters, however often it was. Clusters refuse a larger number.
const HOPS: u8 = 1;

/// The blobs of one transfer.
#[derive(Clone, Copy)]
pub struct Transfer<'a> {
    pub blobs: &'a [TransferBlob],
    pub devices: &'a Devices,
    /// If the blobs should go only to an emptier store, this node's storage use before the first blob leaves.
    pub here: Option<StorageCapacity>,
    pub timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sent {
    pub blobs: u64,
    pub bytes: u64,
    /// Blobs that the target refused.
    pub refused: Vec<Item>,
    /// Blobs that the target may have stored, although they are still here.
    pub open: Vec<Item>,
    /// Whether the target accepts no more blobs for now, or cannot be reached.
    pub closed: bool,
    /// Whether answers are missing.
    pub broken_off: bool,
}

impl Offload {
    /// Transfers the blobs of a journal entry, and keeps those in it whose outcome is unknown. The entry must be durable
    /// before this call, because the target may store blobs whose answer is lost. The caller marks the offer as [in
    /// flight](super::in_flight::InFlight) meanwhile. After an error of the store, the entry is kept whole.
    pub(super) async fn offer(
        &self,
        mut entry: JournalEntry,
        blobs: Vec<TransferBlob>,
        here: Option<StorageCapacity>,
        timeout: Duration,
        lease: &LeaseGuard,
    ) -> Result<Sent, StoreError> {
        let devices = if blobs.iter().all(may_move) { Devices::new() } else { self.store.devices().await? };
        let Some(sent) =
            self.transfer(&entry.target, Transfer { blobs: &blobs, devices: &devices, here, timeout }, lease).await?
        else {
            return Ok(Sent { closed: true, broken_off: true, ..Sent::default() });
        };
        entry.items.clone_from(&sent.open);
        self.journal.write(&entry).await?;
        Ok(sent)
    }

    /// Sends blobs to a target, and deletes those that are durable there. Returns `None`, and deletes nothing, if the
    /// lease was lost: another node may have told the target since that this store keeps the blobs.
    pub(super) async fn transfer(
        &self,
        target: &Target,
        transfer: Transfer<'_>,
        lease: &LeaseGuard,
    ) -> Result<Option<Sent>, StoreError> {
        let blobs = transfer.blobs;
        let mut moving = self.encode(transfer, matches!(target, Target::Cluster(_)).then_some(HOPS));
        if transfer.here.is_none() {
            self.add_purges(transfer, &mut moving).await?;
        }
        let answers = match target {
            Target::Cluster(cluster) => self.send_to_cluster(cluster, transfer, moving).await,
            Target::Store(store) => self.send_to_store(store, transfer, moving).await,
        };
        let broken_off = answers.len() < blobs.len();
        if broken_off {
            self.targets.lock().close(target, Instant::now());
        } else if matches!(target, Target::Store(_)) {
            // This may be the recovery of an offer that has timed out, and new blobs need the room at once.
            self.targets.lock().open(target);
        }
        if !lease.is_valid().await? {
            return Ok(None);
        }
        let mut sent = Sent { closed: broken_off, broken_off, ..Sent::default() };
        let (mut moved, mut charges) = (Vec::new(), Vec::new());
        for (number, blob) in blobs.iter().enumerate() {
            let (mailbox, id) = item(blob);
            if let Some(there) = self.handle_answer(target, blob, answers.get(number), &mut sent).await? {
                // Purges are compared with this node's clock, so the entry gets no time from a clock that is behind.
                let remote_id = if matches!(target, Target::Store(_)) { id } else { there.max(id) };
                moved.push(ForwardedBlob { mailbox, id, remote_id });
                charges.push(charge(blob.body.len()));
            }
        }
        // One write deletes the blobs and records where they are now, so an acknowledgment finds one or the other.
        let forwarded = self.store.blobs.forward(moved.clone(), target.encode(), self.context.moment()).await?;
        let mut acknowledged = Vec::new();
        for ((moving, bytes), result) in moved.iter().zip(charges).zip(forwarded) {
            match result {
                ForwardResult::Forwarded => (sent.blobs, sent.bytes) = (sent.blobs + 1, sent.bytes + bytes),
                ForwardResult::Absent => {}
                // The message was acknowledged here during the transfer.
                ForwardResult::Tombstone => acknowledged.push((moving.mailbox, moving.id)),
            }
        }
        self.context.count_blobs(0, sent.blobs);
        self.store.moves.departed.fetch_add(sent.blobs, Ordering::Relaxed);
        self.owe_acks(target, acknowledged).await?;
        if let Target::Cluster(region) = target
            && sent.blobs > 0
        {
            self.store.change_regions(|regions| regions.extend([region.clone()])).await?;
        }
        let metrics = &self.context.metrics.offload;
        match (target, transfer.here) {
            (Target::Store(_), None) => metrics.blobs_evacuated.inc_by(sent.blobs),
            (Target::Store(_), Some(_)) => metrics.blobs_rebalanced.inc_by(sent.blobs),
            (Target::Cluster(_), _) => {
                self.store.moves.set_changed();
                metrics.bytes_sent.inc_by(sent.bytes);
                metrics.blobs_sent.inc_by(sent.blobs)
            }
        };
        Ok(Some(sent))
    }

    /// Returns the answers of a federated cluster, up to the first that is missing.
    async fn send_to_cluster(
        &self,
        cluster: &ClusterName,
        transfer: Transfer<'_>,
        moving: Vec<MailMoving>,
    ) -> Vec<MailMoved> {
        let Some(federation) = self.context.federation() else { return Vec::new() };
        let (blobs, timer) = (transfer.blobs, Timer::start());
        let (answers, error) = federation.offload(cluster, moving, transfer.timeout).await;
        span::sent(timer, "cluster", &cluster.0, blobs, &answers);
        if let Some(error) = error {
            tracing::debug!(%cluster, %error, answered = answers.len(), of = blobs.len(), "offload batch interrupted");
        }
        let pairs = answers.into_iter().zip(blobs);
        pairs.map_while(|(answer, blob)| (answer.id == blob.position.id.to_bytes()[..]).then_some(answer)).collect()
    }

    /// Returns the answers of another store of this cluster, or none at all.
    async fn send_to_store(&self, store: &StoreId, transfer: Transfer<'_>, moving: Vec<MailMoving>) -> Vec<MailMoved> {
        let Some(node) = self.nodes.node_of(store) else { return Vec::new() };
        let clock = self.nodes.clock(&Remote::Node(node.clone()), None).await;
        let begun_there = clock.map(|clock| time::now().shifted(clock.offset.low()));
        let (blobs, timer) = (transfer.blobs, Timer::start());
        let answers =
            self.context.cluster.links.move_to(&node, moving, transfer.timeout).await.unwrap_or_else(|error| {
                tracing::debug!(node = %node.node, %error, "could not transfer blobs to a node");
                Vec::new()
            });
        span::sent(timer, "node", node.node.as_str(), blobs, &answers);
        let taken = blobs.iter().zip(&answers).filter(|(_, answer)| answer.outcome() == MailMoveOutcome::Taken);
        for (blob, _) in taken {
            self.store.moves.add(blob.mailbox, store);
            self.store.moves.arrivals_elsewhere.lock().extend(begun_there.iter().map(|at| (node.clone(), *at)));
        }
        answers
    }

    /// Encodes the blobs. `hops` replaces the number of their moves between clusters.
    pub(super) fn encode(&self, transfer: Transfer<'_>, hops: Option<u8>) -> Vec<MailMoving> {
        let (cluster, at, leaving) = (&self.context.cluster, self.context.moment(), self.context.is_draining());
        // Stores on the disks of two clusters may have the same id.
        let shared_store = if cluster.is_store_shared() { cluster.store.to_string() } else { String::new() };
        let mut here = transfer.here.unwrap_or_default();
        let encode = |blob: &TransferBlob| {
            let (client_id, device_id) = transfer.devices.get(&blob.mailbox).cloned().unwrap_or_default();
            let (shared_store, source_used, source_max) = (shared_store.clone(), here.used, here.max);
            here = here.minus(charge(blob.body.len()));
            let encoded = codec::encode(blob, hops.unwrap_or(blob.hops), at);
            let encoded = MailMoving { is_durable: self.context.is_durable, ..encoded };
            MailMoving { shared_store, client_id, device_id, leaving, source_used, source_max, ..encoded }
        };
        transfer.blobs.iter().map(encode).collect()
    }

    /// Names the purges that have spared each blob. A target whose clock is ahead would take a blob from just after a
    /// purge for a purged one, and an evacuation could never get rid of it.
    async fn add_purges(&self, transfer: Transfer<'_>, moving: &mut [MailMoving]) -> Result<(), StoreError> {
        let client = |blob: &TransferBlob| transfer.devices.get(&blob.mailbox).map(|(client, _)| client.as_str());
        let subject = |blob: &TransferBlob| client(blob).map_or(Subject::Mailbox(blob.mailbox), Subject::Devices);
        // Only this store can tell exactly which of its blobs a purge covers, so it first gets any that it has missed.
        self.purges.learn(&transfer.blobs.iter().map(subject).collect::<Vec<_>>()).await;
        let added = transfer.blobs.iter().zip(moving).map(async |(blob, moving)| {
            let purges = self.purges.all_of(&blob.mailbox, client(blob)).await?;
            // A purge may have come since the blob was read.
            if !purges.is_empty() && self.store.blob_of(blob.mailbox, blob.position.id.message()).await?.is_some() {
                moving.spared_by = purges.iter().map(|purge| purge.epoch).collect();
            }
            Ok::<_, StoreError>(())
        });
        try_join_all(added.collect::<Vec<_>>()).await.map(drop)
    }

    /// Handles the answer for one blob. Returns the id under which the target stores it, if it does.
    async fn handle_answer(
        &self,
        target: &Target,
        blob: &TransferBlob,
        answer: Option<&MailMoved>,
        sent: &mut Sent,
    ) -> Result<Option<BlobId>, StoreError> {
        let (mailbox, id) = item(blob);
        let Some(answer) = answer else {
            sent.open.push((mailbox, id));
            return Ok(None);
        };
        let (outcome, there) = (answer.outcome(), convert::blob_id_from(&answer.there));
        match outcome {
            MailMoveOutcome::Taken if there.is_some_and(|there| there.message() == id.message()) => return Ok(there),
            MailMoveOutcome::Done => return self.store.acknowledge(mailbox, id.message()).await.map(|_| None),
            // A store of this cluster is asked for its room before the next blobs.
            MailMoveOutcome::Full if matches!(target, Target::Store(_)) => sent.closed = true,
            MailMoveOutcome::Full | MailMoveOutcome::Closed | MailMoveOutcome::Failed => {
                sent.closed = true;
                self.targets.lock().close(target, Instant::now());
            }
            _ => self.targets.lock().refused(target, id, Instant::now()),
        }
        // A failed write may turn out to be complete, so that blob is offered again to this target only.
        if outcome == MailMoveOutcome::Failed { &mut sent.open } else { &mut sent.refused }.push((mailbox, id));
        count(&self.context.metrics.offload.refused_there, reason(outcome));
        Ok(None)
    }
}

/// Reason for a refusal, as a metric label.
pub(super) fn reason(outcome: MailMoveOutcome) -> &'static str {
    match outcome {
        MailMoveOutcome::Full => "full",
        MailMoveOutcome::Closed => "closed",
        MailMoveOutcome::Moving => "moving",
        MailMoveOutcome::MailboxFull => "mailbox_full",
        MailMoveOutcome::Expired => "expired",
        MailMoveOutcome::Sooner => "sooner",
        MailMoveOutcome::Unfit => "unfit",
        // The answer does not say under which id.
        MailMoveOutcome::Taken => "nonsense",
        _ => "failed",
    }
}
