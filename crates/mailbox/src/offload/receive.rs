//! Accepts blobs that federated clusters offer, and those that other nodes of this cluster move here.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};

use super::existing_copies::ExistingCopies;
use super::send::reason;
use super::{Offload, Unmovable, codec, span};
use crate::nodes::convert;
use crate::purges::Subject;
use crate::span::Timer;
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailCopies, MailMoveOutcome, MailMoved, MailMoving, MailPurge, frame::Body};
use waystation_cluster::roll::Whom;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, Quota, QuotaExceeded, Stamp, Usage, charge};
use waystation_domain::offload::{StorageCapacity, expiry_tolerance};
use waystation_observe::metrics::count;
use waystation_platform::time;
use waystation_store::{CopyState, Import, StoreError, TransferBlob};

/// Number of moves between clusters that an accepted blob may have, this one included.
const MAX_HOPS: u8 = 1;

/// How long blobs from a clock that is ahead wait for this node's clock to reach their time. Beyond it they get a new
/// time, and may overtake blobs in other stores. It is less than the sender waits for the answer.
const MAX_CLOCK_WAIT: Duration = Duration::from_secs(25);

/// How long blobs wait for this store to catch up on key bindings, as every store must for a moment after a node has
/// joined. Their node would otherwise refuse its clients meanwhile. It is less than that node waits for the answer.
const BINDINGS_WAIT: Duration = Duration::from_secs(2);

/// Kind of the [`Remote`](crate::nodes::Remote) that offers blobs. Which one it is makes no difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Another node of this cluster that makes room.
    Node,
    /// Another node of this cluster that is evacuated, and so cannot keep what this node refuses.
    LeavingNode,
    /// A federated cluster.
    Cluster,
    /// A node of a federated cluster that leaves service, and so cannot keep what this node refuses.
    LeavingCluster,
}

impl Origin {
    pub fn is_near(self) -> bool {
        matches!(self, Self::Node | Self::LeavingNode)
    }

    /// Whether the blobs can stay where they are.
    fn can_keep(self) -> bool {
        matches!(self, Self::Node | Self::Cluster)
    }
}

/// A blob that has arrived.
pub struct Arrival {
    pub blob: TransferBlob,
    /// The owner of the device, for a device mailbox.
    pub client: Option<String>,
    /// The epochs of the purges that have spared it at its former store.
    pub spared_by: Vec<u64>,
}

/// Outcome for a blob, and the id under which its message is stored here.
type Received = (MailMoveOutcome, Option<BlobId>);

impl Offload {
    /// Stores offered blobs as far as they fit, and returns the outcome of each, in their order. Accepted blobs are
    /// durable.
    pub async fn receive(&self, moving: Vec<MailMoving>, from: Origin) -> Vec<MailMoved> {
        let traced = Timer::start().map(|timer| (timer, moving.clone()));
        let ids: Vec<_> = moving.iter().map(|blob| blob.place.clone().unwrap_or_default().id).collect();
        let from = match from {
            Origin::Cluster if moving.iter().all(|blob| blob.leaving) => Origin::LeavingCluster,
            Origin::Node if moving.iter().all(|blob| blob.source_max == 0) => Origin::LeavingNode,
            from => from,
        };
        let times = moving.iter().filter_map(|blob| Some(convert::position_from(blob.place.as_ref()?)?.id.time()));
        let lead = times.map(|time| time.since(time::now())).filter(|lead| *lead <= MAX_CLOCK_WAIT).max();
        if let Some(lead) = lead.filter(|lead| !lead.is_zero()) {
            tokio::time::sleep(lead).await;
        }
        let _receiving = self.receiving.read().await;
        let outcomes = match self.receive_all(moving, from).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                self.context.store_failed("import", &error);
                vec![(MailMoveOutcome::Failed, None); ids.len()]
            }
        };
        let (metrics, arrival_ms) = (&self.context.metrics.offload, time::now().0);
        let answers: Vec<_> = ids
            .into_iter()
            .zip(outcomes)
            .map(|(id, (outcome, there))| {
                if outcome == MailMoveOutcome::Taken {
                    self.store.moves.arrived.fetch_add(1, Ordering::Relaxed);
                } else if outcome != MailMoveOutcome::Done {
                    count(&metrics.refused_here, reason(outcome));
                }
                let there = there.map(|there| Bytes::copy_from_slice(&there.to_bytes())).unwrap_or_default();
                MailMoved { id, outcome: outcome.into(), there }
            })
            .collect();
        // This node's disk may die a moment after the other cluster has deleted its copies. Only a neighbour could then
        // tell that a backup lacks them.
        if !from.is_near() && answers.iter().any(|answer| answer.outcome() == MailMoveOutcome::Taken) {
            self.nodes.ask_all(Whom::Stores, &Body::MailCopies(MailCopies { arrival_ms, ..Default::default() })).await;
        }
        if let Some((timer, moving)) = traced {
            span::received(timer, &moving, &answers);
        }
        answers
    }

    async fn receive_all(&self, moving: Vec<MailMoving>, from: Origin) -> Result<Vec<Received>, StoreError> {
        let refuse = if from.is_near() { Some(1.0) } else { self.settings.refuse };
        let is_unsafe = from.can_keep() && !self.context.is_durable && moving.iter().any(|blob| blob.is_durable);
        let is_open = self.context.accepts_blobs() && !self.context.is_draining() && !is_unsafe;
        let Some(refuse) = refuse.filter(|_| is_open) else {
            return Ok(vec![(MailMoveOutcome::Closed, None); moving.len()]);
        };
        if moving.iter().any(|blob| blob.shared_store == self.context.cluster.store.as_str()) {
            tracing::error!(
                "refused blobs that come from the store of this node: give each cluster a database or a \
                 RELAY_POSTGRES_SCHEMA of its own"
            );
            return Ok(vec![(MailMoveOutcome::Closed, None); moving.len()]);
        }
        // A store that lacks the bindings of these blobs would give them to anybody.
        if from == Origin::Node && !self.context.cluster.claims.has_all_within(BINDINGS_WAIT).await {
            return Ok(vec![(MailMoveOutcome::Full, None); moving.len()]);
        }
        // These blobs keep the timestamps of another clock, so a purge that this store learnt later might hit them wrongly.
        let subjects = moving.iter().filter_map(|blob| convert::mailbox_from(&blob.mailbox).map(Subject::Mailbox));
        if from.is_near() && !self.purges.learn(&subjects.collect::<Vec<_>>()).await {
            return Ok(vec![(MailMoveOutcome::Full, None); moving.len()]);
        }
        let at = self.context.moment();
        let mut last = Stamp::default();
        let sources: Vec<_> =
            moving.iter().map(|blob| StorageCapacity { used: blob.source_used, max: blob.source_max }).collect();
        let mut taking = Vec::with_capacity(moving.len());
        for mut one in moving {
            let spared_by = std::mem::take(&mut one.spared_by);
            let device = (one.client_id.clone(), one.device_id.clone());
            let is_fit = |blob: &TransferBlob| match from {
                Origin::Node | Origin::LeavingNode => true,
                Origin::Cluster => (blob.position.rank == 0 || blob.mailbox.is_attachment()) && blob.hops == MAX_HOPS,
                Origin::LeavingCluster => blob.hops == MAX_HOPS,
            };
            let Some(blob) = codec::decode(one, MAX_HOPS, from, at, &mut last).filter(is_fit) else {
                taking.push(None);
                continue;
            };
            let is_device = from != Origin::Cluster && MailboxKey::device(&device.0, &device.1) == blob.mailbox;
            let client = is_device.then(|| device.0.clone());
            if is_device {
                // The record lets a purge of the client's devices find this mailbox. A client with too many devices had
                // them on the other node too.
                self.store.add_device(&device.0, &device.1).await?;
            }
            taking.push(Some(Arrival { blob, client, spared_by }));
        }
        let known = taking.iter().map(|one| one.as_ref().map(|it| (it.blob.mailbox, it.blob.position.id.message())));
        let existing = if from.is_near() { Vec::new() } else { self.existing_copies(known).await };
        let _importing = self.purges.importing.read().await;
        // The purge time is by this node's clock, which may differ from that of the blob's node. So the blob is only
        // refused; its node gets the purge itself.
        let purged =
            taking.iter().map(async |one| if let Some(one) = one { self.is_purged(one).await } else { Ok(false) });
        let purged = try_join_all(purged.collect::<Vec<_>>()).await?;
        // This is read after the blobs have arrived. So of two clusters that offer each other a message, at least one
        // finds its own offer here.
        let offered = &self.journal.offered().await?;
        let mut capacity = self.capacity().await?;
        let mut existing = existing.into_iter();
        let taken = join_all(taking.into_iter().zip(sources).zip(purged).map(|((taking, source), is_purged)| {
            let existing = existing.next().unwrap_or_default();
            let fits = taking.as_ref().is_some_and(|Arrival { blob, .. }| {
                let bytes = charge(blob.body.len());
                let fits = !capacity.would_exceed(refuse, bytes) && !self.would_swap(source, capacity, bytes);
                capacity = capacity.plus(if fits { bytes } else { 0 });
                fits
            });
            async move {
                match taking {
                    None => (MailMoveOutcome::Unfit, None),
                    Some(Arrival { blob, .. })
                        if is_purged || offered.contains(blob.mailbox, blob.position.id.message()) =>
                    {
                        (MailMoveOutcome::Moving, None)
                    }
                    Some(arrival) => self.import(&arrival, fits, existing, from).await.unwrap_or_else(|error| {
                        self.context.store_failed("import", &error);
                        (MailMoveOutcome::Failed, None)
                    }),
                }
            }
        }));
        Ok(taken.await)
    }

    /// Whether a purge that this store knows may cover a blob.
    pub(super) async fn is_purged(&self, Arrival { blob, client, spared_by }: &Arrival) -> Result<bool, StoreError> {
        let purges = self.purges.all_of(&blob.mailbox, client.as_deref()).await?;
        let is_withdrawal = |purge: &MailPurge| blob.mailbox.is_attachment() && !purge.erases;
        let covers = |purge: &MailPurge| is_withdrawal(purge) || blob.position.id.time().0 <= purge.until_ms;
        Ok(purges.iter().any(|purge| covers(purge) && !spared_by.contains(&purge.epoch)))
    }

    /// Whether accepting a blob of `bytes` would only force this store to offload one of its own, although the offering
    /// store is hardly fuller. Always false if `source` reports no maximum, which means that it must get rid of the
    /// blob regardless.
    fn would_swap(&self, source: StorageCapacity, here: StorageCapacity, bytes: u64) -> bool {
        source.max > 0 && here.would_exceed(self.settings.threshold, bytes) && source.transferable_to(&here) == 0
    }

    async fn import(
        &self,
        arrival: &Arrival,
        fits: bool,
        existing: ExistingCopies,
        from: Origin,
    ) -> Result<Received, StoreError> {
        let blob @ &TransferBlob { mailbox, position, .. } = &arrival.blob;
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
        let quota = match from.can_keep() && !mailbox.is_attachment() {
            // Such a blob can stay where it is, so it leaves the end of the mailbox to new senders.
            true => self.context.fair(self.context.quota(), Usage::MAX),
            // No limit of a mailbox applies to an attachment, or to a stored blob that has nowhere else to go.
            false => Quota { total_bytes: self.context.quota().total_bytes, ..Quota::UNLIMITED },
        };
        let Some(imported) = self.store_arrival(arrival, quota).await? else {
            return Ok((MailMoveOutcome::Moving, None));
        };
        Ok(match imported {
            Import::Stored => {
                // The blob may be older than those that the next run would skip.
                [&self.passed, &self.unmovable].iter().for_each(|skipped| *skipped.lock() = Unmovable::default());
                self.context.metrics.offload.blobs_received.inc();
                self.context.metrics.offload.bytes_received.inc_by(charge(blob.body.len()));
                (MailMoveOutcome::Taken, Some(position.id))
            }
            Import::Duplicate(here) => (MailMoveOutcome::Taken, Some(here)),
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

    /// Imports a blob and announces it. Returns `None` if a purge has covered it meanwhile.
    pub(super) async fn store_arrival(&self, arrival: &Arrival, quota: Quota) -> Result<Option<Import>, StoreError> {
        let TransferBlob { mailbox, position, .. } = arrival.blob;
        if arrival.blob.hops > 0 {
            self.store.note_offloaded_blob().await?;
        }
        let imported = self.store.blobs.import(arrival.blob.clone(), quota, self.context.moment()).await?;
        let id = match imported {
            Import::Stored => position.id,
            // The node that stored it may have died before it announced it.
            Import::Duplicate(id) | Import::ExpiresEarlier(id, _) => id,
            Import::Tombstone | Import::Expired | Import::Refused(_) => return Ok(Some(imported)),
        };
        self.context.count_blobs((imported == Import::Stored).into(), 0);
        self.store.list_attachments(&[mailbox]).await?;
        // A purge may have run just before the blob was stored. One that is recorded after this check finds the blob
        // itself. The blob leaves no tombstone, because only its former store can tell whether it is purged.
        if imported == Import::Stored && self.is_purged(arrival).await? {
            let deleted = self.store.blobs.ack(mailbox, vec![id.message()], self.context.moment(), Duration::ZERO);
            self.context.count_blobs(0, deleted.await?.iter().flatten().count() as u64);
            return Ok(None);
        }
        self.store.list(Topic::Blobs, mailbox);
        self.delivery.blob_stored(mailbox, BlobPosition { id, ..position }, true);
        Ok(Some(imported))
    }

    /// Whether a copy that expires at `there` may replace one that expires at `ends`: it lasts as long, or almost.
    fn lasts_as_long(&self, there: Millis, ends: Millis) -> bool {
        ends.since(there) <= expiry_tolerance(self.context.config.ttl)
    }
}
