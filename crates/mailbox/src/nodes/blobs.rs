//! Blobs whose recipient is connected to another node: the node that stores them announces them, and that of the
//! recipient reads them page by page, unless they have come inline with the announcement.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::callers::blob_bytes;
use super::{ClockOffset, Nodes, Remote, convert};
use crate::author;
use crate::session::{Holder, Inline, Pulled, Session};
use crate::span::{self, Timer};
use waystation_cluster::links::LinkRefused;
use waystation_cluster::proto::{MailWaiting, PullPage, PullRequest, frame::Body};
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{BlobPosition, MailboxKey};
use waystation_platform::time;
use waystation_store::{Page, StoredBlob};

/// Maximum number of nodes to which a blob is sent inline. If a look-up returns more nodes, most of them are usually
/// unsettled nodes without a session, which would only drop the blob.
const MAX_INLINE_COPIES: usize = 3;

/// Maximum total size of the inline blobs that are waiting for the look-up of their subscribers. Further blobs are
/// only announced.
pub(super) const MAX_INLINING_BYTES: usize = 16 << 20;

/// A holder cannot be read now: it is gone, or has not answered.
#[derive(Debug)]
pub struct Unreadable;

impl Nodes {
    /// Notifies the subscribers of a mailbox that a blob was stored on this node.
    pub fn announce_blob(self: &Arc<Self>, mailbox: MailboxKey, position: BlobPosition, out_of_order: bool) {
        if out_of_order || position.rank > 0 {
            self.store.add_out_of_order(mailbox, position);
        }
        self.announce_with(mailbox, position, out_of_order, None);
    }

    /// Like [`Nodes::announce_blob`], and sends the blob along.
    pub fn announce_inline(self: &Arc<Self>, mailbox: MailboxKey, inline: Inline) {
        self.announce_with(mailbox, inline.blob.position, false, Some(inline));
    }

    fn announce_with(self: &Arc<Self>, mailbox: MailboxKey, at: BlobPosition, late: bool, inline: Option<Inline>) {
        let waiting = move || MailWaiting {
            mailbox: convert::mailbox(&mailbox),
            place: Some(convert::position(at)),
            late,
            ..MailWaiting::default()
        };
        self.notify_callers(&self.context.cluster.store, mailbox, || MailWaiting {
            attached: inline.clone().map(|blob| Box::new(convert::inline(blob))),
            ..waiting()
        });
        let inline = inline.and_then(|inline| self.reserve(inline.blob.body.len()).map(|room| (inline, room)));
        self.tell_subscribers(mailbox, move |this, runs| {
            let inline = inline.filter(|_| runs.len() <= MAX_INLINE_COPIES);
            for run in runs {
                if !inline.as_ref().is_some_and(|(blob, _room)| this.send_inline(&run, waiting(), blob)) {
                    this.notify_once(&Remote::Node(run), &this.context.cluster.store, mailbox, waiting());
                }
            }
        });
    }

    /// Reserves room for a blob that waits for the look-up of its subscribers.
    fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.inlining.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Sends an announcement with its blob inline. Returns false if the blob would leave too little room in the
    /// link's queue for other frames.
    fn send_inline(&self, to: &NodeRun, mut waiting: MailWaiting, inline: &Inline) -> bool {
        waiting.attached = Some(Box::new(convert::inline(inline.clone())));
        self.context.cluster.links.queue_if_room(to, Body::MailWaiting(waiting)).is_ok()
    }

    /// Notifies a subscriber that a store has blobs of a mailbox, with the positions of out-of-order arrivals.
    pub fn notify(&self, to: &Remote, holder: &StoreId, mailbox: MailboxKey, out_of_order: &[BlobPosition]) {
        let waiting = MailWaiting { mailbox: convert::mailbox(&mailbox), ..MailWaiting::default() };
        let late = *holder == self.context.cluster.store && self.has_returned.load(Ordering::Relaxed);
        if out_of_order.is_empty() || late {
            return self.notify_once(to, holder, mailbox, MailWaiting { late, ..waiting });
        }
        for position in out_of_order {
            let place = Some(convert::position(*position));
            self.notify_once(to, holder, mailbox, MailWaiting { place, late: true, ..waiting.clone() });
        }
    }

    pub(super) fn notify_once(&self, to: &Remote, holder: &StoreId, mailbox: MailboxKey, waiting: MailWaiting) {
        // Messages ordered by version, and blobs moved from another store, may sort before blobs already delivered.
        let out_of_order =
            waiting.place.as_ref().and_then(convert::position_from).filter(|at| waiting.late || at.rank > 0);
        let sent = self.send_about(to, holder, Body::MailWaiting(waiting));
        // Only a full link needs a retry: a subscriber whose link is down subscribes again on the next one, and gets a
        // report then.
        if sent == Err(LinkRefused::Full) && !self.pending.notify(to.clone(), holder, mailbox, out_of_order) {
            self.context.metrics.drop_one("mailbox", "wakes");
        }
    }

    /// Reads the blob at a position from another holder; `None` if it no longer exists.
    pub async fn pull_at(
        &self,
        session: &Session,
        holder: Holder,
        mailbox: MailboxKey,
        position: BlobPosition,
    ) -> Result<Option<StoredBlob>, Unreadable> {
        let mailbox = convert::mailbox(&mailbox);
        let at = vec![convert::position(position)];
        let pulled = self.pull(session, holder, PullRequest { mailbox, at, ..PullRequest::default() }).await?;
        Ok(pulled.page.blobs.into_iter().next())
    }

    /// Reads a page of a mailbox from another holder.
    pub async fn pull(&self, session: &Session, holder: Holder, request: PullRequest) -> Result<Pulled, Unreadable> {
        let (from, store) = self.holder(session, holder).ok_or(Unreadable)?;
        let kind = session.kind_of(&convert::mailbox_from(&request.mailbox).ok_or(Unreadable)?);
        let (timer, sent) = (Timer::start(), time::now());
        let begun = Instant::now();
        let page = self.ask_for_page(&from, &store, PullRequest { reader: author::of(session, kind), ..request }).await;
        if let Remote::Cluster(cluster) = &from {
            self.page_sizes.record(cluster, page.as_ref().map_or(0, blob_bytes), begun.elapsed());
        }
        match page {
            Ok(page) => {
                // The store may have lost its disk since the search, and another region cannot see that otherwise.
                if page.is_in_doubt && matches!(from, Remote::Cluster(_)) {
                    session.delivery.lock().backlog.is_unavailable = true;
                }
                let pulled = self.decode_page(page, &from, sent);
                span::pull(timer, &pulled.page.blobs, store.as_str());
                session.delivery.lock().set_clock_lead(holder, pulled.clock_lead);
                Ok(pulled)
            }
            Err(error) => {
                tracing::debug!(?from, %store, %error, "could not read blobs from another node; will retry");
                Err(Unreadable)
            }
        }
    }

    /// Decodes a page that has just arrived. `sent` is the time of its request, which bounds the offset of the holder's
    /// clock.
    pub(super) fn decode_page(&self, page: PullPage, from: &Remote, sent: Millis) -> Pulled {
        let PullPage { blobs, more, now_ms, moved_to, .. } = page;
        let clock_lead = Some(ClockOffset::between(sent, Millis(now_ms), time::now()).most());
        self.context.metrics.mailbox.pulled.inc_by(blobs.len() as u64);
        let mut blobs: Vec<_> = blobs.into_iter().filter_map(convert::blob_from).collect();
        if matches!(from, Remote::Cluster(_)) {
            // Copy the blobs out of the large gRPC message. Otherwise a single blob that waits for a slow client would
            // keep the whole message in memory.
            for blob in &mut blobs {
                (blob.header, blob.body) = (Bytes::copy_from_slice(&blob.header), Bytes::copy_from_slice(&blob.body));
            }
        }
        Pulled { page: Page { blobs, more }, moved_to, clock_lead }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::tests::context;
    use crate::parts::Parts;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Records};

    #[tokio::test]
    async fn blobs_that_wait_for_a_look_up_have_limited_room() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { nodes, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let waiting = nodes.reserve(MAX_INLINING_BYTES).unwrap();
        assert!(nodes.reserve(1).is_none());
        drop(waiting);
        assert!(nodes.reserve(1).is_some());
    }
}
