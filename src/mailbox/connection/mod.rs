//! Handles the connections of clients: reads their messages, stores blobs and account revocations, and answers. The
//! handshake and the other kinds of messages have a file each.

mod acks;
mod address_share;
mod device_sync;
mod handshake;
mod purge;
mod rates;
mod recovery;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt;
use smallvec::smallvec;

use super::access::AccessControl;
use super::acks::Acks;
use super::context::Context;
use super::delivery::Delivery;
use super::local_store::{BlobHeader, LocalStore, Receipt};
use super::nodes::Nodes;
use super::parts::Parts;
use super::purges::Purges;
use super::refusal::{BlobRefusal, FrameRefusal, HandshakeRefusal};
use super::session::{Channel, MailboxKind, Outcome, Pipeline, Session, Turn, acknowledgment, random_id};
use super::span::{self, Timer};
use super::{MAX_NAME_BYTES, OVERSIZE_FACTOR};
use crate::domain::mailbox::{BlobPosition, MailboxKey, MessageKey, Quota, QuotaExceeded, charge};
use crate::observe::work::Work;
use crate::runtime::outbox::Outbox;
use crate::runtime::protocol::{Incoming, Protocol, Rest, Step};
use crate::security::address::AddressKey;
use crate::security::noise::Responder;
use crate::store::{NewBlob, Put, StoreError};
use crate::wire::vauchi::handshake::is_id;
use crate::wire::vauchi::incoming::Incoming as Message;
use crate::wire::vauchi::payload::{AccountRevoked, ClientPayload, EncryptedUpdate, Status};

use address_share::{AddressShare, is_recount_due};
use rates::Rates;

/// Maximum frame of an account revocation that is stored, in bytes. Shipped clients send 400. Its encoding as a blob
/// may be four times as long.
const MAX_REVOCATION_BYTES: usize = 16 << 10;

/// Protocol state of one client connection.
pub struct MailboxProtocol {
    shared: Arc<Connections>,
    address: IpAddr,
    channel: Channel,
    opened: Instant,
    greeted: bool,
    session: Arc<OnceLock<Arc<Session>>>,
    pipeline: Pipeline,
}

/// State and settings that all client connections of this node share.
pub struct Connections {
    access: Arc<AccessControl>,
    noise: Responder,
    require_noise: bool,
    context: Arc<Context>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    acks: Arc<Acks>,
    delivery: Arc<Delivery>,
    rates: Rates,
    shares: AddressShare,
}

impl MailboxProtocol {
    pub(super) fn new(shared: Arc<Connections>, address: IpAddr, outbox: Outbox) -> Self {
        let opened = Instant::now();
        let session = Arc::default();
        let channel = Channel::plain(outbox);
        Self { shared, address, channel, opened, greeted: false, session, pipeline: Pipeline::default() }
    }
}

impl Protocol for MailboxProtocol {
    fn on_message(&mut self, message: Incoming<'_>) -> Step {
        let Some(session) = self.session.get() else {
            return if self.greeted { Step::Continue } else { self.handshake(message) };
        };
        let ignore = |why| {
            self.shared.ignore(why);
            Step::Continue
        };
        let Incoming::Binary(message) = message else { return ignore(FrameRefusal::Text) };
        let Some(frame) = self.channel.receive(message) else { return ignore(FrameRefusal::Undecryptable) };
        self.shared.handle(session, &mut self.pipeline, &frame);
        if self.pipeline.has_room() { Step::Continue } else { Step::Wait(Box::pin(self.pipeline.wait_for_room())) }
    }

    fn proceed(&mut self, context: &mut task::Context<'_>) {
        let Some(session) = self.session.get() else { return };
        // Unfinished requests wake the connection's task.
        while let Poll::Ready(Some(outcome)) = self.pipeline.poll_next_unpin(context) {
            self.shared.answer(session, outcome);
        }
    }

    fn on_ping(&mut self) {
        if let Some(session) = self.session.get() {
            session.touch();
        }
    }

    fn on_transfer(&mut self) {
        self.on_ping();
    }

    fn on_tick(&mut self) -> Step {
        self.pipeline.shrink();
        let limits = &self.shared.context.limits;
        let is_draining = self.shared.context.is_draining();
        match self.session.get() {
            Some(_) if !self.pipeline.is_idle() => Step::Continue,
            _ if is_draining => Step::Close(1012, "service restart"),
            Some(session) if session.idle() >= limits.idle_timeout => Step::Close(1000, "Idle timeout"),
            None if !self.greeted && self.opened.elapsed() >= limits.handshake_timeout => {
                self.reject(HandshakeRefusal::Timeout)
            }
            _ => Step::Continue,
        }
    }

    fn rest(&self) -> Option<Rest> {
        let context = &self.shared.context;
        let session = self.session.get().filter(|_| self.pipeline.is_idle())?;
        Some(context.alarm.rest(context.limits.idle_timeout.saturating_sub(session.idle())))
    }

    fn message_limit(&self, configured: usize) -> usize {
        configured.saturating_mul(OVERSIZE_FACTOR)
    }

    fn in_use(&self) -> bool {
        true
    }
}

impl Drop for MailboxProtocol {
    fn drop(&mut self) {
        let Some(session) = self.session.get() else { return };
        self.shared.access.close(session);
        if self.pipeline.is_idle() {
            return;
        }
        // Requests are finished although the connection has closed.
        let shared = self.shared.clone();
        let session = session.clone();
        let mut pipeline = std::mem::take(&mut self.pipeline);
        self.shared.context.supervisor.spawn_quiet(async move {
            while let Some(outcome) = pipeline.next().await {
                shared.answer(&session, outcome);
            }
        });
    }
}

/// A message that a handler works on.
struct Request<'a> {
    session: &'a Arc<Session>,
    pipeline: &'a mut Pipeline,
    id: &'a str,
    /// Length of its frame.
    bytes: usize,
}

impl Request<'_> {
    /// Adds the request to the connection's pipeline. With `exclusive`, no other request runs beside it.
    fn run(self, exclusive: bool, work: impl Future<Output = Outcome> + Send + 'static) {
        self.pipeline.push(exclusive, self.bytes, work);
    }
}

impl Connections {
    pub fn new(parts: &Parts, access: &Arc<AccessControl>, noise: Responder, require_noise: bool) -> Arc<Self> {
        let Parts { context, store, nodes, purges, acks, delivery, .. } = parts.clone();
        let access = access.clone();
        let rates = Rates::new(&context);
        let shares = AddressShare::default();
        Arc::new(Self { access, noise, require_noise, context, store, nodes, purges, acks, delivery, rates, shares })
    }

    /// Handles a frame: adds a request to the connection's pipeline, whose outcome is for [`Self::answer`]. Invalid
    /// frames are counted and get no answer.
    fn handle(self: &Arc<Self>, session: &Arc<Session>, pipeline: &mut Pipeline, frame: &[u8]) {
        let metrics = &self.context.metrics;
        session.touch();
        metrics.mailbox.received.inc();
        if frame.len() > self.context.limits.max_message_size {
            return self.ignore(FrameRefusal::Oversize);
        }
        let message = Message::decode(frame).ok().filter(|message| message.message_id.len() <= MAX_NAME_BYTES);
        let Some(message) = message else { return self.ignore(FrameRefusal::Malformed) };
        let request = Request { session, pipeline, id: &message.message_id, bytes: frame.len() };
        if let Err(limited) = self.rates.check(session, &message.payload) {
            metrics.mailbox.rate_limited.inc();
            return metrics.refuse(&metrics.mailbox.limited, &limited, Some(session.address));
        }
        match message.payload {
            ClientPayload::EncryptedUpdate(update) => self.update(request, update),
            ClientPayload::Acknowledgment(ack) => {
                let received = ack.status == Status::ReceivedByRecipient;
                self.acknowledge(request, MailboxKind::Blobs, &ack.message_id, received)
            }
            ClientPayload::DeviceSyncMessage(message) => self.device_message(request, message),
            ClientPayload::DeviceSyncAck(ack) => {
                self.acknowledge(request, MailboxKind::Devices, &ack.message_id, false)
            }
            ClientPayload::RecoveryProofStore(store) => self.recovery_store(request, store),
            ClientPayload::RecoveryProofQuery(query) => self.recovery_query(request, query),
            ClientPayload::PurgeRequest(purge) => self.purge(request, purge),
            ClientPayload::AccountRevoked(ref revoked) => self.revocation(request, &message, revoked),
            _ => self.ignore(FrameRefusal::Unexpected),
        }
    }

    fn update(self: &Arc<Self>, request: Request<'_>, update: EncryptedUpdate<'_>) {
        let sender_id = update.sender_id.as_deref().unwrap_or_default();
        if update.recipient_id.len() > MAX_NAME_BYTES || sender_id.len() > MAX_NAME_BYTES {
            return self.refuse(request, BlobRefusal::Name);
        }
        let receipt = Receipt::encode(&request.session.who.routing_id, request.id);
        self.store(request, update, receipt, self.context.quota);
    }

    /// Stores an account revocation as a blob whose body is the original message. Its sender gets no receipts.
    fn revocation(self: &Arc<Self>, request: Request<'_>, message: &Message<'_>, revoked: &AccountRevoked<'_>) {
        if !is_id(&revoked.recipient_id) || revoked.sender_id.len() > MAX_NAME_BYTES {
            return self.refuse(request, BlobRefusal::Name);
        }
        if request.bytes > MAX_REVOCATION_BYTES {
            return self.refuse(request, BlobRefusal::RevocationSize);
        }
        let recipient_id = revoked.recipient_id.clone();
        let sender_id = Some(revoked.sender_id.clone());
        let update = EncryptedUpdate { recipient_id, sender_id, ciphertext: message.encode() };
        let quota = Quota { bytes: None, sender_bytes: None, ..self.context.quota };
        self.store(request, update, Bytes::new(), quota);
    }

    fn store(self: &Arc<Self>, request: Request<'_>, update: EncryptedUpdate<'_>, receipt: Bytes, quota: Quota) {
        let session = request.session;
        let blob = NewBlob {
            mailbox: MailboxKey::blobs(&update.recipient_id),
            message: message_key(&session.who.routing_id, &update.recipient_id, request.id),
            rank: 0,
            from: session.sender,
            header: BlobHeader::encode(update.sender_id.as_deref().unwrap_or_default()),
            receipt,
            body: update.ciphertext,
        };
        let this = self.clone();
        let id = request.id.to_owned();
        let begun = Instant::now();
        let address = session.address;
        let turn = request.pipeline.next_turn();
        request.run(false, async move { this.put(&id, address, blob, quota, begun, turn).await });
    }

    /// Stores a blob from this address, and returns the answer for its sender: `Stored` or `Failed`.
    async fn put(
        &self,
        id: &str,
        from: AddressKey,
        blob: NewBlob,
        quota: Quota,
        begun: Instant,
        turn: Turn,
    ) -> Outcome {
        let mailbox = blob.mailbox;
        let rank = blob.rank;
        let traced = Timer::start().map(|timer| (timer, blob.body.clone()));
        let put = self.put_in_turn(from, blob, quota, turn).await;
        if let Some((timer, body)) = traced {
            span::store(timer, &body, &put);
        }
        if let Some(outcome) = outcome_for_node(&put) {
            self.context.metrics.work.record(Work::Blobs, &outcome);
        }
        let metrics = &self.context.metrics.mailbox;
        metrics.store_seconds.observe(begun.elapsed().as_secs_f64());
        match put {
            Ok(Put::Stored(blob)) => {
                self.context.count_blobs(1, 0);
                metrics.stored.inc();
                let stored = smallvec![(mailbox, BlobPosition { rank, id: blob })];
                Outcome { answer: Some(acknowledgment(id, Status::Stored)), stored }
            }
            // The first put may have succeeded although its answer was lost, and then nobody has announced the blob.
            Ok(Put::Duplicate(blob)) => {
                metrics.duplicates.inc();
                let stored = smallvec![(mailbox, BlobPosition { rank, id: blob })];
                Outcome { answer: Some(acknowledgment(id, Status::Stored)), stored }
            }
            Ok(Put::Tombstone) => {
                metrics.duplicates.inc();
                Outcome::answer(acknowledgment(id, Status::Stored))
            }
            Ok(Put::Refused(full)) => self.failed(id, full.into()),
            Err(error) => {
                self.context.store_failed("put", &error);
                self.failed(id, BlobRefusal::StoreFailed)
            }
        }
    }

    /// Stores a blob in its turn, unless this address has used up its share of the mailbox. Durable on return.
    async fn put_in_turn(&self, from: AddressKey, blob: NewBlob, quota: Quota, turn: Turn) -> Result<Put, StoreError> {
        let context = &self.context;
        let blobs = &self.store.blobs;
        let mailbox = blob.mailbox;
        let charge = charge(blob.body.len());
        let quota = Quota { address: self.shares.begin((from, mailbox), charge), ..quota };
        // Nothing may wait before this put, except in `Turn::prepare`: the store keeps the order in which puts start.
        let put = blobs.put_in_order(&blob, quota, context.moment(), turn.is_held()).await.transpose();
        let put = match put {
            Some(put) => put,
            None => {
                turn.wait().await;
                blobs.put(blob, quota, context.moment()).await
            }
        };
        self.shares.end((from, mailbox), charge, matches!(put, Ok(Put::Stored(_))));
        if is_recount_due(&quota, charge)
            && let Ok(held) = blobs.mailbox_usage(mailbox).await
        {
            self.shares.limit((from, mailbox), held);
        }
        put
    }

    /// Counts a frame that is dropped without an answer.
    fn ignore(&self, why: FrameRefusal) {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.ignored, &why, None);
        metrics.mailbox.rejected.inc();
    }

    /// Answers `Failed`, in order with the other answers of the session.
    fn refuse(&self, request: Request<'_>, why: BlobRefusal) {
        let outcome = self.failed(request.id, why);
        request.run(false, async move { outcome });
    }

    /// Counts a message that was not stored, and returns the answer `Failed`.
    fn failed(&self, id: &str, why: BlobRefusal) -> Outcome {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.failed, &why, None);
        metrics.mailbox.rejected.inc();
        Outcome::answer(acknowledgment(id, Status::Failed))
    }

    /// Sends the answer of a finished request, and announces the blobs that it stored.
    fn answer(&self, session: &Session, outcome: Outcome) {
        if let Some(answer) = outcome.answer
            && session.send(answer)
        {
            self.context.metrics.mailbox.sent.inc();
        }
        let stored = outcome.stored.into_iter();
        stored.for_each(|(mailbox, position)| self.delivery.blob_stored(mailbox, position, false));
    }
}

/// What a put says about the health of the node: nothing if a client can bring that result about by itself.
fn outcome_for_node(put: &Result<Put, StoreError>) -> Option<Result<(), &dyn Display>> {
    match put {
        Ok(Put::Stored(_)) => Some(Ok(())),
        Ok(Put::Refused(QuotaExceeded::Store)) => Some(Err(&"they exceed RELAY_MAX_STORAGE_BYTES")),
        Ok(Put::Refused(QuotaExceeded::Disk)) => Some(Err(&"the disk is full")),
        Ok(Put::Duplicate(_) | Put::Tombstone | Put::Refused(QuotaExceeded::Mailbox | QuotaExceeded::Sender)) => None,
        Err(StoreError::BlobTooLarge { .. }) => None,
        Err(error) => Some(Err(error)),
    }
}

/// Returns the key that identifies repeats of a message. A message without an id is never a repeat.
fn message_key(sender: &str, recipient: &str, id: &str) -> MessageKey {
    if id.is_empty() { MessageKey::of(sender, recipient, &random_id()) } else { MessageKey::of(sender, recipient, id) }
}
