//! The requests with which a recipient changes the list of senders whom it refuses, over the connection on which it
//! receives.
//!
//! One is in flight at a time, which keeps the order and makes it simple to obey the rate limit. An unanswered request
//! is repeated on the next connection.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::error::{About, ClientError, Error, Refusal};
use super::reasons::Reason;
use super::session::Session;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::vauchi::extensions::RefusedSender;
use waystation_wire::vauchi::payload::{AllowSender, ClientPayload, ListRefusedSenders, RefuseSender};
use waystation_wire::vauchi::reply::Reply;

/// The message id of every request.
const REQUEST_ID: &str = "request";

/// Something that a recipient asks of the relay.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Refuses the sender of a waiting blob. The id is that sender's, if the blob could be decrypted.
    Refuse(BlobId, Option<ClientId>),
    /// Like [`Self::Refuse`], but if the sender had a token, it refuses all keys of that user.
    RefuseUser(BlobId, Option<ClientId>),
    /// Undoes the refusal that has this id in the list, or this id of a sender.
    Allow(String),
    /// Lists the refused senders.
    List,
}

impl Request {
    fn payload(&self) -> ClientPayload<'_> {
        match self {
            Self::Refuse(blob, from) | Self::RefuseUser(blob, from) => ClientPayload::RefuseSender(RefuseSender {
                blob_id: blob.to_string().into(),
                sender_id: from.map(|from| from.to_string().into()),
                whole_user: matches!(self, Self::RefuseUser(..)),
            }),
            Self::Allow(id) => ClientPayload::AllowSender(AllowSender { id: id.into() }),
            Self::List => ClientPayload::ListRefusedSenders(ListRefusedSenders {}),
        }
    }
}

/// A request that has ended, with the list if it has asked for that.
pub type Answer = (Request, Result<Vec<RefusedSender>, Error>);

/// The requests that have not ended, oldest first.
#[derive(Debug, Default)]
pub(super) struct Requests {
    queue: VecDeque<Request>,
    pub(super) is_in_flight: bool,
    /// The end of the wait for the relay's rate limit.
    pub(super) paused_until: Option<Instant>,
    /// The answer that the caller has yet to take.
    pub(super) answer: Option<Answer>,
}

impl Requests {
    pub(super) fn add(&mut self, request: Request) {
        self.queue.push_back(request);
    }

    /// Prepares for a new session, which has to repeat the unanswered request.
    pub(super) fn repeat_unanswered(&mut self) {
        self.is_in_flight = false;
    }

    /// Queues the next request, unless one is unanswered or the rate limit says to wait.
    pub(super) fn send(&mut self, session: &mut Session) -> Result<(), ClientError> {
        self.paused_until.take_if(|until| *until <= Instant::now());
        let is_free = !self.is_in_flight && self.paused_until.is_none() && self.answer.is_none();
        let Some(request) = self.queue.front().filter(|_| is_free) else { return Ok(()) };
        self.is_in_flight = true;
        session.send(REQUEST_ID, request.payload())
    }

    /// Takes a message of the relay if it answers the request in flight, and returns any other.
    pub(super) fn take(&mut self, reply: Reply) -> Reply {
        match reply {
            _ if !self.is_in_flight => return reply,
            Reply::RefusedSenders(senders) => self.end(Ok(senders)),
            Reply::Answer { message_id, refusal } if message_id == REQUEST_ID => match refusal {
                None => self.end(Ok(Vec::new())),
                Some(refusal) => match refusal.retry_after.filter(|_| refusal.reason == Reason::RateLimited.name()) {
                    Some(wait) => self.paused_until = Some(Instant::now() + wait),
                    None => self.end(Err(Error::Refused(Refusal::new(&refusal, About::Message)))),
                },
            },
            other => return other,
        }
        self.is_in_flight = false;
        Reply::Other
    }

    fn end(&mut self, result: Result<Vec<RefusedSender>, Error>) {
        self.answer = self.queue.pop_front().map(|request| (request, result));
    }
}
