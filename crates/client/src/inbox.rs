//! Fetches and decrypts the messages in a mailbox, through reconnects.
//!
//! A blob stays at the relay until the caller acknowledges its whole message, so the client needs no storage of its
//! own, and can be killed at any time without losing anything. A caller that has storage can take the chunks instead.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::acknowledgments::Acknowledgments;
use super::assembly::{Added, Assembler, Incomplete};
use super::dialer::{Dialer, Dialing};
use super::error::{ClientError, Error};
use super::message::Message;
use super::order::{Arrival, Order};
use super::parts::Parts;
use super::reasons::Reason;
use super::requests::{Answer, Request, Requests};
use super::session::Session;
use super::transfers::Transfers;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{self, Chunk, Kind, Unreadable};
use waystation_wire::vauchi::handshake::{Handshake, MAX_HELD};
use waystation_wire::vauchi::payload::{CatchUp, ClientPayload};
use waystation_wire::vauchi::reply::Reply;

/// How long the release of an acknowledged attachment is tried. After that, the file is left to expire.
const RELEASE_PATIENCE: Duration = Duration::from_secs(60);

/// The least time between two fresh starts because incomplete messages have used up their memory.
const REFETCH_INTERVAL: Duration = Duration::from_secs(600);

/// Something that the caller of [`Inbox::next_event`] has to deal with.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A message has arrived. It is delivered again until it is passed to [`Inbox::acknowledge`].
    Message(Message),
    /// A part of a message has arrived, or its withdrawal. The caller either saves it and calls [`Inbox::delete`], or
    /// passes it to [`Inbox::assemble`].
    Chunk(BlobId, ClientId, Chunk),
    /// The relay has processed all acknowledgments so far.
    Confirmed,
    /// A blob cannot be decrypted. It stays at the relay unless it is passed to [`Inbox::delete`].
    Unreadable(BlobId, Unreadable),
    /// A blob is from a sender who is not wanted. It stays at the relay unless it is passed to [`Inbox::delete`].
    /// If it points to an attachment, its message comes with it.
    Unwanted(BlobId, ClientId, Option<Message>),
    /// A request that was passed to [`Inbox::ask`] has ended.
    Answer(Answer),
    /// A chunk stays at the relay for now, because incomplete messages have used up their memory.
    NoRoom,
    /// Everything that was waiting when the connection opened has been delivered.
    CaughtUp {
        /// The relay's reason why some messages may be missing.
        gap: Option<Reason>,
    },
}

/// The senders whose messages an inbox takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// All but these.
    AllBut(Vec<ClientId>),
    /// Only these.
    Only(Vec<ClientId>),
    /// None. The relay then delivers nothing, and only answers requests.
    Nobody,
}

/// The messages in a mailbox, each of which stays at the relay until you acknowledge it.
///
/// A sender's messages come in their order. One that is not acknowledged comes again on each new connection, so a
/// program can be killed at any time without losing anything. The inbox reads from the network only while you wait
/// for it, so a slow program leaves its backlog at the relay.
///
/// ```no_run
/// # async fn example(client: waystation_client::Client) -> Result<(), waystation_client::Error> {
/// let mut inbox = client.inbox();
/// loop {
///     let message = inbox.next().await?;
///     println!("{} has sent {} bytes", message.from, message.data.len());
///     inbox.acknowledge(&message);
/// }
/// # }
/// ```
pub struct Inbox {
    dialer: Dialer,
    session: Option<Session>,
    dialing: Option<Dialing>,
    transfers: Transfers,
    /// The releases of attachments, each of which returns the blobs of its pointer.
    releases: JoinSet<BTreeSet<BlobId>>,
    wanted: Wanted,
    requests: Requests,
    parts: Parts,
    order: Order,
    /// The end of the backlog, which follows the chunks that have waited for it.
    end: Option<Event>,
    assembler: Assembler,
    acknowledgments: Acknowledgments,
    /// Whether the last connection has delivered its backlog without a gap.
    is_caught_up: bool,
    /// Whether the relay owes the current connection no `CaughtUp`.
    has_backlog_ended: bool,
    /// Any stranger can cause the warning about an unreadable blob, so it is given once.
    has_warned: bool,
    last_fresh_start: Instant,
}

impl Inbox {
    /// Returns an inbox that connects when it is first awaited.
    pub(super) fn new(dialer: Dialer, transfers: Transfers, wanted: Wanted) -> Self {
        Self {
            dialer,
            session: None,
            dialing: None,
            transfers,
            releases: JoinSet::new(),
            wanted,
            requests: Requests::default(),
            parts: Parts::default(),
            order: Order::default(),
            end: None,
            assembler: Assembler::default(),
            acknowledgments: Acknowledgments::default(),
            is_caught_up: false,
            has_backlog_ended: false,
            has_warned: false,
            last_fresh_start: Instant::now(),
        }
    }

    /// Waits for the next message. Cancel-safe: dropping the future loses no message.
    ///
    /// A blob that cannot be read, such as one in a later format, stays at the relay.
    ///
    /// # Errors
    /// If the client has [given up connecting](Error::is_disconnected). The next call tries again.
    pub async fn next(&mut self) -> Result<Message, Error> {
        loop {
            if let Event::Message(message) = self.next_message_or_end().await? {
                return Ok(message);
            }
        }
    }

    /// Like [`Inbox::next`], but returns `None` at the end of the backlog: everything that was waiting has been
    /// delivered. A call after that looks again.
    ///
    /// # Errors
    /// Also [`Error::PartialBacklog`] in place of `None`, if more may be waiting, for example on a node that is down.
    pub async fn next_waiting(&mut self) -> Result<Option<Message>, Error> {
        if let Some(session) = self.session.as_mut().filter(|_| self.has_backlog_ended && self.end.is_none()) {
            self.has_backlog_ended = false;
            session.send("catch-up", ClientPayload::CatchUp(CatchUp {})).or_else(|error| self.disconnect(&error))?;
        }
        match self.next_message_or_end().await? {
            Event::Message(message) => Ok(Some(message)),
            Event::CaughtUp { gap: Some(reason) } => Err(Error::PartialBacklog(reason)),
            _ if self.assembler.has_dropped_chunk() => Err(Error::PartialBacklog(Reason::TooLarge)),
            _ => Ok(None),
        }
    }

    /// Has the relay delete a message that you have handled, together with its attachment.
    ///
    /// The acknowledgment leaves while you wait for the inbox again, in one write with those that follow it within a
    /// few milliseconds. Before the program ends, call [`Inbox::close`], or the last messages come again.
    pub fn acknowledge(&mut self, message: &Message) {
        let Some(pointer) = &message.attachment else { return self.acknowledge_released(message) };
        self.mark_handled(message);
        // The file is released first, because only its pointer would remind a later run.
        let (transfers, owner, id, blobs) = (self.transfers.clone(), message.from, pointer.id, message.blobs.clone());
        self.releases.spawn(async move {
            if let Err(error) = transfers.release(owner, id, RELEASE_PATIENCE).await {
                transfers.options.observer.warn(&format!("the relay keeps an attachment until it expires: {error}"));
            }
            blobs
        });
    }

    /// Waits until the relay has confirmed all acknowledgments, and closes the connection. Blobs that arrive meanwhile
    /// stay at the relay, and requests that have not ended are given up.
    ///
    /// # Errors
    /// Like [`Inbox::next`]. Handled messages may then be delivered again.
    pub async fn close(mut self) -> Result<(), Error> {
        self.requests = Requests::default();
        while self.acknowledgments.unconfirmed().next().is_some() || !self.releases.is_empty() {
            self.next_reply().await?;
        }
        if let Some(session) = self.session {
            session.close().await;
        }
        Ok(())
    }
}

/// For [finer control](crate::advanced).
impl Inbox {
    /// Like [`Inbox::next`], but returns everything that happens. The caller deals with chunks and unreadable blobs.
    ///
    /// # Errors
    /// Like [`Inbox::next`].
    pub async fn next_event(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(answer) = self.requests.answer.take() {
                return Ok(Event::Answer(answer));
            }
            if let Some(event) = self.next_in_order().or_else(|| self.end.take()) {
                return Ok(event);
            }
            self.start_afresh_if_due();
            match self.next_reply().await? {
                Reply::Delivery(delivery) => {
                    let blob = delivery.blob;
                    match self.parts.add(delivery) {
                        Ok(whole) => {
                            self.dialer.progressed();
                            if let Some(event) = whole.and_then(|bytes| self.open(blob, &bytes)) {
                                return Ok(event);
                            }
                        }
                        Err(error) => self.disconnect(&error)?,
                    }
                }
                Reply::CaughtUp { gap } => {
                    self.dialer.progressed();
                    (self.is_caught_up, self.has_backlog_ended) = (gap.is_none(), true);
                    self.order.end_backlog();
                    self.end = Some(Event::CaughtUp { gap: gap.as_deref().map(Reason::named) });
                }
                Reply::Pong(_) if self.acknowledgments.unconfirmed().next().is_none() => return Ok(Event::Confirmed),
                _ => {}
            }
        }
    }

    /// Like [`Inbox::acknowledge`], but leaves the release of an attachment to the caller.
    pub fn acknowledge_released(&mut self, message: &Message) {
        self.mark_handled(message);
        self.acknowledgments.add(message.blobs.iter().copied());
    }

    /// Writes the acknowledgments now, as far as that is possible without a wait.
    pub fn flush(&mut self) {
        // If the connection has failed, the next read says so.
        if let Some(session) = self.session.as_mut().filter(|_| self.acknowledgments.has_unsent()) {
            drop(self.acknowledgments.send(session).and_then(|()| session.write_now()));
        }
    }

    /// Queues a request, whose end [`Inbox::next_event`] reports. Requests end in their order.
    pub fn ask(&mut self, request: Request) {
        self.requests.add(request);
    }

    /// Reconnects, so that the relay delivers again all that is not acknowledged.
    pub fn refetch(&mut self) {
        (self.session, self.dialing, self.order, self.end) = (None, None, Order::default(), None);
    }

    /// Has the relay delete a blob that is unreadable, unwanted or saved.
    pub fn delete(&mut self, blob: BlobId) {
        self.acknowledgments.add([blob]);
    }

    /// Lists the messages of which only some chunks have arrived.
    pub fn incomplete(&self) -> impl Iterator<Item = Incomplete> {
        self.assembler.incomplete()
    }

    /// Whether the current connection has delivered its whole backlog, so that a chunk that has not come is missing.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up && self.session.is_some()
    }

    /// Has the relay delete the chunks of the incomplete messages, unless only this client's memory was lacking.
    pub fn delete_incomplete(&mut self) {
        self.acknowledgments.add(self.assembler.clear());
    }

    /// Returns a message or the end of a backlog, and deals with all other events without deleting anything.
    async fn next_message_or_end(&mut self) -> Result<Event, Error> {
        loop {
            let event = match self.next_event().await? {
                Event::Chunk(blob, from, chunk) => self.assemble(blob, from, chunk),
                other => Some(other),
            };
            match event {
                Some(event @ (Event::Message(_) | Event::CaughtUp { .. })) => return Ok(event),
                Some(Event::Unreadable(_, cause)) if !std::mem::replace(&mut self.has_warned, true) => {
                    self.dialer.options.observer.warn(&format!("a blob stays at the relay, because {cause}"));
                }
                _ => {}
            }
        }
    }

    fn mark_handled(&mut self, message: &Message) {
        self.assembler.mark_handled(message.from, message.id);
        self.order.completed(message.from, message.id);
    }

    /// Waits for the next message of any node, and keeps the acknowledgments and requests moving meanwhile.
    async fn next_reply(&mut self) -> Result<Reply, Error> {
        loop {
            let Some(session) = &mut self.session else {
                self.connect().await?;
                continue;
            };
            while let Some(blobs) = self.releases.try_join_next() {
                self.acknowledgments.add(blobs.unwrap_or_default());
            }
            let (acknowledgments, paused_until) = (&mut self.acknowledgments, self.requests.paused_until);
            let reply = async {
                self.requests.send(session)?;
                // What has arrived goes first, so that its acknowledgments share the write.
                let may_wait = acknowledgments.has_unsent() && !acknowledgments.are_due();
                if let Some(reply) = may_wait.then(|| session.next().now_or_never()).flatten() {
                    return reply;
                }
                acknowledgments.send(session)?;
                tokio::select! {
                    biased;
                    reply = session.next() => return reply,
                    Some(blobs) = self.releases.join_next() => acknowledgments.add(blobs.unwrap_or_default()),
                    () = sleep_until(paused_until.unwrap_or_else(Instant::now)), if paused_until.is_some() => {}
                }
                Ok(Reply::Other)
            };
            match reply.await.map(|reply| self.requests.take(reply)) {
                Ok(Reply::Answer { refusal: Some(refusal), .. }) => {
                    self.disconnect(&ClientError::Denied(refusal.reason))?
                }
                Ok(reply) => {
                    if let Reply::Pong(id) = &reply {
                        self.acknowledgments.confirm(id);
                    }
                    return Ok(reply);
                }
                Err(error) => self.disconnect(&error)?,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), Error> {
        if self.dialing.is_none() {
            (self.is_caught_up, self.has_backlog_ended) = (false, false);
            self.acknowledgments.repeat_unconfirmed();
            self.requests.repeat_unanswered();
            let wishes = self.wishes();
            self.dialing = Some(self.dialer.dial(wishes));
        }
        self.session = Some(self.dialer.dialed(&mut self.dialing).await?);
        Ok(())
    }

    /// Returns the members of a handshake that keep a new connection from delivering what the client has already.
    fn wishes(&mut self) -> Handshake<'static> {
        let held = self.order.begin_backlog().chain(self.assembler.held_blobs());
        let held = held.chain(self.acknowledgments.unconfirmed()).take(MAX_HELD).collect();
        let (resume_id, resume_offset) =
            self.parts.resume().map(|(blob, offset)| (blob.to_string().into(), offset as u64)).unzip();
        let send_only = self.wanted == Wanted::Nobody;
        Handshake { held, send_only, parts: true, resume_id, resume_offset, ..Handshake::default() }
    }

    fn disconnect(&mut self, error: &ClientError) -> Result<(), Error> {
        self.session = None;
        self.dialer.lost(error)
    }

    /// Forgets the incomplete messages and reconnects if their memory has run out. Some of them may have expired at the
    /// relay long ago, and a node delivers a dropped chunk again only on a new connection.
    fn start_afresh_if_due(&mut self) {
        if self.assembler.has_dropped_chunk() && self.last_fresh_start.elapsed() >= REFETCH_INTERVAL {
            self.assembler.clear();
            (self.session, self.dialing, self.last_fresh_start) = (None, None, Instant::now());
        }
    }

    fn open(&mut self, blob: BlobId, bytes: &Bytes) -> Option<Event> {
        let (from, chunk) = match blob::open(&self.dialer.identity, bytes) {
            Ok(opened) => opened,
            Err(cause) => return Some(Event::Unreadable(blob, cause)),
        };
        if !self.wants(from) {
            let attachment = (chunk.kind == Kind::Pointer).then(|| Message::from_chunk(blob, from, chunk));
            return Some(Event::Unwanted(blob, from, attachment));
        }
        self.order.add(Arrival { blob, from, chunk });
        None
    }

    /// Takes the chunks that need not wait for earlier ones, up to the first that the caller has to deal with.
    fn next_in_order(&mut self) -> Option<Event> {
        while let Some(Arrival { blob, from, chunk }) = self.order.take() {
            // Many chunks may have waited, and little of what the caller has handled should come again after a kill.
            if self.acknowledgments.are_due() {
                self.flush();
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

    /// Whether the inbox takes this sender's messages.
    #[must_use]
    pub fn wants(&self, from: ClientId) -> bool {
        match &self.wanted {
            Wanted::AllBut(senders) => !senders.contains(&from),
            Wanted::Only(senders) => senders.contains(&from),
            Wanted::Nobody => false,
        }
    }

    /// Keeps a chunk in memory, as well as the later ones of its message, until that is whole.
    pub fn assemble(&mut self, blob: BlobId, from: ClientId, chunk: Chunk) -> Option<Event> {
        let (id, added) = (chunk.id, self.assembler.add(blob, from, chunk));
        if matches!(added, Added::Complete(_) | Added::Obsolete(_)) {
            self.order.completed(from, id);
        }
        match added {
            Added::Complete(message) => return Some(Event::Message(message)),
            Added::Incomplete(Incomplete { received, total, .. }) => {
                self.dialer.options.observer.progress(received as u64, Some(total as u64))
            }
            Added::Obsolete(blobs) => self.acknowledgments.add(blobs),
            Added::NoRoom => return Some(Event::NoRoom),
        }
        None
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inbox({})", self.dialer.identity.id())
    }
}
