//! Decides whether a blob has room, for puts and for the queries by which a sender avoids uploading in vain.
//!
//! [`Room::check`] makes the decision from the store's exact counts, and names the reason for each refusal. Reading
//! those counts would delay every blob. So a put first tries with limits that assume the worst about its sender, and is
//! checked only if it finds no room on those terms.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt;
use tokio::sync::{Mutex, MutexGuard, Semaphore};
use tokio::time::Instant;

use super::address_share::{AddressShare, Writer};
use super::names::lower_case;
use super::{Connections, Request};
use crate::parts::Parts;
use crate::refusal::BlobRefusal;
use crate::senders::{Reservation, Share};
use crate::session::{Origin, Outcome, Turn};
use waystation_domain::mailbox::{MailboxKey, Quota, SenderKey, Usage, charge};
use waystation_observe::work::Work;
use waystation_store::{NewBlob, Put, StoreError, Tail};
use waystation_wire::vauchi::payload::RoomQuery;

/// A put with these limits stores nothing. It still recognizes a repeat, and deletes expired blobs of the mailbox.
const PROBE: Quota = Quota { blobs: Some(0), ..Quota::UNLIMITED };

/// How long a blob waits while others move out of a full store. Clients give up on an answer after 15 seconds.
const MOVES_TIMEOUT: Duration = Duration::from_secs(10);

/// How many of the waiting blobs look for room, and how often. If all did, their reads would starve the moves.
const LOOKING: usize = 4;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A blob that needs room.
pub struct Wanted {
    pub origin: Origin,
    pub sender: SenderKey,
    pub mailbox: MailboxKey,
    pub charge: u64,
    /// The limits of this kind of blob.
    pub quota: Quota,
}

impl Wanted {
    /// Returns the address whose share of the mailbox the blob uses. Keys are free to create, so the keys of an address
    /// have one share together, unless they have a token.
    fn writer(&self) -> Option<Writer> {
        let has_shares = self.quota.sender_blobs.or(self.quota.sender_bytes).is_some();
        (has_shares && self.origin.subject.is_none()).then_some((self.origin.address, self.mailbox))
    }
}

/// The room in this node's store and its mailboxes.
pub struct Room {
    parts: Parts,
    addresses: AddressShare,
    /// Keeps two puts from deciding on the same counts. The locks are striped by the first byte of the mailbox's key.
    deciding: [Mutex<()>; 256],
    /// The queue of the blobs that wait while others move away. Those with a permit look for room.
    looking: Semaphore,
    /// The size of the last blob for which the store had no room.
    pub refused_bytes: AtomicU64,
}

impl Room {
    pub fn new(parts: &Parts) -> Self {
        Self {
            parts: parts.clone(),
            addresses: AddressShare::new(parts.context.config.ttl),
            deciding: std::array::from_fn(|_| Mutex::new(())),
            looking: Semaphore::new(LOOKING),
            refused_bytes: AtomicU64::default(),
        }
    }

    /// Decides whether a blob has room. It stays reserved until the result is dropped.
    async fn check(&self, wanted: &Wanted) -> Result<(Share<'_>, MutexGuard<'_, ()>), BlobRefusal> {
        let Parts { context, store, senders, nodes, .. } = &self.parts;
        let Wanted { ref origin, sender, mailbox, charge, quota } = *wanted;
        let failed = |error| self.failed(error);
        let is_connected = || async move { !mailbox.is_attachment() && nodes.is_subscribed(mailbox).await };
        // A sender may stay at its quota for months, so its blobs for connected recipients do not wait for a census.
        let is_within_margin = senders.share(sender, origin, charge, false).is_within_margin();
        let passes = is_within_margin && is_connected().await;
        if !passes {
            senders.refresh(sender, origin, charge).await.map_err(failed)?;
        }
        let deciding = self.deciding[usize::from(mailbox.0[0])].lock().await;
        let held = self.held(wanted).await.map_err(failed)?;
        let all = store.blobs.mailbox_usage(mailbox).await.map_err(failed)?.plus(charge);
        let mut share = senders.share(sender, origin, charge, false);
        // The blob of a connected recipient will soon be gone. The copies for a lost device, or for a group's absent
        // members, would otherwise keep everything from those who are online.
        if passes || ((share.used > share.ceiling || share.exceeds_quota) && is_connected().await) {
            share.ceiling = share.ceiling.max(share.ceiling_if_connected);
            share.exceeds_quota = share.exceeds_margin;
        }
        let fair = context.fair(quota, held);
        let exceeds = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used > limit);
        let reasons = [
            (share.exceeds_quota, BlobRefusal::SubjectQuota),
            (store.blobs.spare_bytes().is_some_and(|spare| spare < charge), BlobRefusal::DiskFull),
            (share.used > quota.total_bytes, BlobRefusal::StoreFull),
            (share.used > share.ceiling, BlobRefusal::FairShare),
            (exceeds(all.blobs, quota.blobs), BlobRefusal::MailboxBlobs),
            (exceeds(all.bytes, quota.bytes), BlobRefusal::MailboxBytes),
            (quota.is_share_exceeded(held.plus(charge)), BlobRefusal::SenderShare),
            (exceeds(all.blobs, fair.blobs), BlobRefusal::LastBlobs),
            (exceeds(all.bytes, fair.bytes), BlobRefusal::LastBytes),
        ];
        let Some((_, why)) = reasons.into_iter().find(|(applies, _)| *applies) else { return Ok((share, deciding)) };
        // The counts include expired blobs, which must be gone when the sender tries again.
        store.sweeps.request();
        Err(why)
    }

    /// Repeats an attempt that finds the store full, until the node has moved away what it can.
    async fn while_blobs_move<T, Attempt>(&self, attempt: impl Fn() -> Attempt) -> Result<T, BlobRefusal>
    where
        Attempt: Future<Output = Result<T, BlobRefusal>>,
    {
        // A lone node has nowhere to move blobs to, and the connection's later blobs would wait behind this one.
        if !self.parts.nodes.has_remotes() {
            return attempt().await;
        }
        let (offloads, begun, mut permit) = (&self.parts.store.offloads, Instant::now(), None);
        let departed = || self.parts.store.moves.departed.load(Ordering::Relaxed);
        let (mut since, mut departed_before) = (begun, departed());
        loop {
            let has_tried = offloads.last().is_some_and(|round| round.begun >= since);
            // Other blobs may take the room that a round has made, so only a round that has moved nothing is the last.
            let is_last = (has_tried && departed() == departed_before) || begun.elapsed() >= MOVES_TIMEOUT;
            match attempt().await {
                Err(BlobRefusal::StoreFull | BlobRefusal::FairShare) if !is_last => {}
                result => return result,
            }
            // A round that began before this attempt had failed may have seen no need to move anything.
            if has_tried || since == begun {
                (since, departed_before) = (Instant::now(), departed());
            }
            offloads.request();
            let wait = if permit.is_some() { LOOK_INTERVAL } else { MOVES_TIMEOUT.saturating_sub(begun.elapsed()) };
            tokio::select! {
                _ = offloads.wait(since, wait) => {}
                granted = self.looking.acquire(), if permit.is_none() => permit = granted.ok(),
            }
        }
    }

    /// Reads what a sender and the other keys of its address have in a mailbox. The caller must hold `deciding`.
    async fn held(&self, wanted: &Wanted) -> Result<Usage, StoreError> {
        let snapshot = wanted.writer().map(|writer| (writer, self.addresses.snapshot(writer)));
        let mut keys = snapshot.as_ref().map(|(_, count)| count.keys.to_vec()).unwrap_or_default();
        if !keys.contains(&wanted.sender) {
            keys.push(wanted.sender);
        }
        let usages = self.parts.store.blobs.sender_usage(wanted.mailbox, keys).await?;
        if let Some((writer, count)) = &snapshot {
            self.addresses.correct(*writer, count, &usages);
        }
        Ok(usages.into_iter().sum())
    }

    /// Writes a blob to the store if it has room, in order with the connection's other blobs. The result is never
    /// [`Put::Refused`], and a stored blob is durable on return.
    pub async fn put(&self, wanted: &Wanted, blob: &NewBlob, turn: Turn) -> Result<(Put, Option<Tail>), BlobRefusal> {
        let put = match self.put_if_sure(wanted, blob, &turn).await? {
            Some(put) => Ok(put),
            None => turn.prepare(Box::pin(self.put_by_counts(wanted, blob, &turn))).await.map(|put| (put, None)),
        };
        match put {
            Ok((Put::Stored(_), _)) => self.parts.context.metrics.work.served(Work::Blobs),
            Ok(_) => {}
            Err(why) => self.note_refusal(wanted, why),
        }
        put
    }

    fn note_refusal(&self, wanted: &Wanted, why: BlobRefusal) {
        let work = &self.parts.context.metrics.work;
        match why {
            BlobRefusal::DiskFull => work.failed(Work::Blobs, "the disk is full"),
            BlobRefusal::StoreFull => work.limited(Work::Blobs, "they exceed RELAY_MAX_STORAGE_BYTES"),
            _ => {}
        }
        if matches!(why, BlobRefusal::StoreFull | BlobRefusal::FairShare) {
            self.refused_bytes.store(wanted.charge, Ordering::Relaxed);
        }
    }

    /// Decides whether a blob has room once the connection's earlier blobs are stored, for work that must precede its
    /// put. The room stays reserved until the result is dropped.
    pub async fn hold(&self, wanted: &Wanted, turn: &Turn) -> Result<Share<'_>, BlobRefusal> {
        turn.wait().await;
        turn.check_chain()?;
        let share = self.while_blobs_move(|| self.check(wanted).map_ok(|(share, _)| share)).await;
        share.inspect_err(|why| {
            // A refused blob counts as traffic too.
            drop(self.parts.senders.share(wanted.sender, &wanted.origin, wanted.charge, true));
            self.note_refusal(wanted, *why);
        })
    }

    /// Reserves room in the store for a blob ahead of its turn, if the estimates leave no doubt.
    pub fn reserve(&self, wanted: &Wanted) -> Option<Reservation> {
        self.parts.senders.reserve(wanted.sender, &wanted.origin, wanted.charge)
    }

    /// Whether a blob fits on the disk, below the `ceiling` of its reservation, and into its mailbox even if all blobs
    /// there are its sender's.
    pub async fn is_ample(&self, wanted: &Wanted, ceiling: u64) -> bool {
        let Parts { context, store, senders, .. } = &self.parts;
        let Ok((total, mailbox)) = tokio::try_join!(senders.usage(), store.blobs.mailbox_usage(wanted.mailbox)) else {
            return false;
        };
        let cautious = Quota { total_bytes: ceiling, ..context.fair(wanted.quota, Usage::MAX) };
        let mailbox = mailbox.plus(wanted.charge);
        cautious.exceeded_by(mailbox, mailbox, total.plus(wanted.charge)).is_none()
            && store.blobs.spare_bytes().is_none_or(|spare| spare >= wanted.charge)
    }

    /// Stores a blob without reading any count, if the estimates leave no doubt that it has room.
    async fn put_if_sure(
        &self,
        wanted: &Wanted,
        blob: &NewBlob,
        turn: &Turn,
    ) -> Result<Option<(Put, Option<Tail>)>, BlobRefusal> {
        let Parts { context, store, senders, .. } = &self.parts;
        turn.check_chain()?;
        let share = senders.share(wanted.sender, &wanted.origin, wanted.charge, true);
        if !share.is_sure() || !self.begin(wanted) {
            return Ok(None);
        }
        let cautious = Quota { total_bytes: share.ceiling, ..context.fair(wanted.quota, Usage::MAX) };
        // Nothing may wait before this put, except in `Turn::prepare`: the store keeps the order in which puts start.
        let attempt = store.blobs.put_in_order(blob, cautious, context.moment(), turn.is_held()).await;
        self.end(wanted, share, matches!(attempt, Ok(Some((Put::Stored(_), _)))));
        attempt.map_err(|error| self.failed(error))
    }

    async fn put_by_counts(&self, wanted: &Wanted, blob: &NewBlob, turn: &Turn) -> Result<Put, BlobRefusal> {
        let Parts { context, store, .. } = &self.parts;
        turn.wait().await;
        turn.check_chain()?;
        // The repeat of a stored message needs no room.
        let probe = store.blobs.put(NewBlob { body: Bytes::new(), ..blob.clone() }, PROBE, context.moment()).await;
        if let known @ (Put::Duplicate(_) | Put::Tombstone) = probe.map_err(|error| self.failed(error))? {
            return Ok(known);
        }
        self.while_blobs_move(|| self.put_checked(wanted, blob)).await
    }

    async fn put_checked(&self, wanted: &Wanted, blob: &NewBlob) -> Result<Put, BlobRefusal> {
        let Parts { context, store, .. } = &self.parts;
        let (share, deciding) = self.check(wanted).await?;
        if !self.begin(wanted) {
            return Err(BlobRefusal::SenderShare);
        }
        let put =
            store.blobs.put(blob.clone(), Quota { total_bytes: share.ceiling, ..wanted.quota }, context.moment()).await;
        self.end(wanted, share, matches!(put, Ok(Put::Stored(_))));
        drop(deciding);
        match put.map_err(|error| self.failed(error))? {
            // Others have taken the room since it was counted.
            Put::Refused(full) => Err(Box::pin(self.check(wanted)).await.err().unwrap_or(full.into())),
            put => Ok(put),
        }
    }

    /// Counts a put for its address. Returns false if it may exceed the share, with the address's other puts in progress.
    fn begin(&self, wanted: &Wanted) -> bool {
        wanted.writer().is_none_or(|writer| self.addresses.begin(writer, wanted.sender, wanted.charge, &wanted.quota))
    }

    fn end(&self, wanted: &Wanted, mut share: Share<'_>, is_stored: bool) {
        share.is_stored = is_stored;
        if let Some(writer) = wanted.writer() {
            self.addresses.end(writer, wanted.sender, wanted.charge, is_stored);
        }
    }

    fn failed(&self, error: StoreError) -> BlobRefusal {
        if matches!(error, StoreError::BlobTooLarge { .. }) {
            return BlobRefusal::Size;
        }
        self.parts.context.metrics.work.failed(Work::Blobs, &error);
        self.parts.context.store_failed("put", &error);
        BlobRefusal::StoreFailed
    }
}

impl Connections {
    pub(super) fn room_query(self: &Arc<Self>, request: Request<'_>, query: &RoomQuery<'_>) {
        // A question about a larger blob than the sender could send would reveal how much waits in the mailbox.
        if query.bytes > self.context.limits.max_message_size as u64 {
            return self.refuse(request, BlobRefusal::Size);
        }
        let recipient = lower_case(&query.recipient_id);
        if let Err(why) = self.recipients.check(&recipient) {
            return self.refuse(request, why);
        }
        let (this, session, id) = (self.clone(), request.session.clone(), request.id.to_owned());
        let (mailbox, charge) = (MailboxKey::blobs(&recipient), charge(query.bytes as usize));
        let (origin, sender, quota) = (session.who.origin(), session.sender, self.context.quota());
        let turn = request.pipeline.next_turn();
        request.run(false, async move {
            let check = async {
                turn.wait().await;
                let wanted = Wanted { origin, sender, mailbox, charge, quota };
                this.room.while_blobs_move(|| this.room.check(&wanted).map_ok(|_| None)).await
            };
            // The question has counted against a rate already, and a large group may have many full mailboxes.
            Outcome { is_charged: false, ..this.outcome_of(&session, &id, turn.prepare(Box::pin(check)).await) }
        });
    }
}
