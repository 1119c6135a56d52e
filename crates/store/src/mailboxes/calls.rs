//! Implements [`Mailboxes`] for memory and RocksDB: checks the limits, commits changes, and works through long lists
//! in steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::changes::{self, BlobAttributes, EncodedBlob, PutAttempt};
use super::entries::Message;
use super::expiry;
use super::layout::encode_blob;
use super::moves::ImportAttempt;
use super::reclaim::reclaim;
use super::senders::{self, SenderPage, SentPage};
use super::summary::{self, Summary};
use super::{
    Acked, AgeCursor, CopyState, ForwardResult, ForwardedBlob, ForwardingEntry, Import, MAX_PAGE_BLOBS, MAX_TOMBSTONES,
    MAX_USAGE_ENTRIES, Mailboxes, MessageState, Moment, NewBlob, OldestPage, Page, PageLimit, Put, StoredBlob, Sweep,
    Tail, TombstonePage, TransferBlob, UsageCursor, UsagePage, check_destination, check_mailboxes, check_messages,
    check_sizes, imported_entries, is_clock_behind, moves, own_expiry, reads,
};
use crate::StoreError;
use crate::backend::{Backend, ExpiryCursor, Outcome, Size};
use crate::stage::{Scan, Stage};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey, Quota, SenderKey, Usage};

/// Blobs swept or purged in one change, so that it does not delay the changes of others for long.
pub const SWEEP_STEP: usize = 32;

/// Maximum number of blobs that a long sweep deletes in one change.
pub const MAX_SWEEP_STEP: usize = 1024;

/// Messages that a purge reads at a time, and that a put into a full mailbox reads in all to find expired blobs.
pub(super) const MAX_SCANNED: usize = 1024;

/// Bytes of keys and small values that one blob adds, rounded up.
const ENTRY_BYTES: usize = 512;

/// Writes that come with one blob.
const ENTRY_WRITES: usize = 5;

/// An entry of an index by expiry.
type Expired<T> = (Millis, MailboxKey, T);

/// A tombstone with its expiry.
type Tombstone = (MailboxKey, MessageKey, Millis);

/// Sets the flag of [`Mailboxes::put_in_order`] when it is dropped on its way through the store, because its put was
/// refused or has failed.
struct Hold(Option<Arc<AtomicBool>>);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.iter().for_each(|is_held| is_held.store(true, Ordering::Relaxed));
    }
}

#[async_trait]
impl<B: Backend> Mailboxes for B {
    async fn put(&self, blob: NewBlob, quota: Quota, at: Moment) -> Result<Put, StoreError> {
        let attempt = async || {
            let (encoded, size) = encode_new(self, &blob, at)?;
            self.commit(size, move |stage| changes::put(stage, &encoded, &quota, at)).await
        };
        let first = attempt().await?;
        if !first.may_reclaim {
            return Ok(first.put);
        }
        // Expired blobs make room for the new one.
        reclaim(self, blob.mailbox, at).await?;
        Ok(attempt().await?.put)
    }

    async fn put_in_order(
        &self,
        blob: &NewBlob,
        quota: Quota,
        at: Moment,
        is_held: Arc<AtomicBool>,
    ) -> Result<Option<(Put, Option<Tail>)>, StoreError> {
        let (encoded, size) = encode_new(self, blob, at)?;
        let staged = self.commit(size, {
            let hold = Hold(Some(is_held.clone()));
            move |stage| {
                // Changes are staged one after the other, so no later put misses the flag.
                if is_held.load(Ordering::Relaxed) {
                    return Ok(Outcome::Rollback(None));
                }
                Ok(match changes::put(stage, &encoded, &quota, at)? {
                    Outcome::Commit(attempt) => Outcome::Commit(Some((attempt.put, attempt.tail, hold))),
                    Outcome::Rollback(PutAttempt { put: Put::Refused(_), .. }) => Outcome::Rollback(None),
                    Outcome::Rollback(PutAttempt { put, .. }) => Outcome::Rollback(Some((put, None, hold))),
                })
            }
        });
        Ok(staged.await?.map(|(put, tail, mut hold)| {
            hold.0 = None;
            (put, tail)
        }))
    }

    async fn page(
        &self,
        mailbox: MailboxKey,
        after: Option<BlobPosition>,
        limit: PageLimit,
        at: Moment,
    ) -> Result<Page, StoreError> {
        self.read(move |database| reads::page(database, mailbox, after, limit, at)).await
    }

    async fn get(
        &self,
        mailbox: MailboxKey,
        position: BlobPosition,
        at: Moment,
    ) -> Result<Option<StoredBlob>, StoreError> {
        self.read(move |database| reads::get(database, mailbox, position, at)).await
    }

    async fn ack(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<Vec<Option<Acked>>, StoreError> {
        check_messages(&messages)?;
        let until = at.now.plus(tombstone_ttl);
        self.commit_soon(deletion_size(messages.len()), move |stage| changes::ack(stage, mailbox, &messages, at, until))
            .await
    }

    async fn message_states(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
    ) -> Result<Vec<MessageState>, StoreError> {
        check_messages(&messages)?;
        self.read(move |database| reads::message_states(database, mailbox, &messages, at)).await
    }

    async fn mark_delivered(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        check_messages(&messages)?;
        let size = Size { writes: messages.len(), bytes: messages.len() * ENTRY_BYTES };
        self.commit(size, move |stage| changes::mark_delivered(stage, mailbox, &messages, at)).await
    }

    async fn purge(
        &self,
        mailbox: MailboxKey,
        until: Millis,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<u64, StoreError> {
        let tombstone_until = at.now.plus(tombstone_ttl);
        let mut purged = 0;
        let mut from = None;
        loop {
            let part =
                self.read(move |database| reads::stored_until(database, mailbox, from, until, MAX_SCANNED)).await?;
            for positions in part.positions.chunks(SWEEP_STEP).map(<[_]>::to_vec) {
                let change = move |stage: &mut Stage<'_>| {
                    // A blob may have moved away since the list was made.
                    let messages = Vec::from_iter(positions.iter().map(|position| position.id.message()));
                    moves::purge_forwarded(stage, mailbox, &messages, at)?;
                    changes::purge(stage, mailbox, &positions, at, tombstone_until)
                };
                purged += self.commit(deletion_size(SWEEP_STEP), change).await?;
            }
            for messages in part.forwarded.chunks(SWEEP_STEP).map(<[_]>::to_vec) {
                let change = move |stage: &mut Stage<'_>| moves::purge_forwarded(stage, mailbox, &messages, at);
                self.commit(deletion_size(SWEEP_STEP), change).await?;
            }
            from = part.next;
            if from.is_none() {
                return Ok(purged);
            }
        }
    }

    async fn mailbox_usage(&self, mailbox: MailboxKey) -> Result<Usage, StoreError> {
        self.read(move |database| reads::mailbox_usage(database, mailbox)).await
    }

    async fn sender_usage(&self, mailbox: MailboxKey, senders: Vec<SenderKey>) -> Result<Vec<Usage>, StoreError> {
        self.read(move |database| senders::usage(database, mailbox, &senders)).await
    }

    async fn with_blobs(&self, mailboxes: Vec<MailboxKey>) -> Result<Vec<MailboxKey>, StoreError> {
        check_mailboxes(&mailboxes)?;
        self.read(move |database| reads::with_blobs(database, mailboxes)).await
    }

    async fn usage(&self) -> Result<Usage, StoreError> {
        self.read(|database| Ok(reads::totals(database)?.used)).await
    }

    async fn last_time(&self) -> Result<Millis, StoreError> {
        self.read(|database| Ok(reads::totals(database)?.last_stamp.time())).await
    }

    async fn close_time(&self) -> Result<Millis, StoreError> {
        self.commit(Size { writes: 1, bytes: ENTRY_BYTES }, changes::close_time).await
    }

    async fn usage_page(&self, from: Option<UsageCursor>) -> Result<UsagePage, StoreError> {
        self.read(move |database| reads::usage_page(database, from, MAX_USAGE_ENTRIES)).await
    }

    async fn sender_page(&self, from: Option<UsageCursor>) -> Result<SenderPage, StoreError> {
        self.read(move |database| senders::page(database, from)).await
    }

    async fn sent_by(
        &self,
        mailbox: MailboxKey,
        sender: SenderKey,
        after: Option<MessageKey>,
    ) -> Result<SentPage, StoreError> {
        self.read(move |database| senders::sent_by(database, mailbox, sender, after)).await
    }

    async fn summary(
        &self,
        mailbox: MailboxKey,
        senders: Vec<SenderKey>,
        limit: usize,
        at: Moment,
    ) -> Result<Summary, StoreError> {
        self.read(move |database| summary::read(database, mailbox, &senders, limit, at)).await
    }

    fn spare_bytes(&self) -> Option<u64> {
        self.above_reserve()
    }

    async fn tombstone_page(&self, from: Option<UsageCursor>) -> Result<TombstonePage, StoreError> {
        self.read(move |database| reads::tombstone_page(database, from)).await
    }

    async fn sweep(&self, at: Moment, limit: usize) -> Result<Sweep, StoreError> {
        let mut sweep = Sweep::default();
        let state = self.sweep_state();
        state.is_clock_behind.store(is_clock_behind(self.last_time().await?, at), Ordering::Relaxed);
        while sweep.blobs < limit {
            let step = (limit - sweep.blobs).min(MAX_SWEEP_STEP);
            let begun = state.by_age.begin_step();
            let expired = self.read(move |database| reads::expired(database, begun.start, step, at)).await?;
            let Some((_, last)) = expired.last() else { break };
            // Other expired blobs may have the same stamp as the last, so the cursor does not pass it.
            let found = expired.len();
            let last_stamp = last.id.stamp().get();
            sweep.blobs +=
                self.commit(deletion_size(found), move |stage| expiry::delete_expired(stage, &expired)).await?;
            state.by_age.end_step(begun, last_stamp);
        }
        sweep.blobs += sweep_by_expiry(
            self,
            &state.blobs_by_expiry,
            limit - sweep.blobs,
            move |database, from, limit| moves::expired_early(database, from, limit, at),
            expiry::delete_expired_early,
        )
        .await?;
        sweep.tombstones = sweep_by_expiry(
            self,
            &state.tombstones_by_expiry,
            limit - sweep.blobs,
            move |database, from, limit| reads::expired_tombstones(database, from, at.now, limit, MAX_TOMBSTONES),
            expiry::delete_tombstones,
        )
        .await?;
        Ok(sweep)
    }

    fn set_clock_check(&self, agreed: Option<Millis>) {
        self.sweep_state().clock_check.set(agreed);
    }

    async fn oldest(
        &self,
        after: Option<AgeCursor>,
        hops: u8,
        limit: PageLimit,
        at: Moment,
    ) -> Result<OldestPage, StoreError> {
        let cursor = self.sweep_state().by_age.get();
        self.read(move |database| moves::oldest(database, after, cursor, hops, limit, at)).await
    }

    async fn get_for_transfer(
        &self,
        mailbox: MailboxKey,
        position: BlobPosition,
        at: Moment,
    ) -> Result<Option<TransferBlob>, StoreError> {
        self.read(move |database| moves::transfer_blob(database, mailbox, position, u8::MAX, at)).await
    }

    async fn import(&self, blob: TransferBlob, quota: Quota, at: Moment) -> Result<Import, StoreError> {
        check_sizes(&blob.header, &blob.receipt, &blob.body)?;
        let TransferBlob { mailbox, position, from, delivered, hops, expires, header, receipt, body } = blob;
        if at.is_blob_expired(position.id, expires) {
            return Ok(Import::Expired);
        }
        // A sweep would not find a blob below its cursor. Such a blob has expired.
        let Some(hold) = self.sweep_state().by_age.hold(position.id.stamp().get()) else { return Ok(Import::Expired) };
        let BlobPosition { rank, id } = position;
        let blob = NewBlob { mailbox, message: id.message(), rank, from, header, receipt, body, lifetime: None };
        let (encoded, size) = encode(self, &blob, expires);
        let encoded = Arc::new(encoded);
        let retry = encoded.clone();
        let attributes = BlobAttributes { position, delivered, hops };
        let attempt = move |stage: &mut Stage<'_>| moves::import(stage, &encoded, attributes, &quota, at, hold);
        let ImportAttempt { result, may_reclaim, hold } = self.commit(size, attempt).await?;
        if !may_reclaim {
            return Ok(result);
        }
        reclaim(self, mailbox, at).await?;
        let attempt = move |stage: &mut Stage<'_>| moves::import(stage, &retry, attributes, &quota, at, hold);
        Ok(self.commit(size, attempt).await?.result)
    }

    async fn copy_states(
        &self,
        messages: Vec<(MailboxKey, MessageKey)>,
        at: Moment,
    ) -> Result<Vec<CopyState>, StoreError> {
        check_messages(&messages)?;
        self.read(move |database| moves::copy_states(database, &messages, at)).await
    }

    async fn forward(
        &self,
        blobs: Vec<ForwardedBlob>,
        destination: Bytes,
        at: Moment,
    ) -> Result<Vec<ForwardResult>, StoreError> {
        check_messages(&blobs)?;
        check_destination(&destination)?;
        self.commit(deletion_size(blobs.len()), move |stage| moves::forward(stage, &blobs, &destination, at)).await
    }

    async fn end_forwarding(
        &self,
        messages: Vec<(MailboxKey, MessageKey)>,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<usize, StoreError> {
        check_messages(&messages)?;
        self.commit(deletion_size(messages.len()), move |stage| {
            moves::end_forwarding(stage, &messages, at, tombstone_ttl)
        })
        .await
    }

    async fn forwarding_entries(
        &self,
        of: Option<MailboxKey>,
        after: Option<(MailboxKey, MessageKey)>,
        limit: usize,
        at: Moment,
    ) -> Result<Vec<(MailboxKey, ForwardingEntry)>, StoreError> {
        self.read(move |database| moves::forwarding_entries(database, of, after, limit.clamp(1, MAX_PAGE_BLOBS), at))
            .await
    }

    async fn tombstones(
        &self,
        after: Option<Tombstone>,
        limit: usize,
        at: Moment,
    ) -> Result<Vec<Tombstone>, StoreError> {
        self.read(move |database| reads::live_tombstones(database, after, limit.clamp(1, MAX_PAGE_BLOBS), at.now)).await
    }

    async fn import_tombstones(&self, tombstones: Vec<Tombstone>, at: Moment) -> Result<(), StoreError> {
        check_messages(&tombstones)?;
        let entry = |(mailbox, message, expires)| (mailbox, message, Message::Tombstone(expires));
        let entries: Vec<_> = tombstones.into_iter().map(entry).collect();
        self.commit(deletion_size(entries.len()), move |stage| imported_entries::import(stage, &entries, at)).await
    }

    async fn import_forwarding_entries(
        &self,
        entries: Vec<(MailboxKey, ForwardingEntry)>,
        at: Moment,
    ) -> Result<(), StoreError> {
        check_messages(&entries)?;
        entries.iter().try_for_each(|(_, entry)| check_destination(&entry.destination))?;
        let entry = |(mailbox, entry): (_, ForwardingEntry)| (mailbox, entry.id.message(), Message::Forwarded(entry));
        let entries: Vec<_> = entries.into_iter().map(entry).collect();
        self.commit(deletion_size(entries.len()), move |stage| imported_entries::import(stage, &entries, at)).await
    }
}

/// Checks the sizes of a new blob, and [encodes](encode) it with the expiry time that it needs, if any.
fn encode_new<B: Backend>(backend: &B, blob: &NewBlob, at: Moment) -> Result<(EncodedBlob, Size), StoreError> {
    check_sizes(&blob.header, &blob.receipt, &blob.body)?;
    let expires = own_expiry(blob, backend.sweep_state().is_clock_behind.load(Ordering::Relaxed), at);
    Ok(encode(backend, blob, expires))
}

/// Encodes a blob for the committing thread. Also returns the size of its change.
fn encode<B: Backend>(backend: &B, blob: &NewBlob, expires: Option<Millis>) -> (EncodedBlob, Size) {
    let NewBlob { mailbox, message, rank, from, header, receipt, body, .. } = blob;
    let value = encode_blob(expires, header, body);
    let size = Size { writes: ENTRY_WRITES, bytes: value.len() + ENTRY_BYTES };
    let encoded = EncodedBlob {
        mailbox: *mailbox,
        message: *message,
        tails: backend.tails().clone(),
        rank: *rank,
        from: *from,
        receipt: receipt.clone(),
        expires,
        value,
        body_bytes: body.len(),
        has_room: backend.has_room(size.bytes),
    };
    (encoded, size)
}

/// The size of a change that deletes this many blobs.
pub(super) fn deletion_size(blobs: usize) -> Size {
    Size { writes: blobs * ENTRY_WRITES, bytes: blobs * ENTRY_BYTES }
}

/// Deletes at most `limit` expired entries of an index by expiry, in steps. Each step begins where the last one ended:
/// from the front, it would read past the deletion markers of all others.
async fn sweep_by_expiry<B: Backend, T: Copy + Send + Sync + 'static>(
    backend: &B,
    cursor: &ExpiryCursor<T>,
    limit: usize,
    list: impl Fn(&dyn Scan, Option<Expired<T>>, usize) -> Result<Vec<Expired<T>>, StoreError> + Copy + Send + 'static,
    delete: impl Fn(&mut Stage<'_>, &[Expired<T>]) -> Result<Outcome<usize>, StoreError> + Copy + Send + 'static,
) -> Result<usize, StoreError> {
    let mut deleted = 0;
    while deleted < limit {
        let from = *cursor.lock();
        let step = (limit - deleted).min(MAX_SWEEP_STEP);
        let expired = backend.read(move |database| list(database, from, step)).await?;
        let last = expired.last().copied();
        if last.is_some() {
            let size = deletion_size(expired.len());
            deleted += backend.commit(size, move |stage| delete(stage, &expired)).await?;
        } else if from.is_none() {
            break;
        }
        *cursor.lock() = last;
    }
    Ok(deleted)
}
