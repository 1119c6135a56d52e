//! The requests that a recipient makes over the connection on which it receives: replies, and changes to the list of
//! senders whom it refuses.
//!
//! One frame is in flight at a time, which keeps the order and makes it simple to obey the rate limit. An unanswered
//! frame is repeated on the next connection.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use tokio::time::Instant;

use super::assembly::Message;
use super::dialer::Dialer;
use super::error::ClientError;
use super::reasons::explain;
use super::session::Session;
use super::stores::Stores;
use super::upload::Cut;
use waystation_crypto::identity::{ClientId, Identity};
use waystation_domain::digest;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{Chunk, Kind, MessageId, Sealer};
use waystation_wire::vauchi::extensions::RefusedSender;
use waystation_wire::vauchi::payload::{AllowSender, ClientPayload, EncryptedUpdate, ListRefusedSenders, RefuseSender};
use waystation_wire::vauchi::reply::{Refusal, Reply, Terms};

/// The message id of the requests that store no blob.
const REQUEST_ID: &str = "request";

/// Something that a recipient asks of the relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Sends a message. [`Request::reply`] makes one.
    Send {
        /// The recipient.
        to: ClientId,
        /// The id under which the recipient gets it.
        id: MessageId,
        /// The contents.
        data: Bytes,
    },
    /// Refuses the sender of a waiting blob. The id is that sender's, if the blob could be decrypted.
    Refuse(BlobId, Option<ClientId>),
    /// Undoes the refusal that has this id in the list, or this id of a sender.
    Allow(String),
    /// Lists the refused senders.
    List,
}

impl Request {
    /// Returns a reply to a message. Its id follows from the message and the contents, so if the message is handled a
    /// second time with the same result, the relay and the recipient take the second reply for a duplicate.
    #[must_use]
    pub fn reply(message: &Message, data: Bytes) -> Self {
        let mut stream = [0; 16];
        stream.copy_from_slice(&digest(&[b"reply", &message.id.stream, &data])[..16]);
        Self::Send { to: message.from, id: MessageId { stream, sequence: message.id.sequence }, data }
    }
}

/// A request that has ended, with the list if it has asked for that, or else with the cause of its failure.
pub type Answer = (Request, Result<Vec<RefusedSender>, String>);

/// The requests that have not ended, oldest first.
#[derive(Debug, Default)]
pub(super) struct Requests {
    queue: VecDeque<Request>,
    /// The stores that the oldest request has met, and the number of the current session's once it is known.
    stores: Stores,
    store: Option<usize>,
    /// The bytes of the oldest request's message that each store has confirmed.
    stored_bytes: HashMap<usize, usize>,
    /// The id of the unanswered frame, and the end of its chunk.
    in_flight: Option<(String, usize)>,
    /// The end of the wait for the relay's rate limit.
    pub(super) paused_until: Option<Instant>,
    /// The answer that the caller has yet to take.
    pub(super) answer: Option<Answer>,
}

impl Requests {
    pub(super) fn add(&mut self, request: Request) {
        self.queue.push_back(request);
    }

    /// Prepares for a new session, which has to repeat the unanswered frame.
    pub(super) fn repeat_unanswered(&mut self) {
        (self.in_flight, self.store) = (None, None);
    }

    /// Queues the next frame, unless one is unanswered or the rate limit says to wait.
    pub(super) fn send(&mut self, session: &mut Session, dialer: &Dialer) -> Result<(), ClientError> {
        self.paused_until.take_if(|until| *until <= Instant::now());
        let is_free = self.in_flight.is_none() && self.paused_until.is_none() && self.answer.is_none();
        let Some(request) = self.queue.front().filter(|_| is_free) else { return Ok(()) };
        let store = self.store.map_or_else(|| self.stores.number(session.terms.store_id.as_deref(), dialer.node()), Ok);
        let next = store.and_then(|store| {
            self.store = Some(store);
            frame(request, self.stored_bytes.get(&store).copied().unwrap_or(0), &session.terms, &dialer.identity)
        });
        match next {
            Ok((id, end, payload)) => {
                session.send(&id, payload)?;
                self.in_flight = Some((id, end));
            }
            Err(cause) => self.end(Err(cause)),
        }
        Ok(())
    }

    /// Takes a message of the relay if it answers the frame in flight, and returns any other.
    pub(super) fn take(&mut self, reply: Reply) -> Reply {
        let Some((id, end)) = &self.in_flight else { return reply };
        match reply {
            Reply::RefusedSenders(senders) => self.end(Ok(senders)),
            Reply::Answer { message_id, refusal } if message_id == *id => match (self.queue.front(), refusal) {
                (Some(Request::Send { data, .. }), None) if *end < data.len() => {
                    self.stored_bytes.extend(self.store.map(|store| (store, *end)));
                }
                (_, None) => self.end(Ok(Vec::new())),
                (_, Some(Refusal { reason, retry_after: Some(wait) })) if reason == "rate_limited" => {
                    self.paused_until = Some(Instant::now() + wait);
                }
                (_, Some(Refusal { reason, .. })) => self.end(Err(explain(&reason))),
            },
            other => return other,
        }
        self.in_flight = None;
        Reply::Other
    }

    fn end(&mut self, result: Result<Vec<RefusedSender>, String>) {
        (self.stores, self.store, self.stored_bytes) = Default::default();
        self.answer = self.queue.pop_front().map(|request| (request, result));
    }
}

/// Returns the id of a request's next frame, the end of its chunk if it has one, and its payload.
fn frame(
    request: &Request,
    offset: usize,
    terms: &Terms,
    identity: &Identity,
) -> Result<(String, usize, ClientPayload<'static>), String> {
    let payload = match request {
        Request::Send { to, id, data } => {
            let (cut, total) = (Cut::new(terms, 1), data.len());
            cut.check_fits(total, terms)?;
            let data = data.slice(offset..total.min(offset + cut.chunk_bytes));
            let (frame_id, end) = (format!("{id}-{offset}-{}", data.len()), offset + data.len());
            let sealer = Sealer::new(identity, *to).map_err(|error| error.to_string())?;
            let ciphertext = sealer.seal(&Chunk { kind: Kind::Message, id: *id, total, offset, data }).into();
            let update = EncryptedUpdate { recipient_id: to.to_string().into(), ciphertext, ..Default::default() };
            return Ok((frame_id, end, ClientPayload::EncryptedUpdate(update)));
        }
        Request::Refuse(blob, from) => ClientPayload::RefuseSender(RefuseSender {
            blob_id: blob.to_string().into(),
            sender_id: from.map(|from| from.to_string().into()),
        }),
        Request::Allow(id) => ClientPayload::AllowSender(AllowSender { id: id.clone().into() }),
        Request::List => ClientPayload::ListRefusedSenders(ListRefusedSenders {}),
    };
    Ok((REQUEST_ID.to_owned(), 0, payload))
}
