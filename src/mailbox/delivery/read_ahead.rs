//! Reads the backlog of distant holders in large pages, and fetches the next while the client takes the last.
//!
//! A page is as large as the line carries, and the client takes, in [`PAGE_TIME`]. Its memory comes from the budget of the
//! node. Nobody waits for such a page: pages shrink as it runs out, down to those that are read within a cluster, and
//! slow clients then lose what was read ahead for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::merge::Merge;
use super::{Delivery, PAGE, Recipient};
use crate::domain::mailbox::{BlobPosition, MailboxKey, charge};
use crate::mailbox::nodes::{Nodes, PAGE_TIME, Unreadable};
use crate::mailbox::session::{Holder, Location, Pulled, Session};
use crate::runtime::budget::{Direction, Permit};
use crate::store::{MAX_PAGE_BLOBS, PageLimit, StoredBlob};

/// The most that one session reads ahead, from all its holders.
const SESSION_BYTES: usize = 32 << 20;

/// A page takes at most one of this many parts of the free budget.
const SHARES: usize = 8;

/// How long a page may wait for its client while deliveries have less than a third of the budget left.
const CROWDED_WAIT: Duration = PAGE_TIME.saturating_mul(2);

/// How long it may wait otherwise. Its blobs may expire meanwhile, or be acknowledged in another cluster.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// How often these limits are checked while the client takes nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A part of the budget; `None` for a page of the usual size, which is charged once it has been read.
type Room = Option<Permit>;

/// A page, and the part of the budget that it uses.
pub type Fetched = (Pulled, Room);

/// Where the next page of another holder comes from.
pub enum Source {
    /// It has come with the list of holders.
    Arrived(Pulled),
    /// A task is fetching it, and ends if this is dropped.
    Requested(oneshot::Receiver<Result<Fetched, Unreadable>>),
    /// It has to be pulled.
    Holder(Room),
}

/// The pages that one pass through a mailbox has read ahead.
pub struct ReadAhead<'a> {
    delivery: &'a Delivery,
    to: Recipient<'a>,
    held: BTreeMap<Holder, Held>,
    /// The bytes that the client has taken lately, and the time that it has needed for them.
    taken: (usize, Duration),
    /// Nothing is read ahead until then, because it would probably be dropped.
    paused_until: Option<Instant>,
}

/// The pages of one holder.
#[derive(Default)]
struct Held {
    /// The room of the page that is in the merge.
    room: Room,
    /// The page after this position.
    next: Option<(BlobPosition, Source)>,
    /// The room that was taken for that page.
    next_bytes: usize,
    /// How long the pages have waited for the client.
    waited: Duration,
}

impl Source {
    pub async fn fetch(
        self,
        nodes: &Nodes,
        session: &Session,
        mailbox: MailboxKey,
        holder: Holder,
        after: Option<BlobPosition>,
    ) -> Result<Fetched, Unreadable> {
        match self {
            Self::Arrived(page) => Ok((page, None)),
            Self::Requested(page) => page.await.unwrap_or(Err(Unreadable)),
            Self::Holder(None) => Ok((nodes.pull(session, holder, mailbox, after, PAGE).await?, None)),
            Self::Holder(Some(mut room)) => {
                let bytes = room.bytes();
                let limit = PageLimit { blobs: MAX_PAGE_BLOBS.min(bytes / charge(0) as usize), bytes };
                let pulled = nodes.pull(session, holder, mailbox, after, limit).await?;
                room.resize(size(&pulled.page.blobs));
                Ok((pulled, Some(room)))
            }
        }
    }
}

impl<'a> ReadAhead<'a> {
    pub fn new(delivery: &'a Delivery, to: Recipient<'a>) -> Self {
        Self { delivery, to, held: BTreeMap::new(), taken: (0, Duration::ZERO), paused_until: None }
    }

    /// Returns the source of the page after a holder's cursor. The page before it is used up.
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

    /// Keeps the room of a page that has gone into the merge.
    pub fn hold(&mut self, holder: Holder, room: Room) {
        if room.is_some() {
            self.held.insert(holder, Held { room, ..Held::default() });
        }
    }

    /// Drops the pages of a holder, which may lack blobs that have moved there. More such blobs are likely to follow.
    pub fn blobs_moved_to(&mut self, holder: Holder) {
        let mut state = self.to.session.delivery.lock();
        if state.is_distant(holder) {
            state.take_first_page(self.to.kind, holder);
            self.held.remove(&holder);
            self.paused_until = self.paused_until.max(Some(Instant::now() + PAGE_TIME));
        }
    }

    /// Waits while a batch is sent, measures the client's pace, and drops the pages that it keeps waiting for too long.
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
        // Earlier batches count less and less: the first ones have only filled the buffers of the socket.
        let (bytes, time) = if self.taken.1 > PAGE_TIME { (self.taken.0 / 2, self.taken.1 / 2) } else { self.taken };
        self.taken = (bytes + batch_bytes, time + begun.elapsed());
        sent
    }

    fn expire(&mut self, merge: &mut Merge, waited: Duration) {
        let budget = &self.delivery.context.budget;
        let is_crowded = budget.spare(Direction::Outgoing) < budget.limit() / 3;
        let most = if is_crowded { CROWDED_WAIT } else { MAX_WAIT };
        self.held.retain(|holder, _| merge.expects(*holder));
        self.held.retain(|holder, held| {
            held.waited += waited;
            if held.waited > most {
                merge.read_again(*holder);
                self.paused_until = Some(Instant::now() + MAX_WAIT);
                self.delivery.context.metrics.drop_one("mailbox", "read_ahead");
            }
            held.waited <= most
        });
    }

    /// Requests the next page of each distant holder whose blobs the client will have taken by the time that arrives.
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

    /// Takes the room for a large page, if the holder is distant and there is any.
    fn reserve(&self, merge: &Merge, holder: Holder) -> Room {
        let Location::Federated(cluster, _) = self.to.session.delivery.lock().location(holder)? else { return None };
        let account = self.to.session.channel.outbox.account();
        let held = self.held.values().map(|held| held.next_bytes + held.room.as_ref().map_or(0, Permit::bytes));
        // Each holder that has more blobs may need room for two pages.
        let of_session = SESSION_BYTES.saturating_sub(held.sum()) / (2 * merge.unfinished().count().max(1));
        let of_line = self.delivery.nodes.page_sizes.of(&cluster);
        let bytes =
            of_line.min(self.client_bytes()).min(of_session).min(account.budget().spare(Direction::Outgoing) / SHARES);
        if bytes <= PAGE.bytes || self.paused_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        account.try_acquire(Direction::Outgoing, bytes)
    }

    /// Returns how many bytes the client takes in [`PAGE_TIME`]. It counts as fast until it has been measured.
    fn client_bytes(&self) -> usize {
        let (bytes, time) = self.taken;
        if bytes < PAGE.bytes { usize::MAX } else { (bytes as f64 * PAGE_TIME.div_duration_f64(time)) as usize }
    }
}

/// Returns the memory that blobs use, as quotas count it.
pub fn size<'a>(blobs: impl IntoIterator<Item = &'a StoredBlob>) -> usize {
    blobs.into_iter().map(|blob| charge(blob.body.len()) as usize).sum()
}
