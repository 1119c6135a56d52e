//! Handles the connections of clients: decodes each message, checks the rate limits, and dispatches the message to the
//! submodule for its type.

mod acks;
mod address_share;
mod answers;
mod attachments;
mod binding;
mod blobs;
mod device_sync;
mod handshake;
mod multicast;
mod names;
mod overload;
mod post;
mod purge;
mod push;
mod rates;
mod recovery;
mod refused_senders;
mod room;
#[cfg(test)]
pub mod tests;
mod waiting;

use std::borrow::Cow;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use tokio::sync::RwLock;
use tokio::time::Instant;

use super::access::AccessControl;
use super::acks::Acks;
use super::attachments::Attachments;
use super::context::Context;
use super::delivery::Delivery;
use super::local_store::LocalStore;
use super::nodes::Nodes;
use super::parts::Parts;
use super::purges::Purges;
use super::push::WebPush;
use super::recipients::Recipients;
use super::refusal::{FrameRefusal, HandshakeRefusal};
use super::refused_senders::RefusedSenders;
use super::session::{CHUNKS, Chained, Channel, MailboxKind, Outcome, Pipeline, Session};
use super::{MAX_NAME_BYTES, OVERSIZE_FACTOR};
use waystation_crypto::ed25519::PublicKey;
use waystation_crypto::noise::Responder;
use waystation_domain::mailbox::MailboxKey;
use waystation_runtime::budget::{Direction, SMALL_BYTES};
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::{Incoming, Priority, Protocol, Rest, Step};
use waystation_runtime::throttle::Throttle;
use waystation_security::admission::{Admission, ClientPermit};
use waystation_security::blocklist::BLOCKED;
use waystation_security::quota::Quota;
use waystation_security::subject::Subject;
use waystation_wire::vauchi::incoming::Incoming as Message;
use waystation_wire::vauchi::payload::{Chain, ClientPayload, Status};
use waystation_wire::vauchi::proof::NONCE_BYTES;

use acks::AckShare;
use answers::RefusalBudget;
pub use post::Post;
use rates::Rates;
use room::Room;
use waiting::{Delay, Waiting, WaitingRoom};

/// Protocol state of one client connection.
pub struct MailboxProtocol {
    shared: Arc<Connections>,
    address: IpAddr,
    subject: Option<Subject>,
    channel: Channel,
    /// The next frame, if it had to be decrypted to learn its priority. Noise decrypts each message only once.
    decrypted: Option<Bytes>,
    opened: Instant,
    greeted: bool,
    /// The peer id of a client that has come by libp2p.
    peer: Option<Box<[u8]>>,
    /// The challenge to which the next frame must respond.
    challenge: Option<Box<[u8; NONCE_BYTES]>>,
    session: Arc<OnceLock<Arc<Session>>>,
    pipeline: Pipeline,
    /// The requests that wait for the client's rate.
    waiting: Option<Box<Waiting>>,
    refusals: RefusalBudget,
    /// Counts this connection against the client's fair share of the connections from its IP address.
    permit: Option<ClientPermit>,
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
    push: Option<Arc<WebPush>>,
    pub rates: Rates,
    waiting_room: WaitingRoom,
    pub room: Room,
    pub recipients: Arc<Recipients>,
    refused: Arc<RefusedSenders>,
    attachments: Arc<Attachments>,
    admission: Arc<Admission>,
    /// Counts the acknowledgments that are in the background.
    background_acks: Quota<AckShare>,
    /// Each HTTP post holds a read lock while its blob is stored, so that a drain can wait for all posts.
    posts: RwLock<()>,
}

impl MailboxProtocol {
    pub(super) fn new(shared: Arc<Connections>, address: IpAddr, subject: Option<Subject>, outbox: Outbox) -> Self {
        // The drain has not counted a connection that was still being admitted, and may have emptied the store by now.
        if shared.context.is_draining() {
            outbox.close(1012, "service restart");
        }
        let opened = Instant::now();
        let session = Arc::default();
        let channel = Channel::plain(outbox);
        Self {
            shared,
            address,
            subject,
            channel,
            decrypted: None,
            opened,
            greeted: false,
            peer: None,
            challenge: None,
            session,
            pipeline: Pipeline::default(),
            waiting: None,
            refusals: RefusalBudget::default(),
            permit: None,
        }
    }

    /// Handles a message. With `retry_after`, it is refused if it is new work.
    fn receive(&mut self, message: Incoming<'_>, retry_after: Option<Duration>) -> Step {
        let Some(session) = self.session.get() else {
            return if self.greeted { Step::Continue } else { self.handshake(message) };
        };
        if self.shared.is_blocked(session.who.key) {
            return Step::Close(BLOCKED.0, BLOCKED.1);
        }
        let frame = match (self.decrypted.take(), message) {
            (Some(frame), _) => Ok(Cow::Owned(frame)),
            (None, Incoming::Binary(message)) => self.channel.receive(message).ok_or(FrameRefusal::Undecryptable),
            (None, Incoming::Text(_)) => Err(FrameRefusal::Text),
        };
        match frame {
            Ok(frame) => self.shared.accept(session, &mut self.pipeline, &mut self.waiting, &frame, retry_after),
            Err(why) => self.shared.ignore_frame(session, &mut self.pipeline, &[], why),
        }
        match &self.waiting {
            Some(waiting) if self.shared.context.throttle.is_overdrawn() => Step::Wait(waiting.ended()),
            _ if self.pipeline.has_room() => Step::Continue,
            _ => Step::Wait(Box::pin(self.pipeline.wait_for_room())),
        }
    }

    /// Whether no request is left.
    fn is_settled(&self) -> bool {
        self.pipeline.is_settled() && self.waiting.is_none()
    }
}

impl Protocol for MailboxProtocol {
    fn on_message(&mut self, message: Incoming<'_>) -> Step {
        self.receive(message, None)
    }

    fn priority(&mut self, message: Incoming<'_>) -> Priority {
        self.priority_of(message)
    }

    fn on_excess(&mut self, message: Incoming<'_>, retry_after: Duration) -> Step {
        self.receive(message, Some(retry_after))
    }

    fn proceed(&mut self, context: &mut task::Context<'_>) {
        let Some(session) = self.session.get() else { return };
        self.shared.advance(session, &mut self.pipeline, &mut self.waiting, &mut self.refusals, context);
        self.pipeline.take_stored(session.blobs).for_each(|stored| self.shared.announce(Some(stored)));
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
            Some(session) if self.shared.is_blocked(session.who.key) => Step::Close(BLOCKED.0, BLOCKED.1),
            Some(_) if !self.is_settled() => Step::Continue,
            _ if is_draining => Step::Close(1012, "service restart"),
            Some(session) if session.idle() >= limits.idle_timeout => Step::Close(1000, "Idle timeout"),
            None if !self.greeted && self.opened.elapsed() >= limits.handshake_timeout => {
                self.reject(&[], HandshakeRefusal::Timeout)
            }
            _ => Step::Continue,
        }
    }

    fn rest(&self) -> Option<Rest> {
        let context = &self.shared.context;
        let session = self.session.get().filter(|_| self.is_settled())?;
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
        let mut waiting = self.waiting.take().filter(|waiting| !waiting.is_empty());
        if self.pipeline.is_idle() && waiting.is_none() {
            return;
        }
        // Requests are finished although the connection has closed.
        let (shared, session) = (self.shared.clone(), session.clone());
        let (mut pipeline, mut refusals) = (std::mem::take(&mut self.pipeline), std::mem::take(&mut self.refusals));
        if let Some(waiting) = &waiting {
            shared.waiting_room.leave(session.bucket, waiting);
        }
        self.shared.context.supervisor.spawn_quiet(async move {
            let _running = if waiting.is_some() { Some(shared.posts.read().await) } else { None };
            let finished = poll_fn(|context| {
                shared.advance(&session, &mut pipeline, &mut waiting, &mut refusals, context);
                if pipeline.is_idle() && waiting.is_none() { Poll::Ready(()) } else { Poll::Pending }
            });
            finished.await;
            shared.waiting_room.forget(session.bucket);
        });
    }
}

/// A message that a handler works on.
struct Request<'a> {
    session: &'a Arc<Session>,
    pipeline: &'a mut Pipeline,
    throttle: &'a Throttle,
    id: &'a str,
    /// Length of its frame.
    bytes: usize,
}

impl Request<'_> {
    /// Appends a blob to its mailbox's chain, if the client has chained it. Call this before any check that may refuse
    /// the blob, so that a refusal breaks the chain.
    fn chain(&mut self, recipient_id: &str, place: Option<Chain>) -> Option<Chained> {
        place.map(|place| self.pipeline.chains.append(MailboxKey::blobs(&names::lower_case(recipient_id)), place))
    }

    /// Adds the request to the connection's pipeline. With `exclusive`, no other request runs beside it.
    fn run(self, exclusive: bool, work: impl Future<Output = Outcome> + Send + 'static) {
        let account = self.session.channel.outbox.account();
        // The store makes a second copy of the contents.
        let (large, small) = if self.bytes > SMALL_BYTES { (2 * self.bytes, 0) } else { (0, 2 * self.bytes) };
        let memory = (account.charge(Direction::Incoming, large), self.throttle.begin(size_of_val(&work) + small));
        // The future takes kilobytes, which each wrapper around it would copy again.
        self.pipeline.push(exclusive, self.bytes, Box::pin(work).inspect(move |_| drop(memory)));
    }
}

impl Connections {
    pub fn new(
        parts: &Parts,
        access: Arc<AccessControl>,
        push: Option<Arc<WebPush>>,
        admission: Arc<Admission>,
        noise: Responder,
        require_noise: bool,
    ) -> Arc<Self> {
        let Parts { context, store, nodes, purges, acks, delivery, .. } = parts.clone();
        let (rates, waiting_room) = (Rates::new(&context), WaitingRoom::new(&context));
        let recipients = Recipients::new(context.clone(), access.clone(), store.records.clone());
        Arc::new(Self {
            access,
            noise,
            require_noise,
            context,
            store,
            nodes,
            purges,
            acks,
            delivery,
            push,
            rates,
            waiting_room,
            room: Room::new(parts),
            recipients,
            refused: parts.refused.clone(),
            attachments: parts.attachments.clone(),
            admission,
            background_acks: Quota::default(),
            posts: RwLock::default(),
        })
    }

    /// Answers the requests that have ended, and starts those whose wait is over. The others wake the task.
    fn advance(
        self: &Arc<Self>,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        waiting: &mut Option<Box<Waiting>>,
        refusals: &mut RefusalBudget,
        context: &mut task::Context<'_>,
    ) {
        loop {
            while let Poll::Ready(Some(outcome)) = pipeline.poll_next_unpin(context) {
                if outcome.is_charged {
                    refusals.charge(session);
                }
                self.answer(session, outcome);
            }
            if !self.resume(session, pipeline, waiting, context) {
                return;
            }
        }
    }

    /// Decodes a frame and adds its request to the connection's pipeline. The pipeline later yields the request's
    /// outcome, which goes to [`Self::answer`]. Returns a delay instead if the frame has to [wait](waiting).
    fn handle(
        self: &Arc<Self>,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        frame: &Bytes,
        retry_after: Option<Duration>,
    ) -> Option<Delay> {
        match self.decode(session, frame) {
            Ok(message) => {
                let delay = self.delay_of(session, frame.len(), &message.payload);
                if delay.is_some() {
                    return delay;
                }
                self.dispatch(session, pipeline, message, frame.len(), retry_after);
            }
            Err(why) => self.ignore_frame(session, pipeline, frame, why),
        }
        None
    }

    /// Passes a message from a frame of this many bytes to its handler.
    fn dispatch(
        self: &Arc<Self>,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        message: Message<'_>,
        bytes: usize,
        retry_after: Option<Duration>,
    ) {
        if acks::confirms_acks(&message.payload) {
            pipeline.wait_for_background();
        }
        let (throttle, is_new) = (&self.context.throttle, !overload::completes(message.payload.kind()));
        pipeline.one_at_a_time = if is_new { throttle.is_full() } else { throttle.is_overdrawn() };
        let mut request = Request { session, pipeline, throttle, id: &message.message_id, bytes };
        let chained = match &message.payload {
            ClientPayload::EncryptedUpdate(update) => request.chain(&update.recipient_id, update.chain),
            ClientPayload::AttachmentStore(chunk) => chunk.chain.map(|it| request.pipeline.chains.append(CHUNKS, it)),
            _ => None,
        };
        // The other clients have waited for both.
        if session.wants_answers() {
            if is_new && let Some(wait) = retry_after.or_else(|| self.lacks_memory(bytes, &message.payload)) {
                return self.shed(request, &message.payload, wait);
            }
            if let Err(limited) = self.rates.check(session, &message.payload) {
                return request.fail_with(limited.into());
            }
        }
        match message.payload {
            ClientPayload::EncryptedUpdate(update) => self.update(request, update, chained),
            ClientPayload::MulticastUpdate(update) => self.multicast(request, &update),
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
            ClientPayload::PushSubscribe(wanted) => self.set_subscription(request, Some(&wanted)),
            ClientPayload::PushUnsubscribe(_) => self.set_subscription(request, None),
            ClientPayload::RefuseSender(sender) => self.refuse_sender(request, &sender),
            ClientPayload::MuteSender(sender) => self.mute_sender(request, &sender),
            ClientPayload::AllowSender(sender) => self.allow_sender(request, &sender),
            ClientPayload::ListRefusedSenders(_) => self.list_refused_senders(request),
            ClientPayload::RoomQuery(query) => self.room_query(request, &query),
            ClientPayload::AttachmentStore(chunk) => self.store_chunk(request, chunk, chained),
            ClientPayload::AttachmentFinish(finish) => self.finish_attachment(request, finish),
            ClientPayload::AttachmentFetch(fetch) if session.channel.extensions.raw => self.fetch_chunk(request, fetch),
            ClientPayload::AttachmentRelease(release) => self.release_attachment(request, release),
            ClientPayload::AttachmentWithdraw(withdrawn) => self.withdraw_attachment(request, withdrawn),
            ClientPayload::Ping(_) if session.wants_answers() => request.pong(),
            ClientPayload::CatchUp(_) if session.wants_answers() => {
                request.pong();
                self.delivery.catch_up(session);
            }
            _ => self.ignore(request, FrameRefusal::Unexpected),
        }
    }

    fn is_blocked(&self, key: Option<PublicKey>) -> bool {
        key.is_some_and(|key| self.context.cluster.blocklist().has_key(&key.0))
    }

    fn decode<'a>(&self, session: &Session, frame: &'a Bytes) -> Result<Message<'a>, FrameRefusal> {
        if frame.len() > self.context.limits.max_message_size {
            return Err(FrameRefusal::Oversize);
        }
        let message = if session.channel.extensions.raw { Message::decode_raw(frame) } else { Message::decode(frame) };
        message.ok().filter(|message| message.message_id.len() <= MAX_NAME_BYTES).ok_or(FrameRefusal::Malformed)
    }
}
