//! The state of an inbox, which its caller and its keeper share. It turns the relay's replies into events.

use std::collections::{BTreeSet, HashSet};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::ahead::Ahead;
use super::event::{Event, Wanted};
use super::gaps::Gaps;
use super::link::Link;
use super::receipts::{self, Receipts};
use crate::assembly::{Added, Assembler, Incomplete};
use crate::dialer::Dialer;
use crate::error::Error;
use crate::message::Message;
use crate::order::{Arrival, Order};
use crate::outbox::Outbox;
use crate::parts::Parts;
use crate::reasons::Reason;
use crate::session::Session;
use crate::tickets::Tickets;
use crate::transfers::Transfers;
use waystation_crypto::identity::ClientId;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{self, Chunk, Kind, Unreadable};
use waystation_wire::vauchi::handshake::{Handshake, MAX_HELD};
use waystation_wire::vauchi::reply::Reply;

/// The least time between two fresh starts because incomplete messages have used up their memory.
const REFETCH_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct Reader {
    pub(super) link: Link,
    pub(super) wanted: Wanted,
    ahead: Ahead,
    /// The error with which the client has given up while the caller was busy.
    failure: Option<Error>,
    /// Whether the keeper may open a connection. After an error, only the caller's next call does.
    pub(super) may_reconnect: bool,
    /// Whether the caller has dropped the inbox.
    pub(super) is_abandoned: bool,
    parts: Parts,
    order: Order,
    /// The end of the backlog, which follows the chunks that have waited for it.
    end: Option<Event>,
    /// The ends of backlogs in `ahead` that had arrived before the caller asked to look again.
    stale_ends: usize,
    pub(super) assembler: Assembler,
    /// The chunks that the caller has saved and not deleted, as far as a handshake can list them.
    saved: BTreeSet<BlobId>,
    gaps: Gaps,
    tickets: Tickets,
    outbox: Outbox,
    receipts: Option<Receipts>,
    /// Whether the last connection has delivered its backlog without a gap.
    is_caught_up: bool,
    /// Whether a backlog has ended since the caller last asked to look again.
    has_backlog_ended: bool,
    /// Any stranger can cause the warnings about unreadable blobs, so each is given once.
    warnings: HashSet<String>,
    last_fresh_start: Instant,
}

impl Reader {
    /// `waker` is woken when another task acknowledges a message.
    pub(super) fn new(dialer: Dialer, transfers: Transfers, outbox: Outbox, wanted: Wanted, waker: Waker) -> Self {
        Self {
            link: Link::new(dialer, transfers),
            wanted,
            ahead: Ahead::default(),
            failure: None,
            may_reconnect: false,
            is_abandoned: false,
            parts: Parts::default(),
            order: Order::default(),
            end: None,
            stale_ends: 0,
            assembler: Assembler::default(),
            saved: BTreeSet::new(),
            gaps: Gaps::default(),
            tickets: Tickets::new(waker),
            outbox,
            receipts: None,
            is_caught_up: false,
            has_backlog_ended: false,
            warnings: HashSet::new(),
            last_fresh_start: Instant::now(),
        }
    }

    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, Error>> {
        loop {
            self.take_acknowledged();
            if let Some(answer) = self.link.requests.answer.take() {
                return Poll::Ready(Ok(Event::Answer(answer)));
            }
            if let Some(event) = self.next_in_order().or_else(|| self.end.take()) {
                return Poll::Ready(Ok(event));
            }
            self.start_afresh_if_due();
            let reply = match self.ahead.pop() {
                Some(reply) => reply,
                None => ready!(self.poll_reply(context))?,
            };
            if let Some(event) = self.take(reply)? {
                return Poll::Ready(Ok(event));
            }
        }
    }

    /// Yields a message or the end of a backlog, and deals with all other events.
    pub(super) fn poll_message_or_end(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, Error>> {
        loop {
            let event = match ready!(self.poll_event(context))? {
                Event::Chunk(blob, from, chunk) => self.assemble(blob, from, chunk),
                other => Some(other),
            };
            match event {
                Some(event @ (Event::Message(_) | Event::CaughtUp { .. })) => return Poll::Ready(Ok(event)),
                Some(Event::Unreadable(blob, cause)) => self.pass_over(blob, cause),
                _ => {}
            }
        }
    }

    pub(super) fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Message, Error>> {
        loop {
            if let Event::Message(message) = ready!(self.poll_message_or_end(context))? {
                return Poll::Ready(Ok(message));
            }
        }
    }

    /// Yields a message that no handler is working on.
    pub(super) fn poll_new_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Message, Error>> {
        loop {
            let message = ready!(self.poll_message(context))?;
            if self.tickets.hold(&message) {
                return Poll::Ready(Ok(message));
            }
        }
    }

    /// Waits until the relay has confirmed all acknowledgments, and ignores what it delivers.
    pub(super) fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.take_acknowledged();
        while !self.link.is_settled() {
            ready!(self.poll_reply(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Works the connection for a busy caller, and reads about this many bytes. Returns whether anything has happened.
    pub(super) fn read_ahead(&mut self, context: &mut Context<'_>, most_bytes: usize) -> bool {
        self.take_acknowledged();
        let mut bytes = 0;
        while bytes < most_bytes && self.may_read_ahead() {
            match self.poll_reply(context) {
                Poll::Ready(Ok(reply)) => bytes += self.ahead.push(reply),
                Poll::Ready(Err(error)) => {
                    self.failure = Some(error);
                    return true;
                }
                Poll::Pending => return bytes > 0,
            }
        }
        self.link.flush();
        bytes > 0
    }

    /// Works the connection of a dropped inbox, and returns whether an acknowledgment may still have to leave.
    pub(super) fn linger(&mut self, context: &mut Context<'_>) -> bool {
        self.take_acknowledged();
        while !self.is_finished() {
            match self.poll_reply(context) {
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(_)) => return false,
                Poll::Pending => return true,
            }
        }
        false
    }

    /// Whether all acknowledgments are confirmed, and no handler of the stream can add another.
    pub(super) fn is_finished(&self) -> bool {
        !self.tickets.are_any_out() && self.link.is_settled()
    }

    /// Stops for good, and returns what the caller may close in good order.
    pub(super) fn end(&mut self) -> (Option<Session>, Option<Receipts>) {
        self.may_reconnect = false;
        self.tickets.close();
        (self.link.hang_up(), self.receipts.take())
    }

    /// Asks for another end of the backlog, if the caller has had the last one.
    pub(super) fn look_again(&mut self) -> Result<(), Error> {
        if self.end.is_some() || !std::mem::take(&mut self.has_backlog_ended) {
            return Ok(());
        }
        self.stale_ends = self.ahead.count_backlog_ends();
        self.link.catch_up()
    }

    pub(super) fn refetch(&mut self) {
        self.hang_up();
        self.order = Order::default();
        self.end = None;
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up && self.link.is_connected()
    }

    pub(super) fn acknowledge(&mut self, message: &Message) {
        let blobs = self.mark_handled(message);
        match &message.attachment {
            Some(pointer) => self.link.release(message.from, pointer.id, blobs),
            None => self.link.acknowledgments.add(blobs),
        }
    }

    pub(super) fn acknowledge_released(&mut self, message: &Message) {
        let blobs = self.mark_handled(message);
        self.link.acknowledgments.add(blobs);
    }

    pub(super) fn hold(&mut self, blob: BlobId) {
        if self.saved.len() < MAX_HELD {
            self.saved.insert(blob);
        }
    }

    pub(super) fn delete(&mut self, blob: BlobId) {
        self.saved.remove(&blob);
        self.link.acknowledgments.add([blob]);
    }

    pub(super) fn pass_over(&mut self, blob: BlobId, cause: Unreadable) {
        let stays = cause == Unreadable::LaterFormat || matches!(self.wanted, Wanted::Only(_));
        if !stays {
            self.link.acknowledgments.add([blob]);
        }
        tracing::debug!(%blob, %cause, stays, "passing over an unreadable blob");
        let fate = if stays { "stays at the relay" } else { "is deleted" };
        let warning = format!("an unreadable blob {fate}, because {cause}");
        if self.warnings.insert(warning.clone()) {
            self.link.dialer.options.observer.warn(&warning);
        }
    }

    pub(super) fn assemble(&mut self, blob: BlobId, from: ClientId, chunk: Chunk) -> Option<Event> {
        let id = chunk.id;
        match self.assembler.add(blob, from, chunk) {
            Added::Complete(message) => return Some(Event::Message(self.hand_over(message))),
            Added::Incomplete(Incomplete { received, total, .. }) => {
                self.link.dialer.options.observer.progress(received as u64, Some(total as u64))
            }
            Added::Obsolete(blobs) => {
                self.order.completed(from, id);
                self.link.acknowledgments.add(blobs);
            }
            Added::NoRoom => return Some(Event::NoRoom),
        }
        None
    }

    /// Prepares a whole message for the caller.
    pub(super) fn hand_over(&mut self, message: Message) -> Message {
        let Message { from, id, .. } = message;
        self.order.completed(from, id);
        let missing = self.gaps.arrived(from, id, message.blobs.last().map_or(Millis(0), |blob| blob.time()));
        tracing::debug!(%from, %id, missing, "received a message");
        Message { missing, ticket: self.tickets.issue(), ..message }
    }

    /// A new connection begins a new backlog, so the caller has to take all of the last one first.
    fn may_read_ahead(&self) -> bool {
        let may_dial = || self.may_reconnect && self.end.is_none() && self.ahead.has_only_pongs();
        self.failure.is_none() && self.ahead.has_room() && (!self.link.needs_dialing() || may_dial())
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, Error>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Err(error));
        }
        if self.link.needs_dialing() {
            self.is_caught_up = false;
            let wishes = self.wishes();
            self.link.dial(wishes);
        }
        self.gaps.known_since = self.gaps.known_since.or_else(|| self.link.opened_at());
        self.link.poll_reply(context)
    }

    /// Returns the members of a handshake that keep a new connection from delivering what the client has already.
    fn wishes(&mut self) -> Handshake<'static> {
        let held = self.order.begin_backlog().chain(self.assembler.held_blobs()).chain(self.saved.iter().copied());
        let held = held.chain(self.link.acknowledgments.unconfirmed()).take(MAX_HELD).collect();
        let (resume_id, resume_offset) =
            self.parts.resume().map(|(blob, offset)| (blob.to_string().into(), offset as u64)).unzip();
        let send_only = self.wanted == Wanted::Nobody;
        Handshake { held, send_only, parts: true, resume_id, resume_offset, ..Handshake::default() }
    }

    /// Handles a reply, and returns its event unless that has to wait for its turn.
    fn take(&mut self, reply: Reply) -> Result<Option<Event>, Error> {
        match reply {
            Reply::Delivery(delivery) => {
                let blob = delivery.blob;
                match self.parts.add(delivery) {
                    Ok(whole) => {
                        self.link.dialer.progressed();
                        return Ok(whole.and_then(|bytes| self.open(blob, &bytes)));
                    }
                    Err(error) => {
                        let lost = self.link.disconnect(&error);
                        self.hang_up();
                        lost?;
                    }
                }
            }
            Reply::CaughtUp { gap } => {
                self.is_caught_up = gap.is_none();
                self.gaps.is_backlog_incomplete = gap.is_some();
                self.order.end_backlog();
                if self.stale_ends > 0 {
                    self.stale_ends -= 1;
                } else {
                    self.has_backlog_ended = true;
                    self.end = Some(Event::CaughtUp { gap: gap.as_deref().map(Reason::named) });
                }
            }
            Reply::Pong(_) if self.link.acknowledgments.are_confirmed() => return Ok(Some(Event::Confirmed)),
            _ => {}
        }
        Ok(None)
    }

    fn open(&mut self, blob: BlobId, bytes: &Bytes) -> Option<Event> {
        let (from, chunk) = match blob::open(&self.link.dialer.identity, bytes) {
            Ok(opened) => opened,
            Err(cause) => return Some(Event::Unreadable(blob, cause)),
        };
        if !self.wanted.includes(from) {
            let attachment = (chunk.kind == Kind::Pointer).then(|| Message::from_chunk(blob, from, chunk));
            return Some(Event::Unwanted(blob, from, attachment));
        }
        match chunk.kind {
            // This client asks for none.
            Kind::Receipt => self.link.acknowledgments.add([blob]),
            Kind::Message | Kind::Pointer => self.order.add(Arrival { blob, from, chunk }),
        }
        None
    }

    /// Takes the chunks that need not wait for earlier ones, up to the first that the caller has to deal with.
    fn next_in_order(&mut self) -> Option<Event> {
        while let Some(Arrival { blob, from, chunk }) = self.order.take() {
            // Many chunks may have waited, and little of what the caller has handled should come again after a kill.
            if self.link.acknowledgments.are_due() {
                self.link.flush();
            }
            if chunk.data.len() < chunk.total && !self.assembler.knows(from, &chunk) {
                return Some(Event::Chunk(blob, from, chunk));
            }
            if let Some(event) = self.assemble(blob, from, chunk) {
                return Some(event);
            }
        }
        None
    }

    /// Forgets the incomplete messages and reconnects if their memory has run out. Some of them may have expired at the
    /// relay long ago, and a node delivers a dropped chunk again only on a new connection.
    fn start_afresh_if_due(&mut self) {
        if self.assembler.has_dropped_chunk() && self.last_fresh_start.elapsed() >= REFETCH_INTERVAL {
            self.assembler.clear();
            self.hang_up();
            self.last_fresh_start = Instant::now();
        }
    }

    /// Gives up the connection, together with what was read ahead on it.
    fn hang_up(&mut self) {
        self.link.hang_up();
        self.ahead = Ahead::default();
        self.stale_ends = 0;
    }

    /// Takes the acknowledgments of other tasks.
    fn take_acknowledged(&mut self) {
        while let Some(message) = self.tickets.next_acknowledged() {
            self.acknowledge(&message);
        }
    }

    /// Returns the blobs that can be deleted.
    fn mark_handled(&mut self, message: &Message) -> BTreeSet<BlobId> {
        let Message { from, id, .. } = *message;
        self.assembler.mark_handled(from, id);
        self.order.completed(from, id);
        let is_asked = receipts::is_asked_for(id) && self.wanted.includes(from);
        if is_asked && self.link.dialer.options.allows_receipt.as_ref().is_some_and(|allows| allows(message)) {
            self.receipts.get_or_insert_with(|| Receipts::new(self.outbox.clone())).add(from, id);
        }
        self.tickets.settle(message)
    }
}
