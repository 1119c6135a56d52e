//! Blobs that move from one store to another: offload to other clusters, and evacuation to other nodes.

use std::time::Duration;

use bytes::Bytes;

use super::changes::{
    BlobAttributes, EncodedBlob, delete_blob, delete_message, insert, insert_entry, message, set_ack_pending,
};
use super::damage::encoded_blob;
use super::entries::{ForwardingEntry, LiveEntry, Message, encode_message, expiry_of, stored_message};
use super::layout::{
    age_key, age_start, blob_expiry_key, blob_key, decode_age, decode_blob, decode_blob_expiry_key, decode_message_key,
    encode_blob, message_key,
};
use super::{Moment, PageLimit};
use crate::StoreError;
use crate::backend::{Outcome, SweepHold};
use crate::stage::{Family, Lookup, Scan, Stage, key_after, prefix_end};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, Quota, QuotaExceeded, SenderKey};
use waystation_domain::offload::expiry_tolerance;

/// Most blobs that one call of [`oldest`] reads.
const MAX_SCANNED: usize = 1024;

/// Longest name of the store that a blob is moved to, in bytes.
pub const MAX_DESTINATION_BYTES: usize = 512;

/// A blob with all data that is stored for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferBlob {
    /// Its mailbox.
    pub mailbox: MailboxKey,
    /// Its position there; the id tells when the blob was first stored, and its message.
    pub position: BlobPosition,
    /// The sender whose share of the mailbox it counts against.
    pub from: SenderKey,
    /// Whether it was delivered to the recipient.
    pub delivered: bool,
    /// How often it was moved.
    pub hops: u8,
    /// Its expiry time, if that is earlier than its age implies.
    pub expires: Option<Millis>,
    /// The header that it was put with.
    pub header: Bytes,
    /// The receipt that it was put with.
    pub receipt: Bytes,
    /// The body that it was put with.
    pub body: Bytes,
}

/// A part of the list of all blobs by age.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OldestPage {
    /// In the order of their ids.
    pub blobs: Vec<TransferBlob>,
    /// Where the next part begins; `None` after the last.
    pub next: Option<AgeCursor>,
}

/// A position in the list of all blobs by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgeCursor(pub(crate) BlobId, pub(crate) MailboxKey);

impl AgeCursor {
    /// The position before the blobs that were stored after `time`.
    #[must_use]
    pub fn after(time: Millis) -> Option<Self> {
        BlobId::first_after(time).map(|id| Self(id, MailboxKey([0; 32])))
    }
}

/// The result of importing a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Import {
    /// It is stored, at the position that it had in the other store.
    Stored,
    /// Its message is stored already, under this id, and expires no earlier.
    Duplicate(BlobId),
    /// Its message is stored already, under this id, and expires earlier, at this time. That time was extended as far
    /// as the stored blob's age allows, unless this gains no more than the [`expiry_tolerance`] or the disk has no room
    /// to write the blob again.
    ExpiresEarlier(BlobId, Millis),
    /// Its message was acknowledged or purged, and the tombstone has not expired.
    Tombstone,
    /// It has expired by this store's clock and lifetime, or a sweep has deleted a newer blob as expired.
    Expired,
    /// There is no room.
    Refused(QuotaExceeded),
}

/// The state of a message in a store, as other stores ask for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// Nothing: it may have been moved to another store.
    Absent,
    /// Its blob, under this id, until this time.
    Live(BlobId, Millis),
    /// A tombstone: it was acknowledged or purged.
    Tombstone,
}

/// A blob that another store holds too, and that is to be deleted here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForwardedBlob {
    /// Its mailbox.
    pub mailbox: MailboxKey,
    /// Its id in this store.
    pub id: BlobId,
    /// Its id in the other store.
    pub remote_id: BlobId,
}

/// The result of deleting a blob that another store holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardResult {
    /// The blob is deleted, and a forwarding entry written.
    Forwarded,
    /// Nothing was to do: the blob was deleted before, or has expired.
    Absent,
    /// The message was acknowledged or purged here.
    Tombstone,
}

/// The result of importing a blob, and whether to try again. The sweep cursor does not pass the blob before this is
/// dropped.
pub(super) struct ImportAttempt {
    pub(super) result: Import,
    /// Whether the mailbox may hold expired blobs.
    pub(super) may_reclaim: bool,
    pub(super) hold: SweepHold,
}

/// Stores a blob at the position that it had in the other store.
pub(super) fn import(
    stage: &mut Stage<'_>,
    blob: &EncodedBlob,
    attributes: BlobAttributes,
    quota: &Quota,
    at: Moment,
    hold: SweepHold,
) -> Result<Outcome<ImportAttempt>, StoreError> {
    let attempt = move |result, may_reclaim| ImportAttempt { result, may_reclaim, hold };
    Ok(match message(stage, blob.mailbox, blob.message)? {
        Some(Message::Live(live)) if !live.is_expired(&at) => {
            let id = live.position.id;
            let expiry = live.expiry(&at);
            let requested = expiry_of(attributes.position, blob.expires, &at);
            // Extending the expiry writes the blob again, so it needs as much room as a new one.
            let expiry = if expiry < requested && blob.has_room {
                extend(stage, blob.mailbox, live, requested, &at)?
            } else {
                expiry
            };
            let result = if expiry < requested { Import::ExpiresEarlier(id, expiry) } else { Import::Duplicate(id) };
            Outcome::Commit(attempt(result, false))
        }
        Some(Message::Tombstone(until)) if at.now < until => Outcome::Rollback(attempt(Import::Tombstone, false)),
        Some(Message::Forwarded(entry)) if entry.ack_pending && at.now < entry.expires => {
            Outcome::Rollback(attempt(Import::Tombstone, false))
        }
        old => {
            if let Some(old) = old {
                delete_message(stage, blob.mailbox, blob.message, &old)?;
            }
            blob.tails.forget(blob.mailbox);
            match insert(stage, blob, attributes, quota, at)? {
                Ok(_) => Outcome::Commit(attempt(Import::Stored, false)),
                Err(refused) => Outcome::Rollback(attempt(Import::Refused(refused.reason), refused.may_reclaim)),
            }
        }
    })
}

/// Extends the expiry of a blob to `requested`, or as far as its age allows, unless that gains no more than the
/// [`expiry_tolerance`]. Returns when the blob expires.
fn extend(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    mut live: LiveEntry,
    requested: Millis,
    at: &Moment,
) -> Result<Millis, StoreError> {
    let position = live.position;
    let old_expiry = live.expires;
    let expiry = live.expiry(at);
    live.expires = Some(requested).filter(|requested| *requested < at.expiry_of(position.id.time()));
    if live.expiry(at).since(expiry) <= expiry_tolerance(at.lifetime()) {
        return Ok(expiry);
    }
    let key = blob_key(mailbox, position);
    // A blob that was put just now is not in the database yet. Its expiry stays as it is, rather than delay the change.
    let Some(value) = stage.get_written(Family::Blobs, &key)? else { return Ok(expiry) };
    let (expiry, (header, body)) = (live.expiry(at), decode_blob(value)?);
    stage.put_shared(Family::Blobs, &key, &encode_blob(live.expires, &header, &body));
    if let Some(old_expiry) = old_expiry {
        stage.delete(Family::BlobsByExpiry, &blob_expiry_key(old_expiry, mailbox, position));
    }
    if let Some(expires) = live.expires {
        stage.put(Family::BlobsByExpiry, &blob_expiry_key(expires, mailbox, position), &[]);
    }
    let key = message_key(mailbox, position.id.message());
    stage.put(Family::Messages, &key, &encode_message(&Message::Live(live)));
    Ok(expiry)
}

/// Deletes blobs that another store holds, and writes forwarding entries.
pub(super) fn forward(
    stage: &mut Stage<'_>,
    blobs: &[ForwardedBlob],
    destination: &Bytes,
    at: Moment,
) -> Result<Outcome<Vec<ForwardResult>>, StoreError> {
    let mut results = Vec::with_capacity(blobs.len());
    for ForwardedBlob { mailbox, id, remote_id } in blobs {
        results.push(match message(stage, *mailbox, id.message())? {
            Some(Message::Live(live)) if live.position.id == *id && !live.is_expired(&at) => {
                let expires = live.expires.unwrap_or_else(|| at.expiry_of(id.time()));
                let destination = destination.clone();
                let entry = ForwardingEntry { expires, id: *remote_id, ack_pending: false, destination };
                delete_blob(stage, *mailbox, &live, Some(Message::Forwarded(entry)))?;
                ForwardResult::Forwarded
            }
            Some(Message::Tombstone(until)) if at.now < until => ForwardResult::Tombstone,
            Some(Message::Forwarded(entry)) if entry.ack_pending => ForwardResult::Tombstone,
            _ => ForwardResult::Absent,
        });
    }
    Ok(Outcome::Commit(results))
}

/// Replaces the forwarding entries of messages by tombstones; returns how many there were.
pub(super) fn end_forwarding(
    stage: &mut Stage<'_>,
    messages: &[(MailboxKey, MessageKey)],
    at: Moment,
    tombstone_ttl: Duration,
) -> Result<Outcome<usize>, StoreError> {
    let mut ended = 0;
    for (mailbox, key) in messages {
        if let Some(entry @ Message::Forwarded(_)) = message(stage, *mailbox, *key)? {
            delete_message(stage, *mailbox, *key, &entry)?;
            if let Some(tombstone) = Message::tombstone(at.now.plus(tombstone_ttl), &at) {
                insert_entry(stage, *mailbox, *key, &tombstone)?;
            }
            ended += 1;
        }
    }
    Ok(Outcome::Commit(ended))
}

/// Returns the oldest blobs after a cursor that were moved at most `hops` times. None has a stamp below `sweep_cursor`.
pub(super) fn oldest(
    database: &dyn Scan,
    after: Option<AgeCursor>,
    sweep_cursor: u64,
    hops: u8,
    limit: PageLimit,
    at: Moment,
) -> Result<OldestPage, StoreError> {
    let start = match after {
        Some(AgeCursor(id, mailbox)) => key_after(&age_key(id, mailbox)),
        None => age_start(sweep_cursor),
    };
    let mut positions = Vec::new();
    database.scan(Family::BlobsByAge, &start, None, &mut |key, value| {
        positions.push(decode_age(key, value)?);
        Ok(positions.len() < MAX_SCANNED)
    })?;
    let is_last = positions.len() < MAX_SCANNED;
    let mut found = OldestPage::default();
    let mut bytes = 0;
    for (mailbox, position) in &positions {
        if limit.is_reached(found.blobs.len(), bytes) {
            return Ok(found);
        }
        if let Some(blob) = transfer_blob(database, *mailbox, *position, hops, at)? {
            bytes += blob.header.len() + blob.body.len();
            found.blobs.push(blob);
        }
        found.next = Some(AgeCursor(position.id, *mailbox));
    }
    if is_last {
        found.next = None;
    }
    Ok(found)
}

/// Returns the blob at a position with all its data, if it was moved at most `hops` times.
pub(super) fn transfer_blob(
    database: &dyn Lookup,
    mailbox: MailboxKey,
    position: BlobPosition,
    hops: u8,
    at: Moment,
) -> Result<Option<TransferBlob>, StoreError> {
    let Some(Message::Live(live)) = stored_message(database, mailbox, position.id.message())? else { return Ok(None) };
    if live.position != position || live.hops > hops || live.is_expired(&at) {
        return Ok(None);
    }
    let Some(value) = encoded_blob(database, mailbox, position)? else { return Ok(None) };
    let (header, body) = decode_blob(value)?;
    let LiveEntry { from, delivered, hops, expires, receipt, .. } = live;
    Ok(Some(TransferBlob { mailbox, position, from, delivered, hops, expires, header, receipt, body }))
}

/// Returns what is stored for each message.
pub(super) fn copy_states(
    database: &dyn Lookup,
    messages: &[(MailboxKey, MessageKey)],
    at: Moment,
) -> Result<Vec<CopyState>, StoreError> {
    let state = |(mailbox, message): &(MailboxKey, MessageKey)| {
        Ok(match stored_message(database, *mailbox, *message)? {
            Some(entry) if entry.is_expired(&at) => CopyState::Absent,
            Some(Message::Live(live)) => CopyState::Live(live.position.id, live.expiry(&at)),
            Some(Message::Tombstone(_)) => CopyState::Tombstone,
            Some(Message::Forwarded(entry)) if entry.ack_pending => CopyState::Tombstone,
            Some(Message::Forwarded(_)) | None => CopyState::Absent,
        })
    };
    messages.iter().map(state).collect()
}

/// Returns forwarding entries, of one mailbox or of all, after a message.
pub(super) fn forwarding_entries(
    database: &dyn Scan,
    of: Option<MailboxKey>,
    after: Option<(MailboxKey, MessageKey)>,
    limit: usize,
    at: Moment,
) -> Result<Vec<(MailboxKey, ForwardingEntry)>, StoreError> {
    let mut start = match (after, of) {
        (Some((mailbox, message)), _) => key_after(&message_key(mailbox, message)),
        (None, Some(mailbox)) => mailbox.0.to_vec(),
        (None, None) => Vec::new(),
    };
    let upper_bound = of.and_then(|mailbox| prefix_end(&mailbox.0));
    loop {
        let mut keys = Vec::new();
        database.scan(Family::ForwardingByMailbox, &start, upper_bound.as_deref(), &mut |key, _| {
            keys.push(decode_message_key(key)?);
            Ok(keys.len() < limit)
        })?;
        let mut found = Vec::with_capacity(keys.len());
        for (mailbox, message) in &keys {
            if let Some(Message::Forwarded(entry)) = stored_message(database, *mailbox, *message)?
                && at.now < entry.expires
            {
                found.push((*mailbox, entry));
            }
        }
        match keys.last().filter(|_| keys.len() == limit && found.is_empty()) {
            Some((mailbox, message)) => start = key_after(&message_key(*mailbox, *message)),
            None => return Ok(found),
        }
    }
}

/// Returns at most `limit` blobs that have reached an expiry time of their own, from an entry on.
pub(super) fn expired_early(
    database: &dyn Scan,
    from: Option<(Millis, MailboxKey, BlobPosition)>,
    limit: usize,
    at: Moment,
) -> Result<Vec<(Millis, MailboxKey, BlobPosition)>, StoreError> {
    let start = from.map(|(expires, mailbox, position)| blob_expiry_key(expires, mailbox, position).to_vec());
    let upper_bound = at.now.0.saturating_add(1).to_be_bytes();
    let mut expired = Vec::new();
    database.scan(Family::BlobsByExpiry, &start.unwrap_or_default(), Some(&upper_bound), &mut |key, _| {
        expired.push(decode_blob_expiry_key(key)?);
        Ok(expired.len() < limit)
    })?;
    Ok(expired)
}

/// Records that moved messages of a mailbox are purged: the acknowledgments are pending until the other store knows.
pub(super) fn purge_forwarded(
    stage: &mut Stage<'_>,
    mailbox: MailboxKey,
    messages: &[MessageKey],
    at: Moment,
) -> Result<Outcome<()>, StoreError> {
    for key in messages {
        if let Some(Message::Forwarded(entry)) = message(stage, mailbox, *key)?
            && at.now < entry.expires
        {
            set_ack_pending(stage, mailbox, *key, entry);
        }
    }
    Ok(Outcome::Commit(()))
}
