//! Delivery cursors of a session: how far each store with blobs of its mailboxes has been read.

mod distant;
mod retry;

use std::collections::{BTreeSet, HashSet};

use smallvec::SmallVec;
use tokio::time::Instant;

use super::backlog::Backlog;
use super::inline::{Inline, InlineBlobs};
use super::mark_delay::{ExpectedAck, MarkDelay};
use super::pending_marks::PendingMarks;
use super::recently_sent::{DedupResult, RecentlySent};
use super::{Holder, Holders, Location, MailboxKind};
use crate::{ClusterName, MAX_PURGE_AUTHORS};
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::{BlobId, BlobPosition, MessageKey};
use waystation_store::StoredBlob;

use distant::Distant;
pub use distant::{Found, QueuedMarks};
use retry::Retry;

/// Maximum number of out-of-order arrivals that wait for delivery. Beyond it, a holder of blobs is read again from the
/// front; a message to a device is delivered on its next connection.
const MAX_OUT_OF_ORDER: usize = 1024;

/// Delivery state of a session: its [holders](Holder), and how far each was read.
#[derive(Debug, Default)]
pub struct DeliveryState {
    running: bool,
    /// Whether new blobs may have arrived since the task last looked.
    woken: bool,
    here: Cursors,
    /// The backoff state of this node's own store, which is retried like any other holder if it is a database that has
    /// stalled.
    retry_here: Retry,
    others: Vec<RemoteHolder>,
    /// Blobs that arrived and may sort before the cursor: messages to the device with a lower version than one already
    /// delivered, and blobs that were moved from another store.
    out_of_order: Vec<(MailboxKind, Holder, BlobPosition)>,
    inline: InlineBlobs,
    mark_delay: MarkDelay,
    sent: RecentlySent,
    /// Messages stored in federated clusters that the client fetches there itself.
    left_to_client: HashSet<MessageKey>,
    pub backlog: Backlog,
    /// The distant holders that wait until the other clusters have answered too, to which earlier blobs may have been
    /// offloaded.
    pub found: Vec<Found>,
    /// The distant holders that have failed only because the link to their cluster was being replaced.
    pub relinking: BTreeSet<(ClusterName, StoreId)>,
}

/// Cursors of one holder, by [`MailboxKind`].
type Cursors = [Cursor; 2];

#[derive(Debug, Default)]
struct Cursor {
    position: Option<BlobPosition>,
    /// Whether the holder may have blobs after the cursor.
    has_more: bool,
    /// Whether blobs have moved to the holder since it was last read.
    is_target: bool,
    /// Whether the next read begins at the front. A page that is being delivered would undo an immediate reset.
    rewinds: bool,
}

/// Another store with blobs of the session's mailboxes.
#[derive(Debug)]
struct RemoteHolder {
    location: Location,
    cursors: Cursors,
    retry: Retry,
    /// Delivery marks that it has not confirmed. They are sent before the next page is read from it.
    pending: PendingMarks,
    /// An upper bound on how far its clock was ahead of this node's at the last page, in milliseconds. `None` if the
    /// holder has not reported its time.
    clock_lead: Option<i64>,
    /// The epochs of the last purges that it has confirmed for this session, the latest first, by [`MailboxKind`].
    purges: [Vec<u64>; 2],
    distant: Option<Box<Distant>>,
}

impl DeliveryState {
    /// Records that new blobs may have arrived. Returns true if the delivery task must be started.
    #[must_use]
    pub fn wake(&mut self) -> bool {
        self.woken = true;
        self.mark_delay.release();
        !std::mem::replace(&mut self.running, true)
    }

    /// Called by the task before each pass. Returns false, and the task ends, if no new blobs can have arrived.
    pub fn next_pass(&mut self) -> bool {
        self.running = std::mem::take(&mut self.woken);
        if self.running {
            self.backlog.begin_pass();
            // An announcement has not waited for the search, so its blob is merged with all that is known by now.
            if self.others.iter().any(|other| other.distant.is_some()) {
                self.add_found();
            }
        }
        self.running
    }

    pub fn repeat_pass(&mut self) {
        self.woken = true;
    }

    /// Records that a store, or that of this node (`None`), may have blobs for the session.
    pub fn add_holder(&mut self, location: Option<&Location>, kind: MailboxKind) -> Holder {
        let holder = self.heard_from(location);
        self.interrupted(kind, holder);
        holder
    }

    /// Like [`DeliveryState::add_holder`], for a store that has sent its new blob along.
    pub fn add_inline(&mut self, location: Option<&Location>, inline: &Inline) {
        let holder = self.heard_from(location);
        if !self.inline.push(holder, inline) {
            self.interrupted(MailboxKind::Blobs, holder);
        }
    }

    pub fn inline_bytes(&self) -> usize {
        self.inline.bytes()
    }

    /// Takes the inline blobs that have not already been delivered from a page. The flag is true if they can be
    /// delivered at once: no blob lies between them and the cursors, and no holder must first be read.
    pub fn take_inline(&mut self) -> (Vec<(Holder, StoredBlob)>, bool) {
        let kind = MailboxKind::Blobs;
        let (batch, is_gapless) = std::mem::take(&mut self.inline).after(|holder| self.cursor(kind, holder));
        let is_due = |other: &RemoteHolder| other.cursors[kind as usize].has_more;
        (batch, is_gapless && !self.here[kind as usize].has_more && !self.others.iter().any(is_due))
    }

    /// Records that a single inline blob is about to be sent. If its delivery mark should wait for the client's
    /// acknowledgment, returns the handle to wait on.
    pub fn expect_ack(&mut self, message: MessageKey) -> Option<ExpectedAck> {
        self.mark_delay.begin(message, Instant::now()).filter(|_| !self.woken)
    }

    /// Returns the holder for a store that has just announced blobs. Adds the holder if it is new, and ends its
    /// backoff.
    fn heard_from(&mut self, location: Option<&Location>) -> Holder {
        let Some(location) = location else {
            self.retry_here.is_backing_off = false;
            return Holder::Here;
        };
        let at = self.others.iter().position(|other| other.location == *location).unwrap_or_else(|| {
            self.others.push(RemoteHolder {
                location: location.clone(),
                cursors: Cursors::default(),
                retry: Retry::default(),
                pending: PendingMarks::default(),
                clock_lead: None,
                purges: Default::default(),
                distant: matches!(location, Location::Federated(..)).then(Box::default),
            });
            self.others.len() - 1
        });
        // The node has just reported blobs, so it needs no retry delay.
        self.others[at].retry.is_backing_off = false;
        Holder::other(at)
    }

    /// Like [`DeliveryState::add_holder`], for a store to which another holder says it has moved blobs. This is no sign
    /// that the store is reachable, so any backoff continues.
    pub fn add_target(&mut self, location: Option<&Location>, kind: MailboxKind) -> Holder {
        let known = self.others.iter().position(|other| Some(&other.location) == location);
        known.map_or_else(|| self.add_holder(location, kind), Holder::other)
    }

    /// Records an arrival that may sort before the holder's cursor.
    pub fn add_out_of_order(&mut self, kind: MailboxKind, holder: Holder, position: BlobPosition) {
        if let Some(cursor) = self.cursor_mut(kind, holder) {
            cursor.is_target = kind == MailboxKind::Blobs;
        }
        if self.out_of_order.len() < MAX_OUT_OF_ORDER {
            self.out_of_order.push((kind, holder, position));
        } else if kind == MailboxKind::Blobs
            && let Some(cursor) = self.cursor_mut(kind, holder)
        {
            cursor.position = None;
        }
    }

    /// Has a holder read from the front, because any of its blobs may sort before the cursor. Those that it
    /// still has although they were acknowledged must not be skipped as repeats, or nothing would delete them.
    pub fn rewind(&mut self, kind: MailboxKind, holder: Holder) {
        self.sent.forget_acknowledged(holder);
        if let Some(cursor) = self.cursor_mut(kind, holder) {
            cursor.rewinds = true;
        }
    }

    /// Takes the arrivals that sort before their holder's cursor, in order; later pages contain the others.
    /// Arrivals at a node that waits for its retry are kept until then.
    pub fn take_out_of_order(&mut self, kind: MailboxKind) -> Vec<(Holder, BlobPosition)> {
        let (passed, mut left) = (self.take_passed(kind), std::mem::take(&mut self.out_of_order));
        left.retain(|(of, holder, _)| *of != kind || self.is_backing_off(*holder));
        self.out_of_order = left;
        passed
    }

    /// Takes, in order, the out-of-order arrivals that their holder's cursor has already passed. The others are kept,
    /// because a page that was read before they arrived may still move the cursor past them.
    pub fn take_passed(&mut self, kind: MailboxKind) -> Vec<(Holder, BlobPosition)> {
        let is_passed = |(of, holder, position): &(MailboxKind, Holder, BlobPosition)| {
            *of == kind && !self.is_backing_off(*holder) && self.cursor(kind, *holder) >= Some(*position)
        };
        let (mut passed, left): (Vec<_>, Vec<_>) = self.out_of_order.iter().copied().partition(is_passed);
        self.out_of_order = left;
        passed.sort_by_key(|(.., position)| *position);
        passed.into_iter().map(|(_, holder, position)| (holder, position)).collect()
    }

    /// Takes the holders that may have blobs and are not waiting for a retry; the caller reads them now.
    pub fn take_holders(&mut self, kind: MailboxKind) -> Holders {
        self.take_holders_except(kind, |_| false)
    }

    /// Like [`DeliveryState::take_holders`], but leaves those that the caller is reading already to the next pass.
    pub fn take_holders_except(&mut self, kind: MailboxKind, is_read: impl Fn(Holder) -> bool) -> Holders {
        self.take_if(kind, |holder, cursor| cursor.has_more && !is_read(holder))
    }

    /// Like [`DeliveryState::take_holders`], but takes only the holders to which blobs have moved.
    pub fn take_targets(&mut self, kind: MailboxKind) -> Holders {
        self.take_if(kind, |_, cursor| cursor.is_target)
    }

    /// Takes the holders among the `wanted` that have announced new blobs since they were last taken. The caller reads
    /// on from its last page of each. Inline blobs are dropped, because these pages have them too.
    pub fn take_announced(&mut self, wanted: impl Fn(Holder) -> bool) -> Holders {
        let kind = MailboxKind::Blobs;
        for (holder, _) in self.take_inline().0 {
            self.interrupted(kind, holder);
        }
        let mut announced = Holders::new();
        for holder in [Holder::Here].into_iter().chain((0..self.others.len()).map(Holder::other)) {
            if wanted(holder)
                && !self.is_backing_off(holder)
                && let Some(cursor) = self.cursor_mut(kind, holder)
                // Reading on would not do for a holder that must be read from the front.
                && !cursor.rewinds
                && std::mem::take(&mut cursor.has_more)
            {
                announced.push(holder);
            }
        }
        announced
    }

    /// Whether out-of-order arrivals wait for their delivery.
    pub fn has_arrivals(&self, kind: MailboxKind) -> bool {
        self.out_of_order.iter().any(|(of, ..)| *of == kind)
    }

    fn take_if(&mut self, kind: MailboxKind, is_due: impl Fn(Holder, &Cursor) -> bool) -> Holders {
        let others = self.others.iter_mut().enumerate().filter(|(_, other)| !other.retry.is_backing_off);
        let others = others.map(|(at, other)| (Holder::other(at), &mut other.cursors));
        let ready =
            (!self.retry_here.is_backing_off).then_some((Holder::Here, &mut self.here)).into_iter().chain(others);
        let due = ready
            .map(|(holder, of)| (holder, &mut of[kind as usize]))
            .filter(|(holder, cursor)| is_due(*holder, cursor));
        let take = |(holder, cursor): (Holder, &mut Cursor)| {
            (cursor.has_more, cursor.is_target) = (false, false);
            if std::mem::take(&mut cursor.rewinds) {
                cursor.position = None;
            }
            holder
        };
        due.map(take).collect()
    }

    pub fn set_clock_lead(&mut self, holder: Holder, millis: Option<i64>) {
        if let Some(other) = self.other_mut(holder) {
            other.clock_lead = millis;
        }
    }

    /// Whether a blob that another holder has timestamped `time` may predate a purge that the holder has not confirmed.
    /// The purge is given by its time on this node's clock and its epoch.
    pub fn may_be_purged(
        &self,
        kind: MailboxKind,
        holder: Holder,
        time: Millis,
        (until, epoch): (Millis, u64),
    ) -> bool {
        let Some(other) = holder.index().and_then(|at| self.others.get(at)) else { return false };
        !other.purges[kind as usize].contains(&epoch) && other.clock_lead.is_none_or(|lead| time <= until.shifted(lead))
    }

    pub fn purge_applied(&mut self, kind: MailboxKind, holder: Holder, epoch: u64) {
        if let Some(other) = self.other_mut(holder) {
            // Remember as many purges as a mailbox can have. With fewer, they would evict each other and be resent for
            // ever.
            let confirmed = &mut other.purges[kind as usize];
            confirmed.insert(0, epoch);
            confirmed.truncate(MAX_PURGE_AUTHORS);
        }
    }

    /// Records that a read from a holder was interrupted, so it may still have blobs.
    pub fn interrupted(&mut self, kind: MailboxKind, holder: Holder) {
        // Drop any cached first page, because it may lack the new blobs.
        self.take_first_page(kind, holder);
        if let Some(cursor) = self.cursor_mut(kind, holder) {
            cursor.has_more = true;
        }
    }

    /// Position up to which a holder was read.
    pub fn cursor(&self, kind: MailboxKind, holder: Holder) -> Option<BlobPosition> {
        let cursors = match holder.index() {
            None => &self.here,
            Some(other) => &self.others.get(other)?.cursors,
        };
        cursors[kind as usize].position
    }

    pub fn advance(&mut self, kind: MailboxKind, holder: Holder, position: BlobPosition) {
        // The page contained this blob, so it needs no out-of-order delivery.
        if !self.out_of_order.is_empty() {
            self.out_of_order.retain(|out_of_order| *out_of_order != (kind, holder, position));
        }
        if let Some(cursor) = self.cursor_mut(kind, holder) {
            cursor.position = cursor.position.max(Some(position));
        }
    }

    /// Returns the location of a holder; `None` for this node.
    pub fn location(&self, holder: Holder) -> Option<Location> {
        Some(self.others.get(holder.index()?)?.location.clone())
    }

    /// Returns the unconfirmed delivery marks of a holder; `None` for this node.
    pub fn pending_marks(&mut self, holder: Holder) -> Option<&mut PendingMarks> {
        self.other_mut(holder).map(|other| &mut other.pending)
    }

    /// Decides whether to deliver a copy that a holder stores. `others`: positions of further copies, by store (`None`:
    /// that of this node).
    pub fn check(
        &mut self,
        kind: MailboxKind,
        id: BlobId,
        holder: Holder,
        others: &[(Option<StoreId>, BlobPosition)],
    ) -> DedupResult {
        let result = self.sent.check(kind, id, holder);
        if result != DedupResult::New || kind != MailboxKind::Blobs {
            return result;
        }
        // A copy before its holder's cursor was delivered, unless it has moved there since. One with the same id is
        // this very blob in the middle of a move.
        let mut copies = others.iter().filter(|(_, other)| other.id.message() == id.message() && other.id != id);
        let sent = copies.find_map(|(store, other)| {
            let from = self.holder_of(store.as_ref())?;
            (from != holder && self.cursor(kind, from) >= Some(*other)).then_some((from, other.id))
        });
        let Some((from, other)) = sent else { return DedupResult::New };
        self.sent.record(kind, other, from);
        self.sent.record_repeat(kind, id, holder, false);
        DedupResult::Repeat
    }

    /// Records messages that the client fetches from federated clusters itself.
    pub fn leave_to_client(&mut self, messages: HashSet<MessageKey>) {
        self.left_to_client = messages;
    }

    /// Whether a message is skipped because the client fetches it from the holder's cluster itself.
    pub fn is_left_to_client(&self, message: MessageKey, holder: Holder) -> bool {
        self.left_to_client.contains(&message) && self.is_distant(holder)
    }

    fn holder_of(&self, store: Option<&StoreId>) -> Option<Holder> {
        let Some(store) = store else { return Some(Holder::Here) };
        let is_it = |other: &RemoteHolder| matches!(&other.location, Location::Store(at) if at == store);
        self.others.iter().position(is_it).map(Holder::other)
    }

    /// Returns the other holders that may have delivered a message so long ago that [`RecentlySent`] has dropped it.
    pub fn may_have_sent(&self, kind: MailboxKind, id: BlobId) -> SmallVec<Holder, 2> {
        let is_sent = |cursor: Option<BlobPosition>| match kind {
            MailboxKind::Blobs => cursor >= Some(BlobPosition { rank: 0, id }),
            MailboxKind::Devices => cursor.is_some(),
        };
        (0..self.others.len()).map(Holder::other).filter(|holder| is_sent(self.cursor(kind, *holder))).collect()
    }

    pub fn record_sent(&mut self, kind: MailboxKind, id: BlobId, holder: Holder) {
        self.sent.record(kind, id, holder);
    }

    /// Records an acknowledgment. Returns the holders that are known to have copies of the message.
    pub fn acknowledge(&mut self, kind: MailboxKind, message: MessageKey) -> SmallVec<Holder, 2> {
        self.others.iter_mut().for_each(|other| other.pending.remove(message));
        if kind == MailboxKind::Blobs {
            self.mark_delay.acknowledged(message, Instant::now());
        }
        self.sent.acknowledge(kind, message)
    }

    fn cursor_mut(&mut self, kind: MailboxKind, holder: Holder) -> Option<&mut Cursor> {
        let cursors = match holder.index() {
            None => &mut self.here,
            Some(other) => &mut self.others.get_mut(other)?.cursors,
        };
        Some(&mut cursors[kind as usize])
    }

    fn other_mut(&mut self, holder: Holder) -> Option<&mut RemoteHolder> {
        self.others.get_mut(holder.index()?)
    }
}

#[cfg(test)]
mod tests;
