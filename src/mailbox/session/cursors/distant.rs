//! The state that a session keeps for a holder in a federated cluster, so that it need not wait for round trips.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::DeliveryState;
use crate::domain::mailbox::MessageKey;
use crate::mailbox::session::{AckQueue, Holder, Location, MailboxKind, Pulled};
use crate::store::MAX_PAGE_BLOBS;

/// A first page that has waited for longer is read again, because another device may have acknowledged its blobs.
const FIRST_PAGE_LIFE: Duration = Duration::from_secs(2);

/// Most delivery marks that wait for a holder. Each round trip brings one page, and takes all marks along.
const MAX_MARKS: usize = 4 * MAX_PAGE_BLOBS;

#[derive(Debug, Default)]
pub struct Distant {
    /// The pages that have come with the list of holders, and when, by [`MailboxKind`].
    first_pages: [Option<(Instant, Pulled)>; 2],
    orders_receipts: bool,
    /// The delivery marks that wait for the answer to earlier ones; `None` while no task sends any.
    marks: Option<Vec<MessageKey>>,
    acks: Arc<AckQueue>,
}

/// What has become of delivery marks that were to be sent in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueuedMarks {
    /// The caller must start the task that sends them.
    First,
    /// The running task sends them.
    Behind,
    /// The caller must send them and wait: the holder is near, runs an older release, or has too many waiting.
    Refused,
}

impl DeliveryState {
    /// Whether a holder is in a federated cluster.
    pub fn is_distant(&self, holder: Holder) -> bool {
        holder.index().and_then(|at| self.others.get(at)).is_some_and(|other| other.distant.is_some())
    }

    /// Whether a message was delivered lately, and all its known copies are in this cluster.
    pub fn is_near(&self, kind: MailboxKind, message: MessageKey) -> bool {
        let mut holders = self.sent.holders_of(kind, message).peekable();
        holders.peek().is_some() && !holders.any(|holder| self.is_distant(holder))
    }

    /// Like [`DeliveryState::add_holder`] for each of `kinds`, and keeps the holder's first pages.
    pub fn add_distant(
        &mut self,
        location: &Location,
        kinds: impl Iterator<Item = MailboxKind>,
        pages: impl Iterator<Item = (MailboxKind, Pulled)>,
    ) {
        // An announcement that has overtaken the pages may be of a blob that they lack.
        let is_new = self.others.iter().all(|other| other.location != *location);
        let holder = self.heard_from(Some(location));
        kinds.for_each(|kind| self.interrupted(kind, holder));
        for (kind, page) in pages {
            self.learn_from(holder, &page);
            if let Some(distant) = self.distant_mut(holder).filter(|_| is_new) {
                distant.first_pages[kind as usize] = Some((Instant::now(), page));
            }
        }
    }

    /// Takes the page that has come with the list of holders, if it is still as good as a new one.
    pub fn take_first_page(&mut self, kind: MailboxKind, holder: Holder) -> Option<Pulled> {
        let (since, page) = self.distant_mut(holder)?.first_pages[kind as usize].take()?;
        (since.elapsed() < FIRST_PAGE_LIFE && self.cursor(kind, holder).is_none()).then_some(page)
    }

    /// Records what a page says about its holder.
    pub fn learn_from(&mut self, holder: Holder, page: &Pulled) {
        self.set_clock_lead(holder, page.clock_lead);
        self.set_orders_receipts(holder, page.orders_receipts);
    }

    pub(super) fn set_orders_receipts(&mut self, holder: Holder, orders_receipts: bool) {
        if let Some(distant) = self.distant_mut(holder) {
            distant.orders_receipts = orders_receipts;
        }
    }

    pub fn queue_marks(&mut self, holder: Holder, messages: &[MessageKey]) -> QueuedMarks {
        match self.distant_mut(holder).filter(|distant| distant.orders_receipts).map(|distant| &mut distant.marks) {
            Some(Some(waiting)) if waiting.len() < MAX_MARKS => {
                waiting.extend_from_slice(messages);
                QueuedMarks::Behind
            }
            Some(idle @ None) => {
                *idle = Some(messages.to_vec());
                QueuedMarks::First
            }
            _ => QueuedMarks::Refused,
        }
    }

    /// Takes the marks that wait. If there are none, the task that sends them must end.
    pub fn take_queued_marks(&mut self, holder: Holder) -> Option<Vec<MessageKey>> {
        let marks = &mut self.distant_mut(holder)?.marks;
        let waiting = marks.take().filter(|waiting| !waiting.is_empty())?;
        *marks = Some(Vec::new());
        Some(waiting)
    }

    /// Returns the queue of acknowledgments for a holder; `None` if that is in this cluster.
    pub fn ack_queue(&mut self, holder: Holder) -> Option<Arc<AckQueue>> {
        Some(self.distant_mut(holder)?.acks.clone())
    }

    fn distant_mut(&mut self, holder: Holder) -> Option<&mut Distant> {
        self.other_mut(holder)?.distant.as_deref_mut()
    }
}
