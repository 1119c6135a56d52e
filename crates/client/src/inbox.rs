//! Fetches and decrypts the messages in a mailbox, through reconnects.
//!
//! A blob stays at the relay until the caller acknowledges its whole message, so the client needs no storage of its
//! own, and can be killed at any time without losing anything. A caller that has storage can take the chunks instead.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::acknowledgments::Acknowledgments;
use super::assembly::{Added, Assembler, Incomplete, Message};
use super::dialer::{Dialer, GaveUp};
use super::error::ClientError;
use super::order::{Arrival, Order};
use super::parts::Parts;
use super::requests::{Answer, Request, Requests};
use super::session::Session;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{self, Chunk, Kind, Unreadable};
use waystation_wire::vauchi::handshake::{Handshake, MAX_HELD};
use waystation_wire::vauchi::reply::Reply;

/// The least time between two fresh starts because incomplete messages have used up their memory.
const REFETCH_INTERVAL: Duration = Duration::from_secs(600);

/// Something that the caller of [`Inbox::next`] has to deal with.
#[derive(Debug)]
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
        gap: Option<String>,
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

/// The receiving side of one mailbox.
#[derive(Debug)]
pub struct Inbox {
    dialer: Dialer,
    session: Option<Session>,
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
    last_fresh_start: Instant,
}

impl Inbox {
    /// Returns an inbox that connects at the first call of [`Inbox::next`].
    #[must_use]
    pub fn new(dialer: Dialer, wanted: Wanted) -> Self {
        Self {
            dialer,
            session: None,
            wanted,
            requests: Requests::default(),
            parts: Parts::default(),
            order: Order::default(),
            end: None,
            assembler: Assembler::default(),
            acknowledgments: Acknowledgments::default(),
            is_caught_up: false,
            last_fresh_start: Instant::now(),
        }
    }

    /// Waits for the next event. Cancel-safe: dropping the future loses no message.
    ///
    /// # Errors
    /// [`GaveUp`] if the relay refuses the client, or stays unreachable for too long.
    pub async fn next(&mut self) -> Result<Event, GaveUp> {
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
                    self.is_caught_up = gap.is_none();
                    self.order.end_backlog();
                    self.end = Some(Event::CaughtUp { gap });
                }
                Reply::Pong(_) if self.acknowledgments.unconfirmed().next().is_none() => return Ok(Event::Confirmed),
                _ => {}
            }
        }
    }

    /// Has the relay delete a message that the caller has handled.
    pub fn acknowledge(&mut self, message: Message) {
        self.assembler.mark_handled(message.from, message.id);
        self.order.completed(message.from, message.id);
        self.acknowledgments.add(message.blobs);
    }

    /// Queues a request, whose end [`Inbox::next`] reports. Requests end in their order.
    pub fn ask(&mut self, request: Request) {
        self.requests.add(request);
    }

    /// Reconnects, so that the relay delivers again all that is not acknowledged.
    pub fn refetch(&mut self) {
        (self.session, self.order, self.end) = (None, Order::default(), None);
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

    /// Waits until the relay has confirmed all acknowledgments, and closes the connection. Blobs that arrive meanwhile
    /// stay at the relay, and requests that have not ended are given up.
    ///
    /// # Errors
    /// Like [`Inbox::next`]. Handled messages may then be delivered again.
    pub async fn close(mut self) -> Result<(), GaveUp> {
        self.requests = Requests::default();
        while self.acknowledgments.unconfirmed().next().is_some() {
            self.next_reply().await?;
        }
        if let Some(session) = self.session {
            session.close().await;
        }
        Ok(())
    }

    /// Waits for the next message of any node, and keeps the acknowledgments and requests moving meanwhile.
    async fn next_reply(&mut self) -> Result<Reply, GaveUp> {
        loop {
            let session = match &mut self.session {
                Some(session) => session,
                None => {
                    self.is_caught_up = false;
                    self.acknowledgments.repeat_unconfirmed();
                    self.requests.repeat_unanswered();
                    let wishes = self.wishes();
                    self.session.insert(self.dialer.connect(&wishes).await?)
                }
            };
            let sent = self.acknowledgments.send(session).and(self.requests.send(session, &self.dialer));
            let paused_until = self.requests.paused_until;
            let reply = match sent {
                Ok(()) if self.requests.answer.is_some() => Ok(Reply::Other),
                Ok(()) => tokio::select! {
                    reply = session.next() => reply,
                    () = sleep_until(paused_until.unwrap_or_else(Instant::now)), if paused_until.is_some() => continue,
                },
                Err(error) => Err(error),
            };
            match reply.map(|reply| self.requests.take(reply)) {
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

    /// Returns the members of a handshake that keep a new connection from delivering what the client has already.
    fn wishes(&mut self) -> Handshake<'static> {
        let held = self.order.begin_backlog().chain(self.assembler.held_blobs());
        let held = held.chain(self.acknowledgments.unconfirmed()).take(MAX_HELD).collect();
        let (resume_id, resume_offset) =
            self.parts.resume().map(|(blob, offset)| (blob.to_string().into(), offset as u64)).unzip();
        let send_only = self.wanted == Wanted::Nobody;
        Handshake { held, send_only, parts: true, resume_id, resume_offset, ..Handshake::default() }
    }

    fn disconnect(&mut self, error: &ClientError) -> Result<(), GaveUp> {
        self.session = None;
        self.dialer.lost(error)
    }

    /// Forgets the incomplete messages and reconnects if their memory has run out. Some of them may have expired at the
    /// relay long ago, and a node delivers a dropped chunk again only on a new connection.
    fn start_afresh_if_due(&mut self) {
        if self.assembler.has_dropped_chunk() && self.last_fresh_start.elapsed() >= REFETCH_INTERVAL {
            self.assembler.clear();
            (self.session, self.last_fresh_start) = (None, Instant::now());
        }
    }

    fn open(&mut self, blob: BlobId, bytes: &Bytes) -> Option<Event> {
        let (from, chunk) = match blob::open(&self.dialer.identity, bytes) {
            Ok(opened) => opened,
            Err(cause) => return Some(Event::Unreadable(blob, cause)),
        };
        if !self.wants(from) {
            let attachment = (chunk.kind == Kind::Pointer).then(|| Message::new(blob, from, chunk));
            return Some(Event::Unwanted(blob, from, attachment));
        }
        self.order.add(Arrival { blob, from, chunk });
        None
    }

    /// Takes the chunks that need not wait for earlier ones, up to the first that the caller has to deal with.
    fn next_in_order(&mut self) -> Option<Event> {
        while let Some(Arrival { blob, from, chunk }) = self.order.take() {
            // Many chunks may have waited, and what the caller has handled must not come again if it is killed among
            // them. If the connection has failed, the next read says so.
            if let Some(session) = &mut self.session {
                drop(self.acknowledgments.send(session).and_then(|()| session.write_now()));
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

    /// Returns the dialer, which knows a node that works.
    #[must_use]
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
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
                self.dialer.observer.progress(received as u64, Some(total as u64))
            }
            Added::Obsolete(blobs) => self.acknowledgments.add(blobs),
            Added::NoRoom => return Some(Event::NoRoom),
        }
        None
    }
}
