//! The extra state that a session keeps for a *distant* holder, one in a federated cluster.
//!
//! Round trips to such a holder are slow, so the session avoids waiting for them. It keeps the first pages that arrive
//! along with the list of holders, and queues delivery marks and acknowledgments to be sent in batches.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::DeliveryState;
use crate::session::{AckQueue, Holder, Location, MailboxKind, Pulled};
use waystation_domain::mailbox::MessageKey;
use waystation_store::MAX_PAGE_BLOBS;

/// How long a first page may be used. An older one is read again, because another device may have acknowledged its
/// blobs.
const FIRST_PAGE_LIFE: Duration = Duration::from_secs(2);

/// Maximum number of delivery marks that are queued for a holder. A few pages' worth is enough, because each round trip
/// fetches one page and sends all queued marks.
const MAX_MARKS: usize = 4 * MAX_PAGE_BLOBS;

#[derive(Debug, Default)]
pub struct Distant {
    /// For each [`MailboxKind`], the first page that came with the list of holders, and when it arrived.
    first_pages: [Option<(Instant, Pulled)>; 2],
    /// The delivery marks that wait until the holder has answered the previous batch. `None` while no task is sending
    /// marks.
    marks: Option<Vec<MessageKey>>,
    acks: Arc<AckQueue>,
}

/// A holder that a federated cluster has named, with the mailboxes of which it has blobs, and their first pages.
#[derive(Debug)]
pub struct Found {
    pub location: Location,
    pub kinds: Vec<MailboxKind>,
    pub pages: Vec<(MailboxKind, Pulled)>,
    pub arrived: Instant,
}

/// The result of queueing delivery marks to be sent in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueuedMarks {
    /// The marks are queued, and the caller must start the task that sends them.
    First,
    /// The marks are queued, and a running task will send them.
    Behind,
    /// The marks are not queued, so the caller must send them itself. The holder is in this cluster, or has a full
    /// queue.
    Refused,
}

impl DeliveryState {
    /// Whether a holder is in a federated cluster.
    pub fn is_distant(&self, holder: Holder) -> bool {
        holder.index().and_then(|at| self.others.get(at)).is_some_and(|other| other.distant.is_some())
    }

    /// Whether a message was delivered recently, and all its known copies are in this cluster.
    pub fn is_near(&self, kind: MailboxKind, message: MessageKey) -> bool {
        let mut holders = self.sent.holders_of(kind, message).peekable();
        holders.peek().is_some() && !holders.any(|holder| self.is_distant(holder))
    }

    /// Registers the holders that were [found](DeliveryState::found) so far.
    pub fn add_found(&mut self) {
        std::mem::take(&mut self.found).into_iter().for_each(|found| self.add_distant(found));
    }

    fn add_distant(&mut self, Found { location, kinds, pages, arrived }: Found) {
        // Keep the pages only if the holder is new to the session. Otherwise an announcement has overtaken them, and
        // they may lack the announced blob.
        let is_new = self.others.iter().all(|other| other.location != location);
        let holder = self.heard_from(Some(&location));
        kinds.into_iter().for_each(|kind| self.interrupted(kind, holder));
        for (kind, page) in pages {
            self.set_clock_lead(holder, page.clock_lead);
            if let Some(distant) = self.distant_mut(holder).filter(|_| is_new) {
                distant.first_pages[kind as usize] = Some((arrived, page));
            }
        }
    }

    /// Takes the first page that came with the list of holders, unless it is too old or the holder has been read since.
    pub fn take_first_page(&mut self, kind: MailboxKind, holder: Holder) -> Option<Pulled> {
        let (since, page) = self.distant_mut(holder)?.first_pages[kind as usize].take()?;
        (since.elapsed() < FIRST_PAGE_LIFE && self.cursor(kind, holder).is_none()).then_some(page)
    }

    pub fn queue_marks(&mut self, holder: Holder, messages: &[MessageKey]) -> QueuedMarks {
        match self.distant_mut(holder).map(|distant| &mut distant.marks) {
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

    /// Takes the queued marks. If this returns `None`, the sending task must end, because the next marks will start a
    /// new one.
    pub fn take_queued_marks(&mut self, holder: Holder) -> Option<Vec<MessageKey>> {
        let marks = &mut self.distant_mut(holder)?.marks;
        let waiting = marks.take().filter(|waiting| !waiting.is_empty())?;
        *marks = Some(Vec::new());
        Some(waiting)
    }

    /// Returns the queue of acknowledgments for a holder, or `None` if the holder is in this cluster.
    pub fn ack_queue(&mut self, holder: Holder) -> Option<Arc<AckQueue>> {
        Some(self.distant_mut(holder)?.acks.clone())
    }

    fn distant_mut(&mut self, holder: Holder) -> Option<&mut Distant> {
        self.other_mut(holder)?.distant.as_deref_mut()
    }
}

#[cfg(test)]
mod tests;
