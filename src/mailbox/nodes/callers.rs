//! Sends small blobs to callers before they ask, which saves a round trip between clusters: a new blob with its
//! announcement, and the front of a mailbox with the list of its holders. A caller pulls whatever is left out.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;

use super::{Nodes, Remote, convert};
use crate::cluster::federation_api::Caller;
use crate::cluster::proto::{MailAttached, MailFirstPage, MailHeld, MailInterest, MailWaiting, PullPage, frame::Body};
use crate::domain::ids::StoreId;
use crate::domain::mailbox::MailboxKey;
use crate::mailbox::ClusterName;
use crate::mailbox::session::MAX_ATTACHED;
use crate::store::{MAX_MESSAGES, PageLimit};

/// Most bytes of blobs in one frame: a body of 64 KiB and its metadata. More would hold up the frames behind it.
pub(super) const MAX_FRAME_BLOB_BYTES: usize = 65 << 10;

/// Most pages in the answer to one caller.
const MAX_FIRST_PAGES: usize = 16;

/// Most mailboxes that are read at a time for the blobs of their announcements.
const MAX_READS: usize = 64;

/// A store that needs longer for a page saves the caller no time.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The mailboxes that are being read, each with the announcements that wait for the next read.
pub type Reads = Mutex<HashMap<(StoreId, MailboxKey), Vec<MailWaiting>>>;

impl Nodes {
    /// Notifies the callers that subscribed to a mailbox which store has blobs of it.
    pub fn notify_callers(
        self: &Arc<Self>,
        holder: &StoreId,
        mailbox: MailboxKey,
        waiting: impl FnOnce() -> MailWaiting,
    ) {
        let callers = self.callers.of(&mailbox);
        if callers.is_empty() {
            return;
        }
        let waiting = waiting();
        // A database does not say which blob precedes a new one, so its blobs do not come attached.
        let is_worth_a_read = waiting.attached.is_none()
            && !waiting.late
            && waiting.place.as_ref().is_some_and(|place| place.rank == 0)
            && callers.iter().any(|caller| self.windows.has_room(*caller));
        if !(is_worth_a_read && self.queue_read(holder, mailbox, &waiting)) {
            self.send_to_callers(holder, mailbox, &waiting);
        }
    }

    fn send_to_callers(&self, holder: &StoreId, mailbox: MailboxKey, waiting: &MailWaiting) {
        for caller in self.callers.of(&mailbox) {
            let mut waiting = waiting.clone();
            waiting.attached.take_if(|blob| !self.admit_to_link(caller, blob.encoded_len()));
            waiting.confirm = self.windows.to_confirm(caller);
            self.notify_once(&Remote::Caller(caller), holder, mailbox, waiting);
        }
    }

    /// Decides whether blobs of this size go to a caller on its link, and counts them if so.
    fn admit_to_link(&self, caller: Caller, bytes: usize) -> bool {
        bytes <= MAX_FRAME_BLOB_BYTES && self.windows.take(caller, bytes)
    }

    /// Has an announcement sent once its blob is read. Returns false if too many wait for that.
    fn queue_read(self: &Arc<Self>, holder: &StoreId, mailbox: MailboxKey, waiting: &MailWaiting) -> bool {
        let key = (holder.clone(), mailbox);
        let mut reads = self.reads.lock();
        let has_room = reads.len() < MAX_READS;
        match reads.get_mut(&key) {
            Some(queue) if queue.len() < MAX_ATTACHED.blobs => queue.push(waiting.clone()),
            None if has_room => {
                reads.insert(key.clone(), vec![waiting.clone()]);
                self.context.until_stopped(self.clone().read_and_announce(key));
            }
            _ => return false,
        }
        true
    }

    /// One task serves a mailbox, so its announcements keep their order and share their reads.
    async fn read_and_announce(self: Arc<Self>, key: (StoreId, MailboxKey)) {
        let (holder, mailbox) = (&key.0, key.1);
        while let Some(queue) = self.take_queue(&key) {
            let front = self.read_front(holder, mailbox, MAX_ATTACHED).await;
            for mut waiting in queue {
                waiting.attached = front.as_ref().and_then(|front| find(front, &waiting)).map(Box::new);
                self.send_to_callers(holder, mailbox, &waiting);
            }
        }
    }

    /// Takes the announcements that wait for a read. If there are none, the next one starts a new task.
    fn take_queue(&self, key: &(StoreId, MailboxKey)) -> Option<Vec<MailWaiting>> {
        let mut reads = self.reads.lock();
        let queue = reads.remove(key).filter(|queue| !queue.is_empty())?;
        reads.insert(key.clone(), Vec::new());
        Some(queue)
    }

    /// Adds the first blobs of each holder to the answer for a caller.
    pub async fn add_first_pages(&self, caller: Caller, held: &mut MailHeld) {
        let mut wanted = Vec::<(usize, StoreId, MailboxKey)>::new();
        for (index, holder) in held.holders.iter().enumerate() {
            let Ok(store) = holder.store.parse::<StoreId>() else { continue };
            wanted.extend(convert::mailboxes_from(&holder.mailboxes).map(|mailbox| (index, store.clone(), mailbox)));
        }
        if (1..=MAX_FIRST_PAGES).contains(&wanted.len()) && self.windows.has_room(caller) {
            let limit = PageLimit { blobs: MAX_MESSAGES, bytes: MAX_FRAME_BLOB_BYTES / wanted.len() };
            let pages =
                join_all(wanted.iter().map(|(_, store, mailbox)| self.read_front(store, *mailbox, limit))).await;
            for ((index, _, mailbox), page) in wanted.into_iter().zip(pages) {
                let page = page.and_then(|page| trim(page, limit.bytes));
                if page.as_ref().is_some_and(|page| self.admit_to_link(caller, blob_bytes(page))) {
                    held.holders[index].pages.push(MailFirstPage { mailbox: convert::mailbox(&mailbox), page });
                }
            }
        }
        held.confirm = self.windows.to_confirm(caller);
    }

    /// Returns `None` if the store is slow, runs an older release, or is moving blobs that a reader has to follow.
    async fn read_front(&self, store: &StoreId, mailbox: MailboxKey, limit: PageLimit) -> Option<PullPage> {
        let read = self.serve_page(Some(store), convert::page_request(mailbox, None, limit));
        let page = tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()?;
        (page.orders_receipts && page.moved_to.is_empty()).then_some(page)
    }

    /// As a caller, tells a cluster that its blobs have arrived, if it has asked for that.
    pub fn confirm_blobs(&self, cluster: &ClusterName, confirmed: u64) {
        if confirmed > 0 {
            let confirmation = Body::MailInterest(MailInterest { confirmed, ..MailInterest::default() });
            // If this is lost, the cluster asks again with its next announcement.
            self.send(&Remote::Cluster(cluster.clone()), confirmation).unwrap_or_default();
        }
    }
}

/// Returns the blob of an announcement from the first page of its mailbox.
fn find(front: &PullPage, waiting: &MailWaiting) -> Option<MailAttached> {
    let index = front.blobs.iter().position(|blob| blob.place == waiting.place)?;
    let follows = match front.blobs[..index].last() {
        Some(previous) => convert::position_from(previous.place.as_ref()?)?.id.stamp().get(),
        None => 0,
    };
    let blob = &front.blobs[index];
    Some(MailAttached { header: blob.header.clone(), body: blob.body.clone(), follows })
}

/// Cuts a page down to `most` bytes; `None` if its first blob is larger.
fn trim(mut page: PullPage, most: usize) -> Option<PullPage> {
    let mut bytes = blob_bytes(&page);
    while bytes > most {
        bytes -= page.blobs.pop()?.encoded_len();
        page.more = true;
    }
    (!page.more || !page.blobs.is_empty()).then_some(page)
}

/// Returns the size of a page's blobs on the wire.
pub(super) fn blob_bytes(page: &PullPage) -> usize {
    page.blobs.iter().map(Message::encoded_len).sum()
}
