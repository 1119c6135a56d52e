//! Sends a batch of blobs to a target, and handles its answer for each blob.

use std::collections::HashSet;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::entries::encode_forwarded;
use super::journal::{Item, JournalEntry, item};
use super::select::may_move;
use super::{Devices, Offload, codec, span};
use crate::ClusterName;
use crate::local_store::{LeaseGuard, Target};
use crate::nodes::{Remote, convert};
use crate::span::Timer;
use waystation_cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use waystation_domain::clock::MAX_CLOCK_LEAD;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{BlobId, BlobPosition, charge};
use waystation_domain::offload::StorageCapacity;
use waystation_observe::metrics::count;
use waystation_store::{ForwardResult, ForwardedBlob, StoreError, TransferBlob};

const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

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
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sent {
    pub blobs: u64,
    pub bytes: u64,
    /// Blobs that the target refused.
    pub refused: Vec<Item>,
    /// Blobs that the target may have stored, although they are still here or are acknowledged.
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
        lease: &LeaseGuard,
    ) -> Result<Sent, StoreError> {
        let devices = if blobs.iter().all(may_move) { Devices::new() } else { self.store.devices().await? };
        let Some(sent) =
            self.transfer(&entry.target, Transfer { blobs: &blobs, devices: &devices, here }, lease).await?
        else {
            return Ok(Sent { closed: true, broken_off: true, ..Sent::default() });
        };
        // An entry that is recovered also has messages without a blob, whose acknowledgment the target has not
        // confirmed.
        entry.items.retain(|one| sent.open.contains(one) || !blobs.iter().any(|blob| item(blob) == *one));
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
        let answers = match target {
            Target::Cluster(cluster) => self.send_to_cluster(cluster, transfer).await,
            Target::Store(store) => self.send_to_store(store, transfer).await?,
        };
        let broken_off = answers.len() < blobs.len();
        if broken_off {
            self.targets.lock().close(target, Instant::now());
        }
        if !lease.is_valid().await? {
            return Ok(None);
        }
        let mut sent = Sent { closed: broken_off, broken_off, ..Sent::default() };
        let (mut moved, mut charges) = (Vec::new(), Vec::new());
        for (number, blob) in blobs.iter().enumerate() {
            let (mailbox, id) = item(blob);
            if let Some(there) = self.handle_answer(target, blob, answers.get(number), &mut sent).await? {
                // Purges are compared with this node's clock. So the forwarding entry gets neither a timestamp that was
                // converted for another node, nor an earlier one from a cluster whose clock is behind.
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
        // If answers are missing, these acknowledgments are sent when the journal entry is recovered.
        sent.open.extend(if broken_off { acknowledged } else { self.forward_acks(target, acknowledged).await.0 });
        self.context.count_blobs(0, sent.blobs);
        let metrics = &self.context.metrics.offload;
        match (target, transfer.here) {
            (Target::Store(_), None) => metrics.blobs_evacuated.inc_by(sent.blobs),
            (Target::Store(_), Some(_)) => metrics.blobs_rebalanced.inc_by(sent.blobs),
            (Target::Cluster(_), _) => {
                metrics.bytes_sent.inc_by(sent.bytes);
                metrics.blobs_sent.inc_by(sent.blobs)
            }
        };
        Ok(Some(sent))
    }

    /// Returns the answers of a federated cluster, up to the first that is missing.
    async fn send_to_cluster(&self, cluster: &ClusterName, transfer: Transfer<'_>) -> Vec<MailMoved> {
        let Some(federation) = self.context.federation() else { return Vec::new() };
        let (blobs, timer) = (transfer.blobs, Timer::start());
        let moving = self.encode(transfer, |blob| TransferBlob { hops: HOPS, ..blob.clone() });
        let (answers, error) = federation.offload(cluster, moving, OFFER_TIMEOUT).await;
        span::sent(timer, "cluster", &cluster.0, blobs, &answers);
        if let Some(error) = error {
            tracing::debug!(%cluster, %error, answered = answers.len(), of = blobs.len(), "offload batch interrupted");
        }
        let pairs = answers.into_iter().zip(blobs);
        pairs.map_while(|(answer, blob)| (answer.id == blob.position.id.to_bytes()[..]).then_some(answer)).collect()
    }

    /// Returns the answers of another store of this cluster, or none at all.
    ///
    /// An evacuation converts the timestamps to that store's clock, by which the senders' next blobs will be dated.
    /// Other moves keep them, because the next blobs are dated here.
    async fn send_to_store(&self, store: &StoreId, transfer: Transfer<'_>) -> Result<Vec<MailMoved>, StoreError> {
        let Some(node) = self.nodes.node_of(store) else { return Ok(Vec::new()) };
        let shift = if transfer.here.is_some() { Some(0) } else { self.shift_for(store, &node).await };
        let Some(shift) = shift else { return Ok(Vec::new()) };
        let (blobs, timer) = (transfer.blobs, Timer::start());
        let mut moving = self.encode(transfer, |blob| {
            let position = BlobPosition { id: blob.position.id.shifted(shift), ..blob.position };
            TransferBlob { position, expires: blob.expires.map(|ends| ends.shifted(shift)), ..blob.clone() }
        });
        // If earlier blobs of a mailbox have gone to other stores, this one must tell its readers to wait for them.
        let (moves, mut seen) = (&self.store.moves, HashSet::new());
        let mut is_first = |blob: &TransferBlob| blob.position.rank == 0 && seen.insert(blob.mailbox);
        let first: Vec<_> = moving.iter_mut().zip(blobs).filter(|(_, blob)| is_first(blob)).collect();
        let earlier =
            try_join_all(first.iter().map(|(_, blob)| self.store.earlier_moves(blob.mailbox)).collect::<Vec<_>>());
        for ((moving, blob), earlier) in first.into_iter().zip(earlier.await?) {
            let elsewhere = earlier.into_iter().filter(|(other, _)| other != store);
            moving.earlier = elsewhere.map(|(_, entry)| encode_forwarded(blob.mailbox, entry)).collect();
        }
        let answers = self.context.cluster.links.move_to(&node, moving, STORE_TIMEOUT).await.unwrap_or_else(|error| {
            tracing::debug!(node = %node.node, %error, "could not transfer blobs to a node");
            Vec::new()
        });
        span::sent(timer, "node", node.node.as_str(), blobs, &answers);
        let taken = blobs.iter().zip(&answers).filter(|(_, answer)| answer.outcome() == MailMoveOutcome::Taken);
        taken.for_each(|(blob, _)| moves.add(&blob.mailbox, store, shift));
        Ok(answers)
    }

    /// Encodes each blob as `convert` changes it for the target.
    pub(super) fn encode(
        &self,
        transfer: Transfer<'_>,
        convert: impl Fn(&TransferBlob) -> TransferBlob,
    ) -> Vec<MailMoving> {
        let (cluster, at, leaving) = (&self.context.cluster, self.context.moment(), self.context.is_draining());
        // Stores on the disks of two clusters may have the same id.
        let shared_store = if cluster.is_store_shared() { cluster.store.to_string() } else { String::new() };
        let mut here = transfer.here.unwrap_or_default();
        let encode = |blob: &TransferBlob| {
            let (client_id, device_id) = transfer.devices.get(&blob.mailbox).cloned().unwrap_or_default();
            let (shared_store, source_used, source_max) = (shared_store.clone(), here.used, here.max);
            here = here.minus(charge(blob.body.len()));
            let blob = convert(blob);
            let encoded = codec::encode(&blob, blob.hops, at);
            MailMoving { shared_store, client_id, device_id, leaving, source_used, source_max, ..encoded }
        };
        transfer.blobs.iter().map(encode).collect()
    }

    /// Returns the milliseconds to add to blobs' timestamps to convert them to a store's clock, or `None` if that
    /// clock cannot be read. The result errs on the late side, so that a blob stored after a purge never appears to
    /// predate the purge.
    async fn shift_for(&self, store: &StoreId, node: &NodeRun) -> Option<i64> {
        let read = self.nodes.clock(&Remote::Node(node.clone()), None).await.ok()?.offset;
        let mut clocks = self.clocks.lock();
        // Keep the first reading while later ones agree with it. Readings differ by a few milliseconds, which could
        // reorder the blobs of two batches.
        let offset = clocks.entry(store.clone()).or_insert(read);
        if !offset.agrees_with(read) {
            *offset = read;
        }
        // A larger offset means that one of the clocks is not set at all. Blobs converted to such a clock could expire
        // as soon as it is corrected.
        let is_set = Duration::from_millis(offset.high().unsigned_abs()) <= MAX_CLOCK_LEAD;
        Some(if is_set { offset.high() } else { 0 })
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
