//! Accepts blobs that federated clusters offer, and those that other nodes of this cluster move here.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};

use super::existing_copies::ExistingCopies;
use super::send::reason;
use super::{Offload, codec, span};
use crate::nodes::convert;
use crate::purges::Subject;
use crate::span::Timer;
use waystation_cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{
    BlobId, BlobPosition, MailboxKey, MessageKey, Quota, QuotaExceeded, Stamp, Usage, charge,
};
use waystation_domain::offload::{StorageCapacity, expiry_tolerance};
use waystation_observe::metrics::count;
use waystation_store::{CopyState, Import, MessageState, StoreError, TransferBlob};

/// Number of moves between clusters that an accepted blob may have, this one included.
const MAX_HOPS: u8 = 1;

/// Kind of the [`Remote`](crate::nodes::Remote) that offers blobs. Which one it is makes no difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Another node of this cluster.
    Node,
    /// A federated cluster.
    Cluster,
    /// A node of a federated cluster that leaves service, and so cannot keep what this node refuses.
    LeavingCluster,
}

/// Outcome for a blob, and the id under which its message is stored here.
type Received = (MailMoveOutcome, Option<BlobId>);

impl Offload {
    /// Stores offered blobs as far as they fit, and returns the outcome of each, in their order. Accepted blobs are
    /// durable.
    pub async fn receive(&self, moving: Vec<MailMoving>, from: Origin) -> Vec<MailMoved> {
        let traced = Timer::start().map(|timer| (timer, moving.clone()));
        let ids: Vec<_> = moving.iter().map(|blob| blob.place.clone().unwrap_or_default().id).collect();
        let is_leaving = from == Origin::Cluster && moving.iter().all(|blob| blob.leaving);
        let from = if is_leaving { Origin::LeavingCluster } else { from };
        let _receiving = self.receiving.read().await;
        let outcomes = match self.receive_all(moving, from).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                self.context.store_failed("import", &error);
                vec![(MailMoveOutcome::Failed, None); ids.len()]
            }
        };
        let metrics = &self.context.metrics.offload;
        let answers: Vec<_> = ids
            .into_iter()
            .zip(outcomes)
            .map(|(id, (outcome, there))| {
                if !matches!(outcome, MailMoveOutcome::Taken | MailMoveOutcome::Done) {
                    count(&metrics.refused_here, reason(outcome));
                }
                let there = there.map(|there| Bytes::copy_from_slice(&there.to_bytes())).unwrap_or_default();
                MailMoved { id, outcome: outcome.into(), there }
            })
            .collect();
        if let Some((timer, moving)) = traced {
            span::received(timer, &moving, &answers);
        }
        answers
    }

    async fn receive_all(&self, moving: Vec<MailMoving>, from: Origin) -> Result<Vec<Received>, StoreError> {
        let refuse = match from {
            Origin::Node => Some(1.0),
            Origin::Cluster | Origin::LeavingCluster => self.settings.refuse,
        };
        let Some(refuse) = refuse.filter(|_| self.context.accepts_blobs() && !self.context.is_draining()) else {
            return Ok(vec![(MailMoveOutcome::Closed, None); moving.len()]);
        };
        if moving.iter().any(|blob| blob.shared_store == self.context.cluster.store.as_str()) {
            tracing::error!(
                "refused blobs that come from the store of this node: give each cluster a database or a \
                 RELAY_POSTGRES_SCHEMA of its own"
            );
            return Ok(vec![(MailMoveOutcome::Closed, None); moving.len()]);
        }
        let rebalances = from == Origin::Node && moving.iter().any(|blob| blob.source_max > 0);
        // These blobs keep the timestamps of another clock, so a purge that this store learnt later might hit them wrongly.
        let subjects = moving.iter().filter_map(|blob| convert::mailbox_from(&blob.mailbox).map(Subject::Mailbox));
        if rebalances && !self.purges.learn(&subjects.collect::<Vec<_>>()).await {
            return Ok(vec![(MailMoveOutcome::Full, None); moving.len()]);
        }
        if from == Origin::Node {
            self.import_entries(&moving.iter().flat_map(|blob| blob.earlier.clone()).collect::<Vec<_>>()).await?;
        }
        let at = self.context.moment();
        let mut last = Stamp::default();
        let sources: Vec<_> =
            moving.iter().map(|blob| StorageCapacity { used: blob.source_used, max: blob.source_max }).collect();
        let mut taking = Vec::with_capacity(moving.len());
        for one in moving {
            let device = (one.client_id.clone(), one.device_id.clone());
            let is_fit = |blob: &TransferBlob| match from {
                Origin::Node => true,
                Origin::Cluster => (blob.position.rank == 0 || blob.mailbox.is_attachment()) && blob.hops == MAX_HOPS,
                Origin::LeavingCluster => blob.hops == MAX_HOPS,
            };
            let Some(blob) = codec::decode(one, MAX_HOPS, from, at, &mut last).filter(is_fit) else {
                taking.push(None);
                continue;
            };
            let is_device = from != Origin::Cluster && MailboxKey::device(&device.0, &device.1) == blob.mailbox;
            let client = Some(device.0.clone()).filter(|_| is_device);
            if is_device {
                // The record lets a purge of the client's devices find this mailbox. A client with too many devices had
                // them on the other node too.
                self.store.add_device(&device.0, &device.1).await?;
            }
            taking.push(Some((blob, client)));
        }
        let staying = taking.iter().map(async |one| match one {
            Some((blob, client)) => self.must_stay(blob, client.as_deref(), rebalances).await,
            None => Ok(false),
        });
        let staying = try_join_all(staying.collect::<Vec<_>>()).await?;
        let known = taking.iter().map(|one| one.as_ref().map(|(blob, _)| (blob.mailbox, blob.position.id.message())));
        let existing = if from == Origin::Node { Vec::new() } else { self.existing_copies(known).await };
        // This is read after the blobs have arrived. So of two clusters that offer each other a message, at least one
        // finds its own offer here.
        let offered = &self.journal.offered().await?;
        let mut capacity = self.capacity().await?;
        let mut existing = existing.into_iter();
        let taken = join_all(taking.into_iter().zip(sources).zip(staying).map(|((taking, source), must_stay)| {
            let existing = existing.next().unwrap_or_default();
            let fits = taking.as_ref().is_some_and(|(blob, ..)| {
                let bytes = charge(blob.body.len());
                let fits = !capacity.would_exceed(refuse, bytes) && !self.would_swap(source, capacity, bytes);
                capacity = capacity.plus(if fits { bytes } else { 0 });
                fits
            });
            async move {
                match taking {
                    None => (MailMoveOutcome::Unfit, None),
                    Some((blob, _)) if must_stay || offered.contains(blob.mailbox, blob.position.id.message()) => {
                        (MailMoveOutcome::Moving, None)
                    }
                    Some((blob, client)) => {
                        self.import(blob, client.as_deref(), fits, existing, from).await.unwrap_or_else(|error| {
                            self.context.store_failed("import", &error);
                            (MailMoveOutcome::Failed, None)
                        })
                    }
                }
            }
        }));
        Ok(taken.await)
    }

    /// Whether a blob must stay where it is, because it may be purged or would only return to even out the stores.
    async fn must_stay(&self, blob: &TransferBlob, client: Option<&str>, rebalances: bool) -> Result<bool, StoreError> {
        let (mailbox, id) = (blob.mailbox, blob.position.id);
        // The purge time is by this node's clock, which may differ from that of the blob's node. So the blob is only
        // refused; its node gets the purge itself.
        let is_purged = id.time() <= self.purges.purged_until(&mailbox, client).await?;
        if is_purged || !rebalances {
            return Ok(is_purged);
        }
        let states = self.store.blobs.message_states(mailbox, vec![id.message()], self.context.moment());
        Ok(states.await? == [MessageState::Forwarded])
    }

    /// Whether accepting a blob of `bytes` would only force this store to offload one of its own, although the offering
    /// store is hardly fuller. Always false if `source` reports no maximum, which means that it must get rid of the
    /// blob regardless.
    fn would_swap(&self, source: StorageCapacity, here: StorageCapacity, bytes: u64) -> bool {
        source.max > 0 && here.would_exceed(self.settings.threshold, bytes) && source.transferable_to(&here) == 0
    }

    /// `client`: the owner of the device, for a device mailbox.
    async fn import(
        &self,
        blob: TransferBlob,
        client: Option<&str>,
        fits: bool,
        existing: ExistingCopies,
        from: Origin,
    ) -> Result<Received, StoreError> {
        let mailbox = blob.mailbox;
        let position = blob.position;
        let at = self.context.moment();
        let ends = blob.expires.unwrap_or_else(|| at.expiry_of(position.id.time()));
        match existing {
            ExistingCopies::Nothing => {}
            ExistingCopies::Stored(there, id) if from != Origin::Cluster || self.lasts_as_long(there, ends) => {
                return Ok((MailMoveOutcome::Taken, Some(id)));
            }
            ExistingCopies::Stored(..) => return Ok((MailMoveOutcome::Sooner, None)),
            ExistingCopies::Moving => return Ok((MailMoveOutcome::Moving, None)),
            ExistingCopies::Acknowledged => return Ok((MailMoveOutcome::Done, None)),
        }
        if !fits {
            // A message that is stored here already needs no room.
            let held = self.store.blobs.copy_states(vec![(mailbox, position.id.message())], at).await?;
            return Ok(match held.first() {
                Some(CopyState::Live(id, there)) if self.lasts_as_long(*there, ends) => {
                    (MailMoveOutcome::Taken, Some(*id))
                }
                Some(CopyState::Tombstone) => (MailMoveOutcome::Done, None),
                _ => (MailMoveOutcome::Full, None),
            });
        }
        let quota = match from {
            // Such a blob can stay where it is, so it leaves the end of the mailbox to new senders.
            Origin::Cluster if !mailbox.is_attachment() => self.context.fair(self.context.quota(), Usage::MAX),
            // No limit of a mailbox applies to an attachment, or to a stored blob that has nowhere else to go.
            _ => Quota { total_bytes: self.context.quota().total_bytes, ..Quota::UNLIMITED },
        };
        let metrics = &self.context.metrics;
        let bytes = charge(blob.body.len());
        Ok(match self.store.blobs.import(blob, quota, at).await? {
            Import::Stored => {
                self.context.count_blobs(1, 0);
                self.store.list_attachments(&[mailbox]).await?;
                // A purge may have run just before the blob was stored. One that is recorded after this check finds the
                // blob itself.
                if position.id.time() <= self.purges.purged_until(&mailbox, client).await? {
                    self.remove(mailbox, position.id.message()).await?;
                    return Ok((MailMoveOutcome::Moving, None));
                }
                metrics.offload.blobs_received.inc();
                metrics.offload.bytes_received.inc_by(bytes);
                self.delivery.blob_stored(mailbox, position, true);
                (MailMoveOutcome::Taken, Some(position.id))
            }
            Import::Duplicate(here) => {
                // The node that stored it may have died before it announced it.
                self.delivery.blob_stored(mailbox, BlobPosition { id: here, ..position }, true);
                (MailMoveOutcome::Taken, Some(here))
            }
            // In an evacuation a repeated message does not extend the life of the first copy.
            Import::ExpiresEarlier(here, there) if from != Origin::Cluster || self.lasts_as_long(there, ends) => {
                (MailMoveOutcome::Taken, Some(here))
            }
            // The other cluster has promised to keep the message for longer.
            Import::ExpiresEarlier(..) => (MailMoveOutcome::Sooner, None),
            Import::Tombstone => (MailMoveOutcome::Done, None),
            Import::Expired => (MailMoveOutcome::Expired, None),
            Import::Refused(QuotaExceeded::Store | QuotaExceeded::Disk) => (MailMoveOutcome::Full, None),
            Import::Refused(QuotaExceeded::Mailbox | QuotaExceeded::Sender) => (MailMoveOutcome::MailboxFull, None),
        })
    }

    /// Deletes a blob that was just stored and must not be here, without a tombstone.
    pub(super) async fn remove(&self, mailbox: MailboxKey, message: MessageKey) -> Result<(), StoreError> {
        let forgotten = self.store.blobs.ack(mailbox, vec![message], self.context.moment(), Duration::ZERO).await?;
        // If the blob was gone already, its deletion was counted there.
        if forgotten.iter().any(Option::is_some) {
            self.context.count_blobs(0, 1);
        }
        Ok(())
    }

    /// Whether a copy that expires at `there` may replace one that expires at `ends`: it lasts as long, or almost.
    fn lasts_as_long(&self, there: Millis, ends: Millis) -> bool {
        ends.since(there) <= expiry_tolerance(self.context.config.ttl)
    }
}
