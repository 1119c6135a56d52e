//! The contract of the mailboxes in its simplest form: a map of blobs, one of tombstones and one of forwarding entries.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::{
    Acked, CopyState, ForwardResult, ForwardedBlob, ForwardingEntry, Import, MessageState, Moment, NewBlob, OldestPage,
    Page, PageLimit, Put, StoredBlob, Sweep, TransferBlob,
};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{
    BLOB_OVERHEAD_BYTES, BlobId, BlobPosition, MailboxKey, MessageKey, Quota, QuotaExceeded, SenderKey, Stamp, Usage,
};
use waystation_domain::offload::expiry_tolerance;

/// All mailboxes.
#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    blobs: BTreeMap<(MailboxKey, BlobPosition), Blob>,
    tombstones: BTreeMap<(MailboxKey, MessageKey), Millis>,
    forwarded: BTreeMap<(MailboxKey, MessageKey), ForwardingEntry>,
    last_stamp: u64,
    is_clock_behind: bool,
    sweep_cursor: u64,
    is_shared: bool,
}

#[derive(Debug, Clone)]
struct Blob {
    new: NewBlob,
    delivered: bool,
    hops: u8,
    expires: Option<Millis>,
}

impl Model {
    pub(super) fn new(is_shared: bool) -> Self {
        Self { is_shared, ..Self::default() }
    }

    pub(super) fn put(&mut self, new: NewBlob, quota: Quota, at: Moment) -> Put {
        let mut put = self.put_once(&new, quota, at);
        // PostgreSQL first deletes only the blobs that have expired by age, and retries. If that is not enough, it
        // deletes by individual expiry time, which also affects other mailboxes.
        for only_by_age in [self.is_shared, false] {
            if matches!(put, Put::Refused(QuotaExceeded::Mailbox | QuotaExceeded::Sender)) {
                let own = self.blobs.values().filter(|blob| blob.new.mailbox == new.mailbox && !only_by_age);
                let expiries: Vec<_> = own.filter_map(|blob| blob.expires).filter(|time| *time <= at.now).collect();
                self.blobs.retain(|(mailbox, position), blob| {
                    let has_such_expiry = blob.expires.is_some_and(|time| expiries.contains(&time));
                    match *mailbox == new.mailbox {
                        true => !has_such_expiry && position.id.time() > at.horizon,
                        false => !(has_such_expiry && self.is_shared),
                    }
                });
                put = self.put_once(&new, quota, at);
            }
        }
        put
    }

    fn put_once(&mut self, new: &NewBlob, quota: Quota, at: Moment) -> Put {
        let mut after = self.clone();
        let put = after.try_put(new, quota, at);
        if matches!(put, Put::Stored(_)) {
            *self = after;
        }
        put
    }

    /// Concurrent puts into a shared store, which may skip a stamp for each of them, and give equal stamps to different
    /// mailboxes. Takes the stamps of its `answers` as far as they are allowed.
    pub(super) fn put_shared(&mut self, blobs: &[NewBlob], answers: &[Put], at: Moment) -> Vec<Put> {
        let (before, mut largest, mut of_mailbox) = (self.last_stamp, self.last_stamp, BTreeMap::new());
        let most = before.max(at.now.0 << 12) + blobs.len() as u64;
        let put = |(blob, answer): (&NewBlob, &Put)| {
            let Put::Stored(id) = answer else { return self.put(blob.clone(), Quota::UNLIMITED, at) };
            let last = of_mailbox.entry(blob.mailbox).or_insert(before);
            self.last_stamp = (id.stamp().get().min(most) - 1).max(*last);
            let put = self.put(blob.clone(), Quota::UNLIMITED, at);
            (*last, largest) = (self.last_stamp, largest.max(self.last_stamp));
            put
        };
        let puts = blobs.iter().zip(answers).map(put).collect();
        self.last_stamp = largest;
        puts
    }

    fn try_put(&mut self, new: &NewBlob, quota: Quota, at: Moment) -> Put {
        let key = (new.mailbox, new.message);
        if let Some(position) = self.live(key.0, key.1, at) {
            return Put::Duplicate(position.id);
        }
        if let Some(entry) = self.forwarded.get(&key).filter(|entry| at.now < entry.expires) {
            return Put::Duplicate(entry.id);
        }
        if self.tombstones.get(&key).is_some_and(|until| at.now < *until) {
            return Put::Tombstone;
        }
        self.last_stamp = (at.now.0 << 12).max(self.last_stamp + 1);
        let id = BlobId::new(Stamp::new(self.last_stamp).unwrap(), new.message);
        let expires = self.is_clock_behind.then(|| at.expiry_of(at.now));
        let blob = Blob { new: new.clone(), delivered: false, hops: 0, expires };
        match self.insert(BlobPosition { rank: new.rank, id }, blob, quota) {
            Some(full) => Put::Refused(full),
            None => Put::Stored(id),
        }
    }

    /// Stores a blob in place of the old entry of its message; returns the limit that is exceeded, if any.
    fn insert(&mut self, position: BlobPosition, blob: Blob, quota: Quota) -> Option<QuotaExceeded> {
        let (mailbox, message, from) = (blob.new.mailbox, blob.new.message, blob.new.from);
        self.tombstones.remove(&(mailbox, message));
        self.forwarded.remove(&(mailbox, message));
        self.blobs.retain(|(of, position), _| (*of, position.id.message()) != (mailbox, message));
        self.last_stamp = self.last_stamp.max(position.id.stamp().get());
        self.blobs.insert((mailbox, position), blob);
        let exceeds = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used > limit);
        let all = self.usage_of(|blob| blob.mailbox == mailbox);
        let sender = self.usage_of(|blob| blob.mailbox == mailbox && blob.from == from);
        if self.usage().bytes > quota.total_bytes {
            Some(QuotaExceeded::Store)
        } else if exceeds(all.blobs, quota.blobs) || exceeds(all.bytes, quota.bytes) {
            Some(QuotaExceeded::Mailbox)
        } else if exceeds(sender.blobs, quota.sender_blobs) || exceeds(sender.bytes, quota.sender_bytes) {
            Some(QuotaExceeded::Sender)
        } else {
            None
        }
    }

    pub(super) fn import(&mut self, imported: TransferBlob, at: Moment) -> Import {
        let TransferBlob { mailbox, position, from, delivered, hops, expires, header, receipt, body } = imported;
        let message = position.id.message();
        let new = NewBlob { mailbox, message, rank: position.rank, from, header, receipt, body, lifetime: None };
        let blob = Blob { new, delivered, hops, expires };
        if position.id.stamp().get() < self.sweep_cursor || blob.is_expired(position, at) {
            return Import::Expired;
        }
        if let Some(here) = self.live(mailbox, message, at) {
            let requested = blob.expiry(position, at);
            let Some(old) = self.blobs.get_mut(&(mailbox, here)) else { return Import::Duplicate(here.id) };
            let (expiry, latest) = (old.expiry(here, at), at.expiry_of(here.id.time()));
            if expiry < requested && requested.min(latest).since(expiry) > expiry_tolerance(at.lifetime()) {
                old.expires = Some(requested).filter(|requested| *requested < latest);
            }
            let expiry = old.expiry(here, at);
            return if expiry < requested {
                Import::ExpiresEarlier(here.id, expiry)
            } else {
                Import::Duplicate(here.id)
            };
        }
        let entry = self.forwarded.get(&(mailbox, message));
        let is_pending = entry.is_some_and(|entry| entry.ack_pending && at.now < entry.expires);
        if is_pending || self.tombstones.get(&(mailbox, message)).is_some_and(|until| at.now < *until) {
            return Import::Tombstone;
        }
        match self.insert(position, blob, Quota::UNLIMITED) {
            Some(full) => Import::Refused(full),
            None => Import::Stored,
        }
    }

    /// Forgets what sweeps remember: a reopened store may import blobs that it would have refused before.
    pub(super) fn reopened(&mut self) {
        (self.sweep_cursor, self.is_clock_behind) = (0, false);
    }

    pub(super) fn forward(&mut self, blobs: &[ForwardedBlob], destination: &Bytes, at: Moment) -> Vec<ForwardResult> {
        let forward = |ForwardedBlob { mailbox, id, remote_id }: &ForwardedBlob| {
            let key = (*mailbox, id.message());
            if let Some(position) = self.live(key.0, key.1, at).filter(|position| position.id == *id)
                && let Some(blob) = self.blobs.remove(&(*mailbox, position))
            {
                let expires = blob.expires.unwrap_or(Millis(id.time().0 + at.now.0.saturating_sub(at.horizon.0)));
                let (ack_pending, destination) = (false, destination.clone());
                let entry = ForwardingEntry { expires, id: *remote_id, ack_pending, destination };
                self.forwarded.insert(key, entry);
                return ForwardResult::Forwarded;
            }
            let is_pending = self.forwarded.get(&key).is_some_and(|entry| entry.ack_pending);
            let is_tombstone = self.tombstones.get(&key).is_some_and(|until| at.now < *until);
            if is_pending || is_tombstone { ForwardResult::Tombstone } else { ForwardResult::Absent }
        };
        blobs.iter().map(forward).collect()
    }

    pub(super) fn end_forwarding(
        &mut self,
        messages: &[(MailboxKey, MessageKey)],
        at: Moment,
        tombstone_ttl: Duration,
    ) -> usize {
        let mut ended = 0;
        for (mailbox, message) in messages {
            if self.forwarded.remove(&(*mailbox, *message)).is_some() {
                self.write_tombstone(*mailbox, *message, at, tombstone_ttl);
                ended += 1;
            }
        }
        ended
    }

    pub(super) fn forwarding_entries(&self, of: Option<MailboxKey>, at: Moment) -> Vec<(MailboxKey, ForwardingEntry)> {
        let all = self.forwarded.iter().map(|((mailbox, _), entry)| (*mailbox, entry.clone()));
        all.filter(|(mailbox, entry)| of.is_none_or(|of| of == *mailbox) && at.now < entry.expires).collect()
    }

    pub(super) fn oldest(&self, hops: u8, at: Moment) -> OldestPage {
        let here =
            self.blobs.iter().filter(|((_, position), blob)| !blob.is_expired(*position, at) && blob.hops <= hops);
        let mut blobs: Vec<_> =
            here.map(|((mailbox, position), blob)| blob.transfer_blob(*mailbox, *position)).collect();
        blobs.sort_by_key(|blob| (blob.position.id, blob.mailbox));
        OldestPage { blobs, next: None }
    }

    pub(super) fn page(&self, mailbox: MailboxKey, after: Option<BlobPosition>, limit: PageLimit, at: Moment) -> Page {
        let mut page = Page::default();
        let mut bytes = 0;
        for ((_, position), blob) in self.blobs.iter().filter(|((of, _), _)| *of == mailbox) {
            if blob.is_expired(*position, at) || after.is_some_and(|after| *position <= after) {
                continue;
            }
            let enough = page.blobs.len() >= limit.blobs || bytes >= limit.bytes;
            if enough && !page.blobs.is_empty() {
                page.more = true;
                break;
            }
            bytes += blob.new.header.len() + blob.new.body.len();
            page.blobs.push(blob.stored(*position));
        }
        page
    }

    pub(super) fn get(&self, mailbox: MailboxKey, position: BlobPosition, at: Moment) -> Option<StoredBlob> {
        let blob = self.blobs.get(&(mailbox, position)).filter(|blob| !blob.is_expired(position, at))?;
        Some(blob.stored(position))
    }

    pub(super) fn ack(
        &mut self,
        mailbox: MailboxKey,
        messages: &[MessageKey],
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Vec<Option<Acked>> {
        let ack = |message: &MessageKey| {
            let entry = self.forwarded.get_mut(&(mailbox, *message));
            if let Some(entry) = entry.filter(|entry| at.now < entry.expires && !entry.ack_pending) {
                entry.ack_pending = true;
                return Some(Acked::Forwarded { destination: entry.destination.clone() });
            }
            let position = self.live(mailbox, *message, at)?;
            let blob = self.blobs.remove(&(mailbox, position))?;
            self.write_tombstone(mailbox, *message, at, tombstone_ttl);
            Some(Acked::Blob { position, delivered: blob.delivered, receipt: blob.new.receipt })
        };
        messages.iter().map(ack).collect()
    }

    pub(super) fn message_states(&self, mailbox: MailboxKey, messages: &[MessageKey], at: Moment) -> Vec<MessageState> {
        let is_tombstone =
            |key: (MailboxKey, MessageKey)| self.tombstones.get(&key).is_some_and(|until| at.now < *until);
        let forwarded = |key: (MailboxKey, MessageKey)| self.forwarded.get(&key).filter(|entry| at.now < entry.expires);
        let state = |message: &MessageKey| match (self.live(mailbox, *message, at), forwarded((mailbox, *message))) {
            (Some(position), _) => MessageState::Live(position),
            (None, Some(entry)) if !entry.ack_pending => MessageState::Forwarded,
            (None, Some(_)) => MessageState::Tombstone,
            (None, None) if is_tombstone((mailbox, *message)) => MessageState::Tombstone,
            (None, None) => MessageState::Absent,
        };
        messages.iter().map(state).collect()
    }

    pub(super) fn copy_states(&self, mailbox: MailboxKey, messages: &[MessageKey], at: Moment) -> Vec<CopyState> {
        let state = |message: &MessageKey| match self.live(mailbox, *message, at) {
            Some(position) => CopyState::Live(position.id, self.blobs[&(mailbox, position)].expiry(position, at)),
            None if self.message_states(mailbox, &[*message], at) == [MessageState::Tombstone] => CopyState::Tombstone,
            None => CopyState::Absent,
        };
        messages.iter().map(state).collect()
    }

    pub(super) fn mark_delivered(
        &mut self,
        mailbox: MailboxKey,
        messages: &[MessageKey],
        at: Moment,
    ) -> Vec<Option<Bytes>> {
        let mark = |message: &MessageKey| {
            let position = self.live(mailbox, *message, at)?;
            let blob = self.blobs.get_mut(&(mailbox, position)).filter(|blob| !blob.delivered)?;
            blob.delivered = true;
            Some(blob.new.receipt.clone())
        };
        messages.iter().map(mark).collect()
    }

    pub(super) fn purge(&mut self, mailbox: MailboxKey, until: Millis, at: Moment, tombstone_ttl: Duration) -> u64 {
        let of_mailbox =
            self.positions().into_iter().filter(|(of, position)| *of == mailbox && position.id.time() <= until);
        let mut purged = 0;
        for (_, position) in of_mailbox {
            let Some(blob) = self.blobs.remove(&(mailbox, position)) else { continue };
            if !blob.is_expired(position, at) {
                self.write_tombstone(mailbox, position.id.message(), at, tombstone_ttl);
                purged += 1;
            }
        }
        let entries = self.forwarded.iter_mut().filter(|((of, _), entry)| *of == mailbox && entry.id.time() <= until);
        entries.filter(|(_, entry)| at.now < entry.expires).for_each(|(_, entry)| entry.ack_pending = true);
        purged
    }

    /// The contract leaves open which entries with an expiry time go first, so `is_gone` tells which the store chose.
    pub(super) fn sweep(
        &mut self,
        at: Moment,
        limit: usize,
        is_gone: impl Fn((MailboxKey, MessageKey)) -> bool,
    ) -> Sweep {
        let lead = Millis(self.last_stamp >> 12).since(at.now);
        self.is_clock_behind = at.horizon > Millis(0) && lead > expiry_tolerance(at.lifetime());
        let mut expired: Vec<_> =
            self.positions().into_iter().filter(|(_, position)| position.id.time() <= at.horizon).collect();
        expired.sort_by_key(|(mailbox, position)| (position.id, *mailbox));
        expired.truncate(limit);
        if let Some((_, last)) = expired.last() {
            self.sweep_cursor = self.sweep_cursor.max(last.id.stamp().get());
        }
        expired.iter().for_each(|key| drop(self.blobs.remove(key)));
        let ended = self.blobs.iter().filter(|(_, blob)| blob.expires.is_some_and(|expires| expires <= at.now));
        let mut ended: Vec<_> = ended.map(|(key, _)| *key).collect();
        ended.sort_by_key(|(mailbox, position)| !is_gone((*mailbox, position.id.message())));
        ended.truncate(limit - expired.len());
        ended.iter().for_each(|key| drop(self.blobs.remove(key)));
        let blobs = expired.len() + ended.len();
        let tombstones = self.tombstones.iter().map(|(key, until)| (*until, *key));
        let forwarded = self.forwarded.iter().map(|(key, entry)| (entry.expires, *key));
        let mut expired: Vec<_> = tombstones.chain(forwarded).filter(|(until, _)| *until <= at.now).collect();
        expired.sort_by_key(|(_, key)| !is_gone(*key));
        expired.truncate(limit - blobs);
        expired.iter().for_each(|(_, key)| {
            assert!(self.tombstones.remove(key).is_some() ^ self.forwarded.remove(key).is_some());
        });
        Sweep { blobs, tombstones: expired.len() }
    }

    pub(super) fn mailbox_usage(&self, mailbox: MailboxKey) -> Usage {
        self.usage_of(|blob| blob.mailbox == mailbox)
    }

    /// The sender of every blob, in any mailbox.
    pub(super) fn senders(&self) -> Vec<SenderKey> {
        self.blobs.values().map(|blob| blob.new.from).collect()
    }

    pub(super) fn sender_usage(&self, mailbox: MailboxKey, sender: SenderKey) -> Usage {
        self.usage_of(|blob| blob.mailbox == mailbox && blob.from == sender)
    }

    pub(super) fn usage(&self) -> Usage {
        self.usage_of(|_| true)
    }

    /// The mailbox and position of every blob.
    pub(super) fn positions(&self) -> Vec<(MailboxKey, BlobPosition)> {
        self.blobs.keys().copied().collect()
    }

    fn live(&self, mailbox: MailboxKey, message: MessageKey, at: Moment) -> Option<BlobPosition> {
        let mut of_message =
            self.blobs.keys().filter(|(of, position)| (*of, position.id.message()) == (mailbox, message));
        of_message
            .next()
            .map(|(_, position)| *position)
            .filter(|position| !self.blobs[&(mailbox, *position)].is_expired(*position, at))
    }

    fn write_tombstone(&mut self, mailbox: MailboxKey, message: MessageKey, at: Moment, tombstone_ttl: Duration) {
        if !tombstone_ttl.is_zero() {
            self.tombstones.insert((mailbox, message), at.now.plus(tombstone_ttl));
        }
    }

    fn usage_of(&self, counts: impl Fn(&NewBlob) -> bool) -> Usage {
        let counted = self.blobs.values().filter(|blob| counts(&blob.new));
        counted.fold(Usage::default(), |usage, blob| Usage {
            blobs: usage.blobs + 1,
            bytes: usage.bytes + blob.new.body.len() as u64 + BLOB_OVERHEAD_BYTES,
        })
    }
}

impl Blob {
    fn is_expired(&self, position: BlobPosition, at: Moment) -> bool {
        position.id.time() <= at.horizon || self.expires.is_some_and(|expires| expires <= at.now)
    }

    fn expiry(&self, position: BlobPosition, at: Moment) -> Millis {
        let by_age = at.expiry_of(position.id.time());
        self.expires.map_or(by_age, |expires| expires.min(by_age))
    }

    fn transfer_blob(&self, mailbox: MailboxKey, position: BlobPosition) -> TransferBlob {
        let NewBlob { from, header, receipt, body, .. } = self.new.clone();
        let Self { delivered, hops, expires, .. } = *self;
        TransferBlob { mailbox, position, from, delivered, hops, expires, header, receipt, body }
    }

    fn stored(&self, position: BlobPosition) -> StoredBlob {
        StoredBlob { position, header: self.new.header.clone(), body: self.new.body.clone() }
    }
}

/// A blob as another store would offer it.
pub(super) fn transfer_blob(new: NewBlob, id: BlobId, hops: u8, expires: Option<Millis>) -> TransferBlob {
    let (mailbox, position) = (new.mailbox, BlobPosition { rank: new.rank, id });
    Blob { new, delivered: id.stamp().get() % 2 == 1, hops, expires }.transfer_blob(mailbox, position)
}
