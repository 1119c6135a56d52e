//! Sends a batch of blobs to a target, and handles its answer for each blob.

use std::time::Duration;

use tokio::time::Instant;

use super::journal::{Item, JournalEntry};
use super::select::may_move;
use super::{Devices, Offload, span};
use crate::ClusterName;
use crate::local_store::LeaseGuard;
use crate::nodes::convert;
use crate::span::Timer;
use waystation_cluster::proto::{MailMoveOutcome, MailMoved};
use waystation_domain::mailbox::{BlobId, charge};
use waystation_domain::offload::StorageCapacity;
use waystation_observe::metrics::count;
use waystation_store::{ForwardResult, ForwardedBlob, StoreError, TransferBlob};

const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Marks a sent blob as moved, however often it was. Clusters of all releases refuse a larger number.
const HOPS: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sent {
    pub blobs: u64,
    pub bytes: u64,
    /// Blobs that the target refused.
    pub refused: Vec<Item>,
    /// Whether the target accepts no more blobs for now, or cannot be reached.
    pub closed: bool,
    /// Whether answers are missing.
    pub broken_off: bool,
}

impl Offload {
    /// Offers blobs to a target, and deletes those that are durable there. The journal entry must be durable before
    /// this call, because the target may store blobs whose answer is lost. The caller marks the offer as [in
    /// flight](super::in_flight::InFlight) meanwhile. After an error of the store, the journal entry is kept.
    ///
    /// If the blobs should go only to an emptier store, `here` is this node's storage use before the first blob leaves.
    pub(super) async fn offer(
        &self,
        entry: JournalEntry,
        blobs: Vec<TransferBlob>,
        here: Option<StorageCapacity>,
        lease: &LeaseGuard,
    ) -> Result<Sent, StoreError> {
        let JournalEntry { key, target, items } = entry;
        let devices = if blobs.iter().all(may_move) { Devices::new() } else { self.store.devices().await? };
        let at = self.context.moment();
        let mut moving: Vec<_> = blobs.iter().map(|blob| self.encode(blob, HOPS, &devices, at)).collect();
        let mut here = here.unwrap_or_default();
        for blob in &mut moving {
            (blob.source_used, blob.source_max) = (here.used, here.max);
            here = here.minus(charge(blob.body.len()));
        }
        let timer = Timer::start();
        let offered = self.context.federation().map(|federation| federation.offload(&target, moving, OFFER_TIMEOUT));
        let (answers, error) = match offered {
            Some(offered) => offered.await,
            None => (Vec::new(), None),
        };
        span::sent(timer, "cluster", &target.0, &blobs, &answers);
        if let Some(error) = &error {
            tracing::debug!(
                cluster = %target, %error, answered = answers.len(), of = blobs.len(), "offload batch interrupted"
            );
            self.targets.lock().close(&target, Instant::now());
        }
        if !lease.is_valid().await? {
            // Another node may have recovered the entry, and told the target since that this store keeps the blobs.
            return Ok(Sent { closed: true, broken_off: true, ..Sent::default() });
        }
        let broken_off = error.is_some() || answers.len() < blobs.len();
        let mut sent = Sent { closed: broken_off, broken_off, ..Sent::default() };
        // An entry that is recovered also has messages without a blob, whose acknowledgment the target has not
        // confirmed.
        let is_offered = |item: &Item| blobs.iter().any(|blob| (blob.mailbox, blob.position.id) == *item);
        let mut open: Vec<Item> = items.iter().filter(|item| !is_offered(item)).copied().collect();
        let mut moved = Vec::new();
        for (number, blob) in blobs.iter().enumerate() {
            let item = (blob.mailbox, blob.position.id);
            match answers.get(number).filter(|answer| answer.id == item.1.to_bytes()[..]) {
                // The failed write may turn out to be complete, so the blob is offered again to this target only.
                Some(answer) if answer.outcome() == MailMoveOutcome::Failed => {
                    sent.closed = true;
                    self.targets.lock().close(&target, Instant::now());
                    count(&self.context.metrics.offload.refused_there, reason(MailMoveOutcome::Failed));
                    open.push(item);
                }
                Some(answer) => {
                    let there = self.handle_answer(&target, blob, answer, &mut sent).await?;
                    // A target whose clock is behind gives the blob an earlier timestamp. Do not record that in the
                    // forwarding entry, or a purge from before the blob was stored could delete it if the purge arrives
                    // here late.
                    let remote_id = there.map(|there| there.max(item.1));
                    moved.extend(remote_id.map(|remote_id| ForwardedBlob { mailbox: item.0, id: item.1, remote_id }));
                }
                None => open.push(item),
            }
        }
        // One write deletes the blobs and records where they are now, so an acknowledgment finds one or the other.
        let forwarded =
            self.store.blobs.forward(moved.clone(), convert::destination(&target), self.context.moment()).await?;
        let mut acknowledged = Vec::new();
        for (moving, result) in moved.iter().zip(forwarded) {
            match result {
                ForwardResult::Forwarded => {
                    sent.blobs += 1;
                    let is_it = |blob: &&TransferBlob| (blob.mailbox, blob.position.id) == (moving.mailbox, moving.id);
                    let blob = blobs.iter().find(is_it);
                    sent.bytes += blob.map_or(0, |blob| charge(blob.body.len()));
                }
                ForwardResult::Absent => {}
                // The message was acknowledged here during the transfer.
                ForwardResult::Tombstone => acknowledged.push((moving.mailbox, moving.id)),
            }
        }
        // If answers are missing, these acknowledgments are sent when the journal entry is recovered.
        let unconfirmed = if broken_off { acknowledged } else { self.forward_acks(&target, acknowledged).await.0 };
        open.extend(unconfirmed);
        let metrics = &self.context.metrics;
        self.context.count_blobs(0, sent.blobs);
        metrics.offload.blobs_sent.inc_by(sent.blobs);
        metrics.offload.bytes_sent.inc_by(sent.bytes);
        self.journal.write(&JournalEntry { key, target, items: open }).await?;
        Ok(sent)
    }

    /// Handles the answer for one blob. Returns the id under which the target stores it, if it does.
    async fn handle_answer(
        &self,
        target: &ClusterName,
        blob: &TransferBlob,
        answer: &MailMoved,
        sent: &mut Sent,
    ) -> Result<Option<BlobId>, StoreError> {
        let outcome = answer.outcome();
        match outcome {
            MailMoveOutcome::Taken => {
                let there = convert::blob_id_from(&answer.there);
                let there = there.filter(|there| there.message() == blob.position.id.message());
                if there.is_none() {
                    // The answer is invalid, so the blob is kept here.
                    sent.refused.push((blob.mailbox, blob.position.id));
                    self.targets.lock().refused(target, blob.position.id, Instant::now());
                    count(&self.context.metrics.offload.refused_there, "nonsense");
                }
                return Ok(there);
            }
            MailMoveOutcome::Done => drop(self.store.acknowledge(blob.mailbox, blob.position.id.message()).await?),
            MailMoveOutcome::Full | MailMoveOutcome::Closed => {
                sent.closed = true;
                self.targets.lock().close(target, Instant::now());
            }
            _ => self.targets.lock().refused(target, blob.position.id, Instant::now()),
        }
        if outcome != MailMoveOutcome::Done {
            sent.refused.push((blob.mailbox, blob.position.id));
            count(&self.context.metrics.offload.refused_there, reason(outcome));
        }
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
        _ => "failed",
    }
}
