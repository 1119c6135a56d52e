//! Reads of committed data: pages, counts, and the lists that purges and sweeps delete.

use bytes::Bytes;

use super::damage::{encoded_blob, page_without_damaged};
use super::entries::{Message, decode_message, stored_message};
use super::layout::{
    MailboxUsage, TOTALS, Totals, age_start, blob_key, decode_age, decode_blob, decode_blob_key, decode_expiry,
    decode_mailbox_usage, decode_message_key, decode_tombstone_expiry_key, decode_totals, message_key,
    sender_usage_key, tombstone_expiry_key,
};
use super::{
    MAX_USAGE_ENTRIES, MessageState, Moment, Page, PageLimit, StoredBlob, TombstonePage, UsageCursor, UsagePage,
};
use crate::StoreError;
use crate::stage::{Family, Lookup, Next, Scan, key_after, prefix_end};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, Usage};

/// One page of a mailbox: see [`Mailboxes::page`](super::Mailboxes::page).
pub(super) fn page(
    database: &dyn Scan,
    mailbox: MailboxKey,
    after: Option<BlobPosition>,
    limit: PageLimit,
    at: Moment,
) -> Result<Page, StoreError> {
    match scan_page(database, mailbox, after, limit, at) {
        Err(error) if error.is_damage() => page_without_damaged(database, mailbox, after, limit, at),
        page => page,
    }
}

fn scan_page(
    database: &dyn Scan,
    mailbox: MailboxKey,
    after: Option<BlobPosition>,
    limit: PageLimit,
    at: Moment,
) -> Result<Page, StoreError> {
    let scan = |from: &[u8]| scan_from(database, mailbox, from, limit, at);
    if let Some(after) = after {
        return scan(&key_after(&blob_key(mailbox, after)));
    }
    // A scan from the mailbox's first key steps over every blob that it has held lately.
    let MailboxUsage { total, oldest, .. } = usage_entry(database, mailbox)?;
    if total.blobs == 0 {
        return Ok(Page::default());
    }
    if !limit.is_reached(total.blobs as usize, total.bytes as usize)
        && !at.is_expired(oldest)
        && let Some(id) = oldest.0.checked_sub(1).map(Millis).and_then(BlobId::first_after)
    {
        // That time can miss a blob that has moved here during a reclaim, so the page counts only if it has them all.
        let page = scan(&blob_key(mailbox, BlobPosition { rank: 0, id }))?;
        if page.blobs.len() as u64 == total.blobs {
            return Ok(page);
        }
    }
    scan(&mailbox.0)
}

fn scan_from(
    database: &dyn Scan,
    mailbox: MailboxKey,
    from: &[u8],
    limit: PageLimit,
    at: Moment,
) -> Result<Page, StoreError> {
    let upper_bound = prefix_end(&mailbox.0);
    let mut page = Page::default();
    let mut bytes = 0;
    database.scan_with_seeks(Family::Blobs, from, upper_bound.as_deref(), &mut |key, value| {
        let position = decode_blob_key(key)?;
        if at.is_expired(position.id.time()) {
            // Within a rank, expired blobs come first, so one seek skips them.
            let live = BlobId::first_after(at.horizon).map(|id| blob_key(mailbox, BlobPosition { id, ..position }));
            return Ok(live.map_or(Next::End, |key| Next::Seek(key.to_vec())));
        }
        if has_expired_early(value, at)? {
            return Ok(Next::Entry);
        }
        if limit.is_reached(page.blobs.len(), bytes) {
            page.more = true;
            return Ok(Next::End);
        }
        let (header, body) = decode_blob(Bytes::copy_from_slice(value))?;
        bytes += header.len() + body.len();
        page.blobs.push(StoredBlob { position, header, body });
        // To learn whether another chunk follows, the scan would read all of it.
        page.more = mailbox.is_attachment() && limit.is_reached(page.blobs.len(), bytes);
        Ok(if page.more { Next::End } else { Next::Entry })
    })?;
    Ok(page)
}

/// Returns the blob at a position.
pub(super) fn get(
    database: &dyn Scan,
    mailbox: MailboxKey,
    position: BlobPosition,
    at: Moment,
) -> Result<Option<StoredBlob>, StoreError> {
    if at.is_expired(position.id.time()) {
        return Ok(None);
    }
    let Some(value) = encoded_blob(database, mailbox, position)? else { return Ok(None) };
    if has_expired_early(&value, at)? {
        return Ok(None);
    }
    let (header, body) = decode_blob(value)?;
    Ok(Some(StoredBlob { position, header, body }))
}

/// Whether a blob has reached an expiry time of its own.
fn has_expired_early(value: &[u8], at: Moment) -> Result<bool, StoreError> {
    Ok(decode_expiry(value)?.is_some_and(|expires| expires <= at.now))
}

/// Returns the state of each message.
pub(super) fn message_states(
    database: &dyn Lookup,
    mailbox: MailboxKey,
    messages: &[MessageKey],
    at: Moment,
) -> Result<Vec<MessageState>, StoreError> {
    let state = |message: &MessageKey| {
        Ok(match stored_message(database, mailbox, *message)? {
            Some(entry) if entry.is_expired(&at) => MessageState::Absent,
            Some(Message::Live(live)) => MessageState::Live(live.position),
            Some(Message::Tombstone(_)) => MessageState::Tombstone,
            Some(Message::Forwarded(entry)) if entry.ack_pending => MessageState::Tombstone,
            Some(Message::Forwarded(_)) => MessageState::Forwarded,
            None => MessageState::Absent,
        })
    };
    messages.iter().map(state).collect()
}

/// Returns how much a mailbox holds.
pub(super) fn mailbox_usage(database: &dyn Lookup, mailbox: MailboxKey) -> Result<Usage, StoreError> {
    Ok(usage_entry(database, mailbox)?.total)
}

fn usage_entry(database: &dyn Lookup, mailbox: MailboxKey) -> Result<MailboxUsage, StoreError> {
    let stored = database.get(Family::Usage, &mailbox.0)?;
    Ok(stored.map(|value| decode_mailbox_usage(&value)).transpose()?.unwrap_or_default())
}

/// Returns those of the mailboxes that hold blobs.
pub(super) fn with_blobs(database: &dyn Lookup, mailboxes: Vec<MailboxKey>) -> Result<Vec<MailboxKey>, StoreError> {
    let holds = |mailbox| mailbox_usage(database, mailbox).map(|usage| (usage.blobs > 0).then_some(mailbox));
    mailboxes.into_iter().filter_map(|mailbox| holds(mailbox).transpose()).collect()
}

/// Returns the counts of the whole store.
pub(super) fn totals(database: &dyn Lookup) -> Result<Totals, StoreError> {
    let stored = database.get(Family::Usage, TOTALS)?;
    Ok(stored.map(|value| decode_totals(&value)).transpose()?.unwrap_or_default())
}

/// Returns a part of the counts of all mailboxes, after reading `max_scanned` counts.
pub(super) fn usage_page(
    database: &dyn Scan,
    from: Option<UsageCursor>,
    max_scanned: usize,
) -> Result<UsagePage, StoreError> {
    let start = from.map(|cursor| cursor.0).unwrap_or_default();
    let mut part = UsagePage::default();
    let mut scanned = 0;
    database.scan(Family::Usage, &start, None, &mut |key, value| {
        if scanned == max_scanned {
            part.next = Some(UsageCursor(Bytes::copy_from_slice(key)));
            return Ok(false);
        }
        scanned += 1;
        if let Ok(mailbox) = key.try_into() {
            let usage = decode_mailbox_usage(value)?;
            part.mailboxes.push((MailboxKey(mailbox), usage.total));
            part.filled_since.push(usage.oldest);
        }
        Ok(true)
    })?;
    Ok(part)
}

/// See [`Mailboxes::tombstone_page`](super::Mailboxes::tombstone_page).
pub(super) fn tombstone_page(database: &dyn Scan, from: Option<UsageCursor>) -> Result<TombstonePage, StoreError> {
    let start = from.map(|cursor| cursor.0).unwrap_or_default();
    let mut part = TombstonePage::default();
    database.scan(Family::TombstonesByExpiry, &start, None, &mut |key, _| {
        if part.mailboxes.len() == MAX_USAGE_ENTRIES {
            part.next = Some(UsageCursor(Bytes::copy_from_slice(key)));
            return Ok(false);
        }
        part.mailboxes.push(decode_tombstone_expiry_key(key)?.1);
        Ok(true)
    })?;
    Ok(part)
}

/// A part of a mailbox, in the order of its messages' keys.
#[derive(Debug, Default)]
pub(super) struct Part {
    /// The positions of the blobs that were stored by the given time.
    pub(super) positions: Vec<BlobPosition>,
    /// The messages whose blobs were stored by then and moved to another store.
    pub(super) forwarded: Vec<MessageKey>,
    /// The time of the oldest blob that was stored later.
    pub(super) oldest_other: Option<Millis>,
    /// The blobs that were stored later and have an individual expiry time.
    pub(super) expiring: Vec<(Millis, MailboxKey, BlobPosition)>,
    /// Where the next part begins; `None` after the last.
    pub(super) next: Option<MessageKey>,
}

/// Lists the blobs of a mailbox that were stored at or before `until`, from the message `from` on; the part ends after
/// `max_scanned` messages. Reads no bodies.
pub(super) fn stored_until(
    database: &dyn Scan,
    mailbox: MailboxKey,
    from: Option<MessageKey>,
    until: Millis,
    max_scanned: usize,
) -> Result<Part, StoreError> {
    let start = from.map_or_else(|| mailbox.0.to_vec(), |from| message_key(mailbox, from).to_vec());
    let mut part = Part::default();
    let mut scanned = 0;
    database.scan(Family::Messages, &start, prefix_end(&mailbox.0).as_deref(), &mut |key, value| {
        if scanned == max_scanned {
            part.next = Some(decode_message_key(key)?.1);
            return Ok(false);
        }
        scanned += 1;
        match decode_message(value)? {
            Message::Live(live) if live.position.id.time() <= until => part.positions.push(live.position),
            Message::Live(live) => {
                let time = live.position.id.time();
                part.oldest_other = Some(part.oldest_other.map_or(time, |oldest| oldest.min(time)));
                part.expiring.extend(live.expires.map(|expires| (expires, mailbox, live.position)));
            }
            Message::Forwarded(entry) if entry.id.time() <= until => part.forwarded.push(entry.id.message()),
            Message::Forwarded(_) | Message::Tombstone(_) => {}
        }
        Ok(true)
    })?;
    Ok(part)
}

/// Returns the positions of at most `limit` expired blobs, the oldest first, given that none has a stamp below
/// `sweep_cursor`.
pub(super) fn expired(
    database: &dyn Scan,
    sweep_cursor: u64,
    limit: usize,
    at: Moment,
) -> Result<Vec<(MailboxKey, BlobPosition)>, StoreError> {
    // Without the bound, the scan would read past the deletion markers of younger blobs, which were acknowledged.
    let upper_bound = BlobId::first_after(at.horizon).map(BlobId::to_bytes);
    let upper_bound = upper_bound.as_ref().map(|id| &id[..]);
    let mut expired = Vec::new();
    database.scan(Family::BlobsByAge, &age_start(sweep_cursor), upper_bound, &mut |key, value| {
        expired.push(decode_age(key, value)?);
        Ok(expired.len() < limit)
    })?;
    // Brings the entries into the cache that the deleting change will read: reading them from disk here delays nobody,
    // but on the committing thread it would delay every change.
    for (mailbox, position) in &expired {
        if let Some(Message::Live(live)) = stored_message(database, *mailbox, position.id.message())? {
            database.get(Family::Usage, &mailbox.0)?;
            database.get(Family::Usage, &sender_usage_key(*mailbox, live.from))?;
        }
    }
    Ok(expired)
}

/// Returns at most `limit` tombstones and forwarding entries that are to be deleted, from an entry on, the first to
/// expire first: those that have expired at `now`, and those in excess of `max_tombstones`.
pub(super) fn expired_tombstones(
    database: &dyn Scan,
    from: Option<(Millis, MailboxKey, MessageKey)>,
    now: Millis,
    limit: usize,
    max_tombstones: u64,
) -> Result<Vec<(Millis, MailboxKey, MessageKey)>, StoreError> {
    let excess = totals(database)?.tombstones.saturating_sub(max_tombstones);
    let start = from.map(|(until, mailbox, message)| tombstone_expiry_key(until, mailbox, message).to_vec());
    let mut found = Vec::new();
    database.scan(Family::TombstonesByExpiry, &start.unwrap_or_default(), None, &mut |key, _| {
        let (until, mailbox, message) = decode_tombstone_expiry_key(key)?;
        let more = found.len() < limit && (until <= now || (found.len() as u64) < excess);
        if more {
            found.push((until, mailbox, message));
        }
        Ok(more)
    })?;
    Ok(found)
}

/// Returns at most `limit` tombstones that are live at `now`, after one of them, the first to expire first.
pub(super) fn live_tombstones(
    database: &dyn Scan,
    after: Option<(MailboxKey, MessageKey, Millis)>,
    limit: usize,
    now: Millis,
) -> Result<Vec<(MailboxKey, MessageKey, Millis)>, StoreError> {
    let first_live = now.0.saturating_add(1).to_be_bytes().to_vec();
    let next = after.map(|(mailbox, message, until)| key_after(&tombstone_expiry_key(until, mailbox, message)));
    let mut found = Vec::new();
    database.scan(Family::TombstonesByExpiry, &next.unwrap_or_default().max(first_live), None, &mut |key, _| {
        let (until, mailbox, message) = decode_tombstone_expiry_key(key)?;
        // The index has forwarding entries too.
        if stored_message(database, mailbox, message)? == Some(Message::Tombstone(until)) {
            found.push((mailbox, message, until));
        }
        Ok(found.len() < limit)
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests;
