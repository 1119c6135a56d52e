//! Prefetches the backlog from *distant* holders, those in federated clusters, to hide the long round trip.
//!
//! Pages from these holders are larger than usual, and the next page is requested while the client is still receiving
//! the current one. A page is sized so that both the link between the clusters and the client can transfer it in
//! [`PAGE_TIME`].
//!
//! Large pages are charged to the node's memory budget before they are requested, but no session ever waits for that
//! memory. When memory is short, pages shrink, down to the size that is used within a cluster, and pages that were
//! prefetched for slow clients are dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::merge::Merge;
use super::{Delivery, PAGE, Recipient};
use crate::nodes::{Nodes, PAGE_TIME, Unreadable, convert};
use crate::session::{Holder, Location, Pulled, Session};
use waystation_domain::mailbox::{BlobPosition, MailboxKey, charge};
use waystation_runtime::budget::{Direction, Permit};
use waystation_store::{MAX_PAGE_BLOBS, PageLimit, StoredBlob};

/// Maximum bytes that one session prefetches from all its holders together.
const SESSION_BYTES: usize = 32 << 20;

/// A page may take at most the free memory budget divided by this number.
const BUDGET_DIVISOR: usize = 8;

/// How long a prefetched page is kept for a slow client while less than a third of the memory budget is free.
const MAX_WAIT_IF_MEMORY_IS_SHORT: Duration = PAGE_TIME.saturating_mul(2);

/// How long a prefetched page is kept otherwise. The limit exists because its blobs may expire meanwhile, or be
/// acknowledged in another cluster.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// How often the two limits above are checked while a batch is being sent.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The memory that is reserved for a large page. It is `None` for a page of the usual size, which is charged only after
/// it has been read.
type PagePermit = Option<Permit>;

/// A page and the memory that is reserved for it.
pub type Fetched = (Pulled, PagePermit);

/// Where the next page of another holder comes from.
pub enum Source {
    /// The page has already arrived, along with the federated cluster's list of holders.
    Arrived(Pulled),
    /// A background task is prefetching the page. Dropping the receiver cancels the task.
    Requested(oneshot::Receiver<Result<Fetched, Unreadable>>),
    /// The page has not been requested yet. The permit, if any, determines its size.
    Holder(PagePermit),
}

/// The prefetching state of one delivery pass through a mailbox.
pub struct ReadAhead<'a> {
    delivery: &'a Delivery,
    to: Recipient<'a>,
    held: BTreeMap<Holder, HolderPages>,
    /// A recent sample of the client's throughput: the bytes sent to it, and the time that they took.
    client_speed: (usize, Duration),
    /// Prefetching is suspended until this time, because the pages would probably be dropped unused.
    suspended_until: Option<Instant>,
}

/// The current and the prefetched page of one holder.
#[derive(Default)]
struct HolderPages {
    /// The permit for the current page, whose blobs are in the [`Merge`].
    room: PagePermit,
    /// The prefetched page, and the position after which it begins.
    next: Option<(BlobPosition, Source)>,
    /// The bytes that were reserved for the prefetched page.
    next_bytes: usize,
    /// How long these pages have been waiting for the client.
    waited: Duration,
}

impl Source {
    /// Returns the holder's page that begins after `after`, and waits for it or requests it if necessary.
    pub async fn fetch(
        self,
        nodes: &Nodes,
        session: &Session,
        mailbox: MailboxKey,
        holder: Holder,
        after: Option<BlobPosition>,
    ) -> Result<Fetched, Unreadable> {
        let pull = |limit| nodes.pull(session, holder, convert::page_request(mailbox, after, limit));
        match self {
            Self::Arrived(page) => Ok((page, None)),
            Self::Requested(page) => page.await.unwrap_or(Err(Unreadable)),
            Self::Holder(None) => Ok((pull(PAGE).await?, None)),
            Self::Holder(Some(mut room)) => {
                let bytes = room.bytes();
                let limit = PageLimit { blobs: MAX_PAGE_BLOBS.min(bytes / charge(0) as usize), bytes };
                let pulled = pull(limit).await?;
                room.resize(size(&pulled.page.blobs));
                Ok((pulled, Some(room)))
            }
        }
    }
}

impl<'a> ReadAhead<'a> {
    pub fn new(delivery: &'a Delivery, to: Recipient<'a>) -> Self {
        Self { delivery, to, held: BTreeMap::new(), client_speed: (0, Duration::ZERO), suspended_until: None }
    }

    /// Returns where to get the page after a holder's cursor, and releases the memory of the holder's previous page.
    pub fn source(&mut self, merge: &Merge, holder: Holder) -> Source {
        let Recipient { session, kind, mailbox, .. } = self.to;
        let first = session.delivery.lock().take_first_page(kind, holder);
        if let Some(page) = first.filter(|_| !self.delivery.purges.may_be_recent(&mailbox)) {
            return Source::Arrived(page);
        }
        let cursor = session.delivery.lock().cursor(kind, holder);
        let next = self.held.remove(&holder).and_then(|held| held.next).filter(|(after, _)| Some(*after) == cursor);
        next.map_or_else(|| Source::Holder(self.reserve(merge, holder)), |(_, source)| source)
    }

    /// Drops the pages of a holder that was left out, because they may lack its newer blobs.
    pub fn forget(&mut self, holder: Holder) {
        self.held.remove(&holder);
    }

    /// Keeps the permit of a page for as long as its blobs are in the merge.
    pub fn hold(&mut self, holder: Holder, room: PagePermit) {
        if room.is_some() {
            self.held.insert(holder, HolderPages { room, ..HolderPages::default() });
        }
    }

    /// Drops the prefetched pages of a holder to which blobs have moved, because the pages may lack those blobs. Also
    /// suspends prefetching briefly, since more blobs are likely to follow.
    pub fn blobs_moved_to(&mut self, holder: Holder) {
        let mut state = self.to.session.delivery.lock();
        if state.is_distant(holder) {
            state.take_first_page(self.to.kind, holder);
            self.held.remove(&holder);
            self.suspended_until = self.suspended_until.max(Some(Instant::now() + PAGE_TIME));
        }
    }

    /// Awaits `sending`, which sends a batch to the client. Meanwhile this measures the client's throughput, and drops
    /// prefetched pages that have waited for too long.
    pub async fn watch<T>(
        &mut self,
        merge: &mut Merge,
        batch_bytes: usize,
        mut sending: impl Future<Output = T> + Unpin,
    ) -> T {
        let begun = Instant::now();
        let sent = loop {
            if self.held.is_empty() {
                break sending.await;
            }
            let since = Instant::now();
            let sent = tokio::time::timeout(CHECK_INTERVAL, &mut sending).await;
            self.expire(merge, since.elapsed());
            if let Ok(sent) = sent {
                break sent;
            }
        };
        // Decay the earlier measurements. The first batches only fill the socket's buffers, which makes the client look
        // faster than it is.
        let (bytes, time) = if self.client_speed.1 > PAGE_TIME {
            (self.client_speed.0 / 2, self.client_speed.1 / 2)
        } else {
            self.client_speed
        };
        self.client_speed = (bytes + batch_bytes, time + begun.elapsed());
        sent
    }

    /// Adds `waited` to the age of all pages, and drops those that exceed the limit. Their holders are read again
    /// later.
    fn expire(&mut self, merge: &mut Merge, waited: Duration) {
        let budget = &self.delivery.context.budget;
        let is_memory_short = budget.spare(Direction::Outgoing) < budget.limit() / 3;
        let most = if is_memory_short { MAX_WAIT_IF_MEMORY_IS_SHORT } else { MAX_WAIT };
        self.held.retain(|holder, _| merge.expects(*holder));
        self.held.retain(|holder, held| {
            held.waited += waited;
            if held.waited > most {
                merge.read_again(*holder);
                self.suspended_until = Some(Instant::now() + MAX_WAIT);
                self.delivery.context.metrics.drop_one("mailbox", "read_ahead");
            }
            held.waited <= most
        });
    }

    /// Prefetches the next page of each distant holder whose current page the client will finish within [`PAGE_TIME`].
    pub fn request_next(&mut self, merge: &Merge) {
        for (holder, left) in merge.unfinished() {
            if self.held.get(&holder).is_none_or(|held| held.next.is_none())
                && let Some(last) = left.back()
                && size(left) <= self.client_bytes()
                && let Some(room) = self.reserve(merge, holder)
            {
                let bytes = room.bytes();
                let page = self.request(holder, last.position, room);
                let held = self.held.entry(holder).or_default();
                (held.next, held.next_bytes) = (Some((last.position, page)), bytes);
            }
        }
    }

    fn request(&self, holder: Holder, after: BlobPosition, room: Permit) -> Source {
        let Recipient { session, mailbox, .. } = self.to;
        let (nodes, session) = (self.delivery.nodes.clone(), session.clone());
        let (mut sender, page) = oneshot::channel();
        self.delivery.context.until_stopped(async move {
            let fetching = Source::Holder(Some(room)).fetch(&nodes, &session, mailbox, holder, Some(after));
            tokio::select! {
                page = fetching => drop(sender.send(page)),
                () = sender.closed() => {}
            }
        });
        Source::Requested(page)
    }

    /// Chooses the size of a large page, and reserves its memory. Returns `None` if the holder is not distant,
    /// prefetching is suspended, or only a page of the usual size is possible.
    fn reserve(&self, merge: &Merge, holder: Holder) -> PagePermit {
        let Location::Federated(cluster, _) = self.to.session.delivery.lock().location(holder)? else { return None };
        let account = self.to.session.channel.outbox.account();
        let held = self.held.values().map(|held| held.next_bytes + held.room.as_ref().map_or(0, Permit::bytes));
        // Each holder that has more blobs may need room for two pages.
        let of_session = SESSION_BYTES.saturating_sub(held.sum()) / (2 * merge.unfinished().count().max(1));
        let of_line = self.delivery.nodes.page_sizes.of(&cluster);
        let bytes = of_line
            .min(self.client_bytes())
            .min(of_session)
            .min(account.budget().spare(Direction::Outgoing) / BUDGET_DIVISOR);
        if bytes <= PAGE.bytes || self.suspended_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        account.try_acquire(Direction::Outgoing, bytes)
    }

    /// Returns how many bytes the client can receive in [`PAGE_TIME`], or `usize::MAX` until its throughput has been
    /// measured.
    fn client_bytes(&self) -> usize {
        let (bytes, time) = self.client_speed;
        if bytes < PAGE.bytes { usize::MAX } else { (bytes as f64 * PAGE_TIME.div_duration_f64(time)) as usize }
    }
}

/// Returns the memory that blobs use, as quotas count it.
pub fn size<'a>(blobs: impl IntoIterator<Item = &'a StoredBlob>) -> usize {
    blobs.into_iter().map(|blob| charge(blob.body.len()) as usize).sum()
}
