//! Sends small blobs to federated clusters before they ask for them, which saves a long round trip.
//!
//! A *caller* is a node of a federated cluster that is connected to this node, and has subscribed to mailboxes here. It
//! gets a new blob along with the blob's announcement, and the first page of a mailbox along with the list of the
//! mailbox's holders. These blobs are subject to [flow control](super::windows), and the caller pulls whatever is left
//! out.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;

use super::{Nodes, Remote, convert};
use crate::ClusterName;
use crate::session::MAX_INLINE;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::proto::{
    MailAttached, MailFirstPage, MailHeld, MailInterest, MailWaiting, PullPage, frame::Body,
};
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;
use waystation_store::{MAX_MESSAGES, PageLimit};

/// Maximum bytes of blobs in one frame: enough for a body of 64 KiB and its metadata. A larger frame would delay the
/// frames behind it.
pub(super) const MAX_FRAME_BLOB_BYTES: usize = 65 << 10;

/// Maximum number of first pages in one reply. If more would be needed, the reply has none.
const MAX_FIRST_PAGES: usize = 16;

/// Maximum number of mailboxes that are being read at once to send blobs inline with announcements.
const MAX_READS: usize = 64;

/// Timeout for reading a page. After this long, the caller would have been faster pulling the page itself.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The mailboxes that are being read, each with the announcements that wait for the next read.
pub type Reads = Mutex<HashMap<(StoreId, MailboxKey), Vec<MailWaiting>>>;

impl Nodes {
    /// Tells the callers that have subscribed to a mailbox that the store `holder` has blobs for it. Inlines the new
    /// blob if possible, reading it from the store if necessary.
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
        // PostgreSQL does not report which blob precedes a new one, so its announcements have no blob inline. Reading
        // the blob here is still faster than a pull from the other cluster.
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

    /// Returns whether blobs of this total size may be sent on a caller's link now. If so, charges them to the caller's
    /// flow control window.
    fn admit_to_link(&self, caller: Caller, bytes: usize) -> bool {
        bytes <= MAX_FRAME_BLOB_BYTES && self.windows.take(caller, bytes)
    }

    /// Queues an announcement to be sent once its blob has been read. Returns false if the queue is full.
    fn queue_read(self: &Arc<Self>, holder: &StoreId, mailbox: MailboxKey, waiting: &MailWaiting) -> bool {
        let key = (holder.clone(), mailbox);
        let mut reads = self.reads.lock();
        let has_room = reads.len() < MAX_READS;
        match reads.get_mut(&key) {
            Some(queue) if queue.len() < MAX_INLINE.blobs => queue.push(waiting.clone()),
            None if has_room => {
                reads.insert(key.clone(), vec![waiting.clone()]);
                self.context.until_stopped(self.clone().read_and_announce(key));
            }
            _ => return false,
        }
        true
    }

    /// Reads the blobs for a mailbox's queued announcements and sends them, until the queue is empty. Each mailbox has
    /// only one such task, so its announcements stay in order and share reads.
    async fn read_and_announce(self: Arc<Self>, key: (StoreId, MailboxKey)) {
        let (holder, mailbox) = (&key.0, key.1);
        while let Some(queue) = self.take_queue(&key) {
            let front = self.read_first_page(holder, mailbox, MAX_INLINE).await;
            for mut waiting in queue {
                waiting.attached = front.as_ref().and_then(|front| blob_to_inline(front, &waiting)).map(Box::new);
                self.send_to_callers(holder, mailbox, &waiting);
            }
        }
    }

    /// Takes a mailbox's queued announcements. If there are none, removes the queue, so that the next announcement
    /// starts a new task.
    fn take_queue(&self, key: &(StoreId, MailboxKey)) -> Option<Vec<MailWaiting>> {
        let mut reads = self.reads.lock();
        let queue = reads.remove(key).filter(|queue| !queue.is_empty())?;
        reads.insert(key.clone(), Vec::new());
        Some(queue)
    }

    /// Adds the first page of each holder and mailbox to a reply for a caller, as far as flow control allows.
    pub async fn add_first_pages(&self, caller: Caller, held: &mut MailHeld) {
        let mut wanted = Vec::<(usize, StoreId, MailboxKey)>::new();
        for (index, holder) in held.holders.iter().enumerate() {
            let Ok(store) = holder.store.parse::<StoreId>() else { continue };
            wanted.extend(convert::mailboxes_from(&holder.mailboxes).map(|mailbox| (index, store.clone(), mailbox)));
        }
        if (1..=MAX_FIRST_PAGES).contains(&wanted.len()) && self.windows.has_room(caller) {
            let limit = PageLimit { blobs: MAX_MESSAGES, bytes: MAX_FRAME_BLOB_BYTES / wanted.len() };
            let pages =
                join_all(wanted.iter().map(|(_, store, mailbox)| self.read_first_page(store, *mailbox, limit))).await;
            for ((index, _, mailbox), page) in wanted.into_iter().zip(pages) {
                let page = page.and_then(|page| truncate_page(page, limit.bytes));
                if page.as_ref().is_some_and(|page| self.admit_to_link(caller, blob_bytes(page))) {
                    held.holders[index].pages.push(MailFirstPage { mailbox: convert::mailbox(&mailbox), page });
                }
            }
        }
        held.confirm = self.windows.to_confirm(caller);
    }

    /// Reads the first page of a mailbox. Returns `None` if the store fails or is slow, or is being evacuated, in
    /// which case the caller must follow the moved blobs itself.
    async fn read_first_page(&self, store: &StoreId, mailbox: MailboxKey, limit: PageLimit) -> Option<PullPage> {
        let read = self.serve_page(Some(store), convert::page_request(mailbox, None, limit));
        let page = tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()?;
        page.moved_to.is_empty().then_some(page)
    }

    /// The caller's side of flow control: echoes the byte count that a federated cluster has asked it to confirm. Zero
    /// means that no confirmation was requested.
    pub fn confirm_blobs(&self, cluster: &ClusterName, confirmed: u64) {
        if confirmed > 0 {
            let confirmation = Body::MailInterest(MailInterest { confirmed, ..MailInterest::default() });
            // If this is lost, the cluster asks again with its next announcement.
            let _ = self.send(&Remote::Cluster(cluster.clone()), confirmation);
        }
    }
}

/// Finds an announced blob in the first page of its mailbox, and returns it with the stamp of its predecessor.
fn blob_to_inline(front: &PullPage, waiting: &MailWaiting) -> Option<MailAttached> {
    let index = front.blobs.iter().position(|blob| blob.place == waiting.place)?;
    let follows = match front.blobs[..index].last() {
        Some(previous) => convert::position_from(previous.place.as_ref()?)?.id.stamp().get(),
        None => 0,
    };
    let blob = &front.blobs[index];
    Some(MailAttached { header: blob.header.clone(), body: blob.body.clone(), follows, is_for_key: false })
}

/// Truncates a page to at most `most` bytes. Returns `None` if even its first blob is larger.
fn truncate_page(mut page: PullPage, most: usize) -> Option<PullPage> {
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
