//! Delivery of blobs to connected recipients.
//!
//! A session has a delivery task only while there may be blobs for it. Its cursors record how far each *holder* (a
//! store with blobs of the mailbox) was read: a blob that arrives while the session is connected is sent once, in
//! order, and again only on the next connection, until it is acknowledged.

mod caught_up;
mod frames;
mod hints;
mod holders;
mod inline;
mod memory;
mod merge;
mod missed;
mod pages;
mod purged;
mod read_ahead;
#[cfg(test)]
mod tests;

use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::acks::Acks;
use super::context::Context;
use super::local_store::LocalStore;
use super::nodes::{MIN_PAGE_BYTES, Nodes, Unreadable};
use super::purges::{Purges, Subject};
use super::session::{DedupResult, Holder, Location, MailboxKind, Receipts, Registry, Session};
use super::span::{self, Timer};
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};
use waystation_observe::work::Work;
use waystation_platform::backoff::Backoff;
use waystation_store::{Page, PageLimit, StoreError, StoredBlob};

use holders::Marks;
use memory::Allowance;
use merge::Merge;
use read_ahead::ReadAhead;

/// Maximum bytes of deliveries queued for the socket; one larger blob may exceed it alone.
const WINDOW_BYTES: usize = 256 << 10;

/// Retry delays, from first to longest, after a store or another node failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(30));

/// Limits of one page. JSON encoding may make it four times as long; with the blob that reaches the byte limit it still
/// fits the half of a default outbox that deliveries may use.
const PAGE: PageLimit = PageLimit { blobs: 64, bytes: MIN_PAGE_BYTES };

/// Delivers blobs of all stores to the sessions of this one.
pub struct Delivery {
    context: Arc<Context>,
    sessions: Arc<Registry>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    acks: Arc<Acks>,
    /// Wakes the search for blobs that were stored and not announced.
    missed: Notify,
    /// Wakes the deliveries that wait to try a store again.
    pub retry_now: Notify,
}

/// A session, and the one of its mailboxes that is delivered.
#[derive(Clone, Copy)]
struct Recipient<'a> {
    session: &'a Arc<Session>,
    kind: MailboxKind,
    mailbox: MailboxKey,
    memory: &'a Allowance,
}

impl<'a> Recipient<'a> {
    /// The subject of this mailbox's purges.
    fn subject(self) -> Subject<'a> {
        match self.kind {
            MailboxKind::Blobs => Subject::Mailbox(self.mailbox),
            MailboxKind::Devices => Subject::Devices(&self.session.who.client_id),
        }
    }
}

/// Reason why a delivery stopped.
enum Stop {
    Closed,
    /// The pages that were read may have purged blobs, and must be read again.
    Stale,
    /// The budget has no room for a page.
    NoMemory,
    Store(StoreError),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl Delivery {
    pub fn new(
        context: Arc<Context>,
        sessions: Arc<Registry>,
        store: Arc<LocalStore>,
        nodes: Arc<Nodes>,
        purges: Arc<Purges>,
        acks: Arc<Acks>,
    ) -> Arc<Self> {
        let (missed, retry_now) = Default::default();
        Arc::new(Self { context, sessions, store, nodes, purges, acks, missed, retry_now })
    }

    /// Wakes all sessions of a mailbox, on every node, because a blob was stored here. `out_of_order`: the blob was
    /// moved here from another store, so it may sort before blobs that were already delivered.
    pub fn blob_stored(self: &Arc<Self>, mailbox: MailboxKey, position: BlobPosition, out_of_order: bool) {
        self.wake_all(mailbox, None, Some(position), out_of_order);
        self.nodes.announce_blob(mailbox, position, out_of_order);
    }

    /// Wakes this node's sessions of a mailbox: another store, or its own (`None`), has blobs of it. `position`: of
    /// the blob that has just arrived there.
    pub fn wake_all(
        self: &Arc<Self>,
        mailbox: MailboxKey,
        location: Option<&Location>,
        position: Option<BlobPosition>,
        out_of_order: bool,
    ) {
        for session in self.sessions.of(&mailbox) {
            let kind = session.kind_of(&mailbox);
            {
                let mut state = session.delivery.lock();
                let holder = state.add_holder(location, kind);
                if let Some(position) = position.filter(|_| out_of_order || kind == MailboxKind::Devices) {
                    state.add_out_of_order(kind, holder, position);
                } else if out_of_order {
                    state.rewind(kind, holder);
                }
            }
            self.wake(&session);
        }
    }

    /// Starts the session's delivery task, or makes the running one look again.
    pub fn wake(self: &Arc<Self>, session: &Arc<Session>) {
        if session.delivery.lock().wake() {
            let this = self.clone();
            let session = session.clone();
            self.context.supervisor.spawn_quiet(async move { this.run(&session).await });
        }
    }

    async fn run(self: &Arc<Self>, session: &Arc<Session>) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let mut hints = None;
        let memory = Allowance::default();
        while session.delivery.lock().next_pass() {
            if session.delivery.lock().backlog.begin_search() {
                let subjects = [Subject::Mailbox(session.blobs), Subject::Devices(&session.who.client_id)];
                // A store that has stalled delivers nothing anyway.
                let _ = self.context.cluster.unless_stalled(self.purges.until_applied(&subjects)).await;
                hints = Self::leave_to_client(session, &self.find_backlog(session).await);
                session.delivery.lock().repeat_pass();
                continue;
            }
            let delivered = self.deliver(session, &memory).await;
            if !matches!(delivered, Err(Stop::NoMemory)) {
                memory.reset();
            }
            match delivered {
                Ok(()) => {
                    backoff.reset();
                    self.context.metrics.work.served(Work::Deliveries);
                    if let Some(hints) = hints.take().filter(|_| session.may_read_now(MailboxKind::Blobs))
                        && session.send(hints)
                    {
                        self.context.metrics.mailbox.sent.inc();
                    }
                    self.report_backlog(session).await;
                }
                // The task returns with its `running` flag set, so no other one is started for this connection.
                Err(Stop::Closed) => return,
                Err(Stop::Stale) => session.delivery.lock().repeat_pass(),
                Err(Stop::NoMemory) => match memory.wait(session).await {
                    true => session.delivery.lock().repeat_pass(),
                    false => return,
                },
                Err(Stop::Store(error)) => {
                    self.context.store_failed("delivery", &error);
                    self.context.metrics.work.failed(Work::Deliveries, &error);
                    session.delivery.lock().backlog.is_unavailable = true;
                    self.report_backlog(session).await;
                    session.delivery.lock().repeat_pass();
                    let is_stopping = tokio::select! {
                        goes_on = self.context.supervisor.sleep(backoff.next(rand::random())) => !goes_on,
                        () = self.retry_now.notified() => false,
                    };
                    if is_stopping || session.channel.outbox.is_closed() {
                        return;
                    }
                }
            }
        }
    }

    async fn deliver(self: &Arc<Self>, session: &Arc<Session>, memory: &Allowance) -> Result<(), Stop> {
        if session.who.send_only {
            return Ok(());
        }
        self.deliver_mailbox(Recipient { session, kind: MailboxKind::Blobs, mailbox: session.blobs, memory }).await?;
        let Some(mailbox) = session.device else { return Ok(()) };
        self.deliver_mailbox(Recipient { session, kind: MailboxKind::Devices, mailbox, memory }).await
    }

    async fn deliver_mailbox(self: &Arc<Self>, to: Recipient<'_>) -> Result<(), Stop> {
        let Recipient { session, kind, .. } = to;
        if !session.may_read(kind).await {
            session.delivery.lock().backlog.is_unavailable = true;
            return Ok(());
        }
        let out_of_order = session.delivery.lock().take_out_of_order(kind);
        self.deliver_arrivals(to, &out_of_order).await?;
        if kind == MailboxKind::Blobs {
            self.deliver_inline(to).await?;
        }
        let mut merge = Merge::new(&session.delivery.lock().take_holders(kind));
        let delivered = self.deliver_pages(to, &mut merge).await;
        if delivered.is_err() {
            // A holder whose last blobs are in the interrupted batch is read again too.
            let mut state = session.delivery.lock();
            merge.holders().for_each(|holder| state.interrupted(kind, holder));
        }
        delivered
    }

    /// Delivers blobs that arrived at positions which the cursor of their holder had already passed. After a failure,
    /// the remaining blobs are kept for the next pass.
    async fn deliver_arrivals(
        self: &Arc<Self>,
        to: Recipient<'_>,
        arrivals: &[(Holder, BlobPosition)],
    ) -> Result<(), Stop> {
        for (at, (holder, position)) in arrivals.iter().enumerate() {
            if let Err(stop) = self.deliver_out_of_order(to, *holder, *position).await {
                let mut state = to.session.delivery.lock();
                arrivals[at..]
                    .iter()
                    .for_each(|(holder, position)| state.add_out_of_order(to.kind, *holder, *position));
                return Err(stop);
            }
        }
        Ok(())
    }

    /// Delivers the blob at a position, if it still exists. It sorts before its holder's cursor, so no later page has
    /// it. If the holder does not answer, the blob is kept for the next attempt.
    async fn deliver_out_of_order(
        self: &Arc<Self>,
        to: Recipient<'_>,
        holder: Holder,
        position: BlobPosition,
    ) -> Result<(), Stop> {
        let Recipient { session, kind, mailbox, memory } = to;
        // Most moved blobs were delivered before. Fetching each would hold up new mail for as many round trips.
        let known = session.delivery.lock().check(kind, position.id, holder, &[]);
        if known == DedupResult::Acknowledged {
            self.delete_copy(to, holder, position.id.message(), Receipts::None);
        }
        if known != DedupResult::New {
            return Ok(());
        } else if session.delivery.lock().is_backing_off(holder) {
            session.delivery.lock().add_out_of_order(kind, holder, position);
            return Ok(());
        }
        let found = match holder {
            Holder::Here => {
                let read = self.store.blobs.get(mailbox, position, self.context.moment());
                match self.context.cluster.unless_stalled(read).await {
                    Ok(blob) => Ok(blob?),
                    Err(_) => Err(Unreadable),
                }
            }
            Holder::Other(_) if !self.nodes.has_consent_of(session, kind, holder).await => Err(Unreadable),
            Holder::Other(_) => self.nodes.pull_at(session, holder, mailbox, position).await,
        };
        match found {
            Ok(Some(blob)) => {
                let mut page = Page { blobs: vec![blob], more: false };
                memory.admit(session, &mut page)?;
                self.send_batch(to, &mut [(holder, page.blobs.remove(0))], Marks::Answered).await?;
            }
            Ok(None) => {}
            Err(Unreadable) => {
                session.delivery.lock().add_out_of_order(kind, holder, position);
                self.leave_out(session, kind, holder);
            }
        }
        Ok(())
    }

    /// Reads one page at a time from each holder, and the next one only when the last is written to the socket. Only
    /// distant holders are [read ahead](read_ahead).
    async fn deliver_pages(self: &Arc<Self>, to: Recipient<'_>, merge: &mut Merge) -> Result<(), Stop> {
        let mut ahead = ReadAhead::new(self, to);
        while to.session.may_read(to.kind).await {
            self.read_pages(to, merge, &mut ahead).await?;
            if to.kind == MailboxKind::Blobs {
                // Blobs are moved oldest first, so the moved blobs must be delivered before those that are still at the
                // old holder.
                let moved = to.session.delivery.lock().take_passed(to.kind);
                self.deliver_arrivals(to, &moved).await?;
            }
            let mut batch = merge.batch(PAGE);
            if batch.is_empty() {
                match merge.missing().next() {
                    Some(_) => continue,
                    None => break,
                }
            }
            let bytes = read_ahead::size(batch.iter().map(|(_, blob)| blob));
            ahead.watch(merge, bytes, pin!(self.send_batch(to, &mut batch, Marks::Answered))).await?;
            ahead.request_next(merge);
            let mut state = to.session.delivery.lock();
            batch.iter().for_each(|(holder, blob)| state.advance(to.kind, *holder, blob.position));
        }
        Ok(())
    }

    /// Sends a batch of blobs, waits until it is written to the socket, and marks the blobs as delivered, which sends
    /// receipts to their senders. Only the positions of the blobs are left in the batch.
    async fn send_batch(
        self: &Arc<Self>,
        to: Recipient<'_>,
        batch: &mut [(Holder, StoredBlob)],
        marks: Marks,
    ) -> Result<(), Stop> {
        let Recipient { session, kind, .. } = to;
        let timer = Timer::start();
        let mut traces = Vec::new();
        to.memory.end_batch();
        let known = self.known_messages(to, batch).await?;
        // Check purges after the look-up, which fetches those that this node has missed.
        self.check_purges(to, batch).await?;
        self.await_links(to).await?;
        // With a single holder its cursor suffices to recognize repeats.
        let remember = kind == MailboxKind::Devices
            || self.nodes.has_remotes()
            || !self.context.cluster.roll.now().absent.is_empty();
        let mut sent: Vec<(Holder, MessageKey)> = Vec::with_capacity(batch.len());
        for (holder, blob) in batch {
            // Each blob is freed as soon as its frame is queued.
            let blob =
                &StoredBlob { position: blob.position, header: take(&mut blob.header), body: take(&mut blob.body) };
            if !session.may_read_now(kind) {
                return Ok(());
            }
            let id = blob.position.id;
            if kind == MailboxKind::Blobs && session.delivery.lock().is_left_to_client(id.message(), *holder) {
                continue;
            }
            let result = match remember {
                true => session.delivery.lock().check(kind, id, *holder, &known.copies),
                false => DedupResult::New,
            };
            match result {
                // The sender has got its receipts for the other copy.
                DedupResult::Acknowledged => {
                    self.delete_copy(to, *holder, id.message(), Receipts::None);
                    continue;
                }
                _ if known.acknowledged.contains(&id.message()) => {
                    self.delete_copy(to, *holder, id.message(), session.receipts_for(kind, false));
                    continue;
                }
                DedupResult::Repeat => continue,
                DedupResult::New => {}
            }
            if session.who.held.contains(&id) {
                // The client already has this blob. Record it as sent anyway, so that its acknowledgment goes straight
                // to its holder.
                session.delivery.lock().record_sent(kind, id, *holder);
                continue;
            }
            // Skips a blob whose frame exceeds the outbox or the limit of a Noise message: sending it would close every
            // connection of this mailbox. The blobs behind it are still delivered.
            let Some(frames) = frames::encode(session, blob, kind) else {
                session.delivery.lock().backlog.has_too_large = true;
                frames::report_skipped(&self.context, session);
                continue;
            };
            session.channel.outbox.wait_for_room(frames::bytes(&frames), WINDOW_BYTES).await;
            sent.push((*holder, id.message()));
            traces.extend(timer.map(|_| span::trace_of(id, &blob.body)));
            if !frames.into_iter().all(|frame| session.send(frame)) {
                span::deliver(timer, &traces, false);
                return Err(Stop::Closed);
            }
            self.context.metrics.mailbox.sent.inc();
            if remember {
                session.delivery.lock().record_sent(kind, id, *holder);
            }
        }
        let is_written = session.channel.outbox.flushed().await;
        span::deliver(timer, &traces, is_written);
        if !is_written {
            return Err(Stop::Closed);
        }
        session.touch();
        self.context.metrics.mailbox.delivered.inc_by(sent.len() as u64);
        if kind == MailboxKind::Blobs && !session.who.suppress_presence {
            self.mark_delivered(to, sent, marks).await;
        }
        Ok(())
    }
}
