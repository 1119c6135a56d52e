//! The changes of the mailboxes: put, acknowledge, mark as delivered, and purge. All entries of a blob and the
//! counts change together, in [`insert`] and [`delete_blob`] only, except when a blob's expiry is
//! [extended](super::moves::import).

use bytes::Bytes;

use super::counts::{Counts, set_totals, totals};
use super::entries::{ForwardingEntry, LiveEntry, Message, decode_message, encode_message};
use super::layout::{age_key, blob_expiry_key, blob_key, corrupt, encode_age, message_key, tombstone_expiry_key};
use super::{Acked, Moment, Put, Tail, Tails};
use crate::StoreError;
use crate::backend::Outcome;
use crate::stage::{Family, Stage};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{
    BlobId, BlobPosition, MailboxKey, MessageKey, Quota, QuotaExceeded, SenderKey, Usage, charge,
};

/// A blob that is prepared for the committing thread: it is encoded already, which is most of the work.
#[derive(Debug)]
pub(super) struct EncodedBlob {
    pub(super) mailbox: MailboxKey,
    pub(super) message: MessageKey,
    pub(super) rank: u64,
    pub(super) from: SenderKey,
    pub(super) receipt: Bytes,
    /// Its expiry time, if it has one of its own.
    pub(super) expires: Option<Millis>,
    /// The encoded expiry time, header and body.
    pub(super) value: Bytes,
    pub(super) body_bytes: usize,
    /// Whether the disk has room for it above its reserve.
    pub(super) has_room: bool,
    pub(super) tails: Tails,
}

/// The result of a put, and whether to try again.
pub(super) struct PutAttempt {
    pub(super) put: Put,
    pub(super) tail: Option<Tail>,
    /// Whether the mailbox may hold expired blobs.
    pub(super) may_reclaim: bool,
}

/// Stores a new blob.
pub(super) fn put(
    stage: &mut Stage<'_>,
    blob: &EncodedBlob,
    quota: &Quota,
    at: Moment,
) -> Result<Outcome<PutAttempt>, StoreError> {
    let answer = |put| Ok(Outcome::Rollback(PutAttempt { put, tail: None, may_reclaim: false }));
    match message(stage, blob.mailbox, blob.message)? {
        Some(old) if old.is_expired(&at) => delete_message(stage, blob.mailbox, blob.message, &old)?,
        Some(Message::Live(live)) => return answer(Put::Duplicate(live.position.id)),
        Some(Message::Forwarded(entry)) => return answer(Put::Duplicate(entry.id)),
        Some(Message::Tombstone(_)) => return answer(Put::Tombstone),
        None => {}
    }
    let clock_overflow = || StoreError::Write { detail: "the clock is past the year 10889".to_owned() };
    let stamp = totals(stage)?.last_stamp.next(at.now).ok_or_else(clock_overflow)?;
    let id = BlobId::new(stamp, blob.message);
    let position = BlobPosition { rank: blob.rank, id };
    match insert(stage, blob, BlobAttributes { position, delivered: false, hops: 0 }, quota, at)? {
        Ok(usage) => {
            let tail = blob.tails.append(blob.mailbox, usage, stamp);
            Ok(Outcome::Commit(PutAttempt { put: Put::Stored(id), tail, may_reclaim: false }))
        }
        Err(InsertRefused { reason, may_reclaim }) => {
            Ok(Outcome::Rollback(PutAttempt { put: Put::Refused(reason), tail: None, may_reclaim }))
        }
    }
}

/// The position and the other attributes that a blob is stored with.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlobAttributes {
    pub(super) position: BlobPosition,
    pub(super) delivered: bool,
    pub(super) hops: u8,
}

/// Why a blob is not stored.
pub(super) struct InsertRefused {
    pub(super) reason: QuotaExceeded,
    /// Whether the mailbox may hold expired blobs.
    pub(super) may_reclaim: bool,
}

/// Writes a blob whose message has no entry yet, if the quotas allow it. Returns the mailbox's usage before the blob.
pub(super) fn insert(
    stage: &mut Stage<'_>,
    blob: &EncodedBlob,
    attributes: BlobAttributes,
    quota: &Quota,
    at: Moment,
) -> Result<Result<Usage, InsertRefused>, StoreError> {
    if !blob.has_room {
        return Ok(Err(InsertRefused { reason: QuotaExceeded::Disk, may_reclaim: false }));
    }
    let BlobAttributes { position, delivered, hops } = attributes;
    let expires = blob.expires;
    let mut totals = totals(stage)?;
    let counts = Counts::of(stage, blob.mailbox, blob.from)?;
    let charge = charge(blob.body_bytes);
    totals.used = totals.used.plus(charge);
    if let Some(reason) =
        quota.exceeded_by(counts.mailbox_usage().plus(charge), counts.sender_usage().plus(charge), totals.used)
    {
        let may_reclaim =
            matches!(reason, QuotaExceeded::Mailbox | QuotaExceeded::Sender) && at.is_expired(counts.oldest());
        return Ok(Err(InsertRefused { reason, may_reclaim }));
    }
    // Later puts must sort behind it.
    totals.last_stamp = totals.last_stamp.max(position.id.stamp());
    let live = LiveEntry { position, charge, from: blob.from, delivered, hops, expires, receipt: blob.receipt.clone() };
    stage.put_shared(Family::Blobs, &blob_key(blob.mailbox, position), &blob.value);
    stage.put(Family::Messages, &message_key(blob.mailbox, blob.message), &encode_message(&Message::Live(live)));
    stage.put(Family::BlobsByAge, &age_key(position.id, blob.mailbox), &encode_age(blob.rank));
    if let Some(expires) = expires {
        stage.put(Family::BlobsByExpiry, &blob_expiry_key(expires, blob.mailbox, position), &[]);
    }
    let before = counts.mailbox_usage();
    // Count a blob with an individual expiry as stored at time zero. The mailbox then always seems to have old blobs,
    // so it is searched for expired ones when it is full.
    counts.add(stage, charge, if expires.is_some() { Millis(0) } else { position.id.time() });
    set_totals(stage, &totals);
    Ok(Ok(before))
}

/// Deletes the blobs of messages, and writes a tombstone that expires at `until` for each message that had one.
pub(super) fn ack(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    messages: &[MessageKey],
    at: Moment,
    until: Millis,
) -> Result<Outcome<Vec<Option<Acked>>>, StoreError> {
    let mut acked = Vec::with_capacity(messages.len());
    for message in messages {
        acked.push(match self::message(stage, mailbox, *message)? {
            Some(Message::Live(live)) if !live.is_expired(&at) => {
                delete_blob(stage, mailbox, &live, Message::tombstone(until, &at))?;
                Some(Acked::Blob { position: live.position, delivered: live.delivered, receipt: live.receipt })
            }
            Some(Message::Forwarded(entry)) if at.now < entry.expires && !entry.ack_pending => {
                let destination = entry.destination.clone();
                set_ack_pending(stage, mailbox, *message, entry);
                Some(Acked::Forwarded { destination })
            }
            _ => None,
        });
    }
    Ok(Outcome::Commit(acked))
}

/// Notes in the forwarding entry of a message that it was acknowledged or purged.
pub(super) fn set_ack_pending(stage: &mut Stage<'_>, mailbox: MailboxKey, key: MessageKey, entry: ForwardingEntry) {
    let pending = Message::Forwarded(ForwardingEntry { ack_pending: true, ..entry });
    stage.put(Family::Messages, &message_key(mailbox, key), &encode_message(&pending));
}

/// Marks messages as delivered; returns the receipts of those that were not marked before.
pub(super) fn mark_delivered(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    messages: &[MessageKey],
    at: Moment,
) -> Result<Outcome<Vec<Option<Bytes>>>, StoreError> {
    let mut receipts = Vec::with_capacity(messages.len());
    for message in messages {
        let new = live(stage, mailbox, *message)?.filter(|live| !live.delivered && !live.is_expired(&at));
        receipts.push(new.as_ref().map(|live| live.receipt.clone()));
        if let Some(mut live) = new {
            live.delivered = true;
            stage.put(Family::Messages, &message_key(mailbox, *message), &encode_message(&Message::Live(live)));
        }
    }
    Ok(Outcome::Commit(receipts))
}

/// Deletes the blobs of one mailbox at these positions, if they are still there; returns how many had not expired.
/// Those get a tombstone that expires at `until`.
pub(super) fn purge(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    positions: &[BlobPosition],
    at: Moment,
    until: Millis,
) -> Result<Outcome<u64>, StoreError> {
    let mut purged = 0;
    for position in positions {
        // The blob may have been acknowledged, and its message stored again, since the list was made.
        let current = live(stage, mailbox, position.id.message())?.filter(|live| live.position == *position);
        let Some(live) = current else { continue };
        if live.is_expired(&at) {
            delete_blob(stage, mailbox, &live, None)?;
        } else {
            delete_blob(stage, mailbox, &live, Message::tombstone(until, &at))?;
            purged += 1;
        }
    }
    Ok(Outcome::Commit(purged))
}

/// Has later puts date their blobs after all that are stored. Returns the time of the last of these.
pub(super) fn close_time(stage: &mut Stage<'_>) -> Result<Outcome<Millis>, StoreError> {
    let mut totals = totals(stage)?;
    totals.last_stamp = totals.last_stamp.last_of_millisecond();
    set_totals(stage, &totals);
    Ok(Outcome::Commit(totals.last_stamp.time()))
}

/// Deletes all entries of a message.
pub(super) fn delete_message(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    key: MessageKey,
    old: &Message,
) -> Result<(), StoreError> {
    match old {
        Message::Live(live) => delete_blob(stage, mailbox, live, None),
        Message::Tombstone(until) => delete_tombstone(stage, *until, mailbox, key),
        Message::Forwarded(entry) => {
            stage.delete(Family::ForwardingByMailbox, &message_key(mailbox, key));
            delete_tombstone(stage, entry.expires, mailbox, key)
        }
    }
}

/// Deletes a blob, with all its entries. The `replacement` is the tombstone or forwarding entry that its message gets;
/// without one, the message can be stored again.
pub(super) fn delete_blob(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    live: &LiveEntry,
    replacement: Option<Message>,
) -> Result<(), StoreError> {
    let position = live.position;
    let key = live.position.id.message();
    stage.delete(Family::Blobs, &blob_key(mailbox, position));
    stage.delete(Family::BlobsByAge, &age_key(position.id, mailbox));
    if let Some(expires) = live.expires {
        stage.delete(Family::BlobsByExpiry, &blob_expiry_key(expires, mailbox, position));
    }
    let mut totals = totals(stage)?;
    totals.used = totals.used.minus(live.charge).ok_or_else(|| corrupt("the count of all mailboxes"))?;
    match replacement {
        Some(entry) => {
            write_entry(stage, mailbox, key, &entry);
            totals.tombstones += 1;
        }
        None => stage.delete(Family::Messages, &message_key(mailbox, key)),
    }
    set_totals(stage, &totals);
    Counts::of(stage, mailbox, live.from)?.remove(stage, live.charge)
}

/// Writes the entry of a message and its index entries, without changing the counts.
fn write_entry(stage: &mut Stage<'_>, mailbox: MailboxKey, key: MessageKey, message: &Message) {
    stage.put(Family::Messages, &message_key(mailbox, key), &encode_message(message));
    if let Some(until) = message.expiry() {
        stage.put(Family::TombstonesByExpiry, &tombstone_expiry_key(until, mailbox, key), &[]);
    }
    if matches!(message, Message::Forwarded(_)) {
        stage.put(Family::ForwardingByMailbox, &message_key(mailbox, key), &[]);
    }
}

/// Writes and counts a tombstone or a forwarding entry for a message that has no entry.
pub(super) fn insert_entry(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    key: MessageKey,
    entry: &Message,
) -> Result<(), StoreError> {
    write_entry(stage, mailbox, key, entry);
    let mut totals = totals(stage)?;
    totals.tombstones += 1;
    set_totals(stage, &totals);
    Ok(())
}

fn delete_tombstone(
    stage: &mut Stage<'_>,
    until: Millis,
    mailbox: MailboxKey,
    key: MessageKey,
) -> Result<(), StoreError> {
    stage.delete(Family::Messages, &message_key(mailbox, key));
    stage.delete(Family::TombstonesByExpiry, &tombstone_expiry_key(until, mailbox, key));
    let mut totals = totals(stage)?;
    totals.tombstones = totals.tombstones.checked_sub(1).ok_or_else(|| corrupt("the count of tombstones"))?;
    set_totals(stage, &totals);
    Ok(())
}

pub(super) fn message(stage: &Stage<'_>, mailbox: MailboxKey, key: MessageKey) -> Result<Option<Message>, StoreError> {
    stage.get(Family::Messages, &message_key(mailbox, key))?.map(|value| decode_message(&value)).transpose()
}

pub(super) fn live(stage: &Stage<'_>, mailbox: MailboxKey, key: MessageKey) -> Result<Option<LiveEntry>, StoreError> {
    Ok(match message(stage, mailbox, key)? {
        Some(Message::Live(live)) => Some(live),
        Some(Message::Tombstone(_) | Message::Forwarded(_)) | None => None,
    })
}
