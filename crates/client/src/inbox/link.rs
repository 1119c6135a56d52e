//! The connection of an inbox, through reconnects, with the acknowledgments and the requests that go over it.

use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep_until};

use super::event::Capacity;
use crate::acknowledgments::Acknowledgments;
use crate::dialer::{Dialer, Dialing};
use crate::error::{ClientError, Error};
use crate::requests::Requests;
use crate::session::Session;
use crate::transfers::Transfers;
use waystation_crypto::identity::ClientId;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::BlobId;
use waystation_wire::attachment::AttachmentId;
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::payload::{CatchUp, ClientPayload};
use waystation_wire::vauchi::reply::Reply;

/// How long the release of an acknowledged attachment is tried. After that, the file is left to expire.
const RELEASE_PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Link {
    pub(super) dialer: Dialer,
    session: Option<Session>,
    dialing: Option<Dialing>,
    pub(super) acknowledgments: Acknowledgments,
    pub(super) requests: Requests,
    /// Ends when the relay's rate limit allows the next request.
    pause: Option<Pin<Box<Sleep>>>,
    transfers: Transfers,
    /// The releases of attachments, each of which returns the blobs of its pointer.
    releases: JoinSet<BTreeSet<BlobId>>,
    /// Whether the relay owes this connection the end of a backlog, or the rest of a blob.
    is_end_owed: bool,
    is_part_owed: bool,
}

impl Link {
    pub(super) fn new(dialer: Dialer, transfers: Transfers) -> Self {
        Self {
            dialer,
            session: None,
            dialing: None,
            acknowledgments: Acknowledgments::default(),
            requests: Requests::default(),
            pause: None,
            transfers,
            releases: JoinSet::new(),
            is_end_owed: false,
            is_part_owed: false,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.session.is_some()
    }

    pub(super) fn needs_dialing(&self) -> bool {
        self.session.is_none() && self.dialing.is_none()
    }

    /// Whether the relay has confirmed all acknowledgments.
    pub(super) fn is_settled(&self) -> bool {
        self.acknowledgments.are_confirmed() && self.releases.is_empty()
    }

    /// Returns the time by the relay's clock at which the connection has opened.
    pub(super) fn opened_at(&self) -> Option<Millis> {
        self.session.as_ref()?.terms.server_time_ms.map(Millis)
    }

    pub(super) fn capacity(&self) -> Capacity {
        let terms = self.session.as_ref().map(|session| &session.terms);
        let lowest = |limits: Option<[Option<usize>; 2]>| limits.into_iter().flatten().flatten().min();
        Capacity {
            bytes: lowest(terms.map(|terms| [terms.sender_bytes, terms.mailbox_bytes])).unwrap_or(usize::MAX),
            blobs: lowest(terms.map(|terms| [terms.sender_blobs, terms.mailbox_blobs])).unwrap_or(usize::MAX),
        }
    }

    pub(super) fn dial(&mut self, wishes: Handshake<'static>) {
        self.is_end_owed = true;
        self.is_part_owed = false;
        self.acknowledgments.repeat_unconfirmed();
        self.requests.repeat_unanswered();
        self.dialing = Some(self.dialer.dial(wishes));
    }

    /// Gives up the connection, or the attempt to open one.
    pub(super) fn hang_up(&mut self) -> Option<Session> {
        self.dialing = None;
        self.session.take()
    }

    /// Turns to the next node after a failure. Fails if the client gives up.
    pub(super) fn disconnect(&mut self, error: &ClientError) -> Result<(), Error> {
        self.session.take().map_or(Ok(()), |_| self.dialer.lost(error))
    }

    /// Makes sure that the end of a backlog is still to come.
    pub(super) fn catch_up(&mut self) -> Result<(), Error> {
        let Some(session) = self.session.as_mut().filter(|_| !self.is_end_owed) else { return Ok(()) };
        self.is_end_owed = true;
        session.send("catch-up", ClientPayload::CatchUp(CatchUp {})).or_else(|error| self.disconnect(&error))
    }

    /// Releases an attachment, and only then acknowledges its pointer, which alone would remind a later run.
    pub(super) fn release(&mut self, owner: ClientId, id: AttachmentId, pointer: BTreeSet<BlobId>) {
        let transfers = self.transfers.clone();
        let observer = self.dialer.options.observer.clone();
        self.releases.spawn(async move {
            if let Err(error) = transfers.release(owner, id, RELEASE_PATIENCE).await {
                observer.warn(&format!("the relay keeps an attachment until it expires: {error}"));
            }
            pointer
        });
    }

    /// Writes the acknowledgments now, as far as that is possible without a wait.
    pub(super) fn flush(&mut self) {
        // If the connection has failed, the next read says so.
        if let Some(session) = self.session.as_mut().filter(|_| self.acknowledgments.has_unsent()) {
            drop(self.acknowledgments.send(session).and_then(|()| session.write_now()));
        }
    }

    /// Waits for the next message of the node. Yields [`Reply::Other`] when a connection has opened or broken.
    pub(super) fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, Error>> {
        if self.session.is_none() {
            let session = ready!(pin!(self.dialer.dialed(&mut self.dialing)).poll(context))?;
            self.session = Some(session);
            return Poll::Ready(Ok(Reply::Other));
        }
        let reply = ready!(self.poll_session(context)).and_then(|reply| self.note(reply));
        Poll::Ready(reply.or_else(|error| self.disconnect(&error).map(|()| Reply::Other)))
    }

    /// Keeps the acknowledgments and the requests moving while it waits for a reply.
    fn poll_session(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, ClientError>> {
        while let Poll::Ready(Some(blobs)) = self.releases.poll_join_next(context) {
            self.acknowledgments.add(blobs.unwrap_or_default());
        }
        let Some(session) = &mut self.session else { return Poll::Ready(Ok(Reply::Other)) };
        self.requests.send(session)?;
        let is_owed = self.is_end_owed || self.is_part_owed || self.requests.is_in_flight;
        session.expect_answer(is_owed || !self.acknowledgments.are_confirmed());
        // What has arrived goes first, so that its acknowledgments share the write.
        let may_wait = self.acknowledgments.has_unsent() && !self.acknowledgments.are_due();
        if may_wait && let Poll::Ready(reply) = session.poll_next(context) {
            return Poll::Ready(reply);
        }
        self.acknowledgments.send(session)?;
        if let Poll::Ready(reply) = session.poll_next(context) {
            return Poll::Ready(reply);
        }
        self.pause = self.requests.paused_until.map(|until| Box::pin(sleep_until(until)));
        self.pause.as_mut().map_or(Poll::Pending, |pause| pause.poll_unpin(context).map(|()| Ok(Reply::Other)))
    }

    /// Takes from a reply what concerns the connection.
    fn note(&mut self, reply: Reply) -> Result<Reply, ClientError> {
        let reply = self.requests.take(reply);
        match &reply {
            Reply::Answer { refusal: Some(refusal), .. } => return Err(ClientError::Denied(refusal.reason.clone())),
            Reply::Pong(id) => self.acknowledgments.confirm(id),
            Reply::Delivery(part) => self.is_part_owed = part.offset.saturating_add(part.data.len()) < part.total,
            Reply::CaughtUp { .. } => {
                self.is_end_owed = false;
                self.dialer.progressed();
            }
            _ => {}
        }
        Ok(reply)
    }
}
