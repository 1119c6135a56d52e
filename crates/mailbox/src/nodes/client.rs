//! Requests to other nodes and federated clusters.

use std::time::Duration;

use super::{Nodes, Remote, convert};
use crate::author;
use crate::session::{Holder, Location, PendingAck, Receipts, Session};
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_cluster::proto::{Done, MailAck, MailAuthor, MailMark, PullPage, PullRequest, frame::Body, reply};
use waystation_cluster::roll::{Roll, Whom};
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::{MailboxKey, MessageKey};

/// Timeout for another node of this cluster. Its blobs are delivered later.
pub const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a federated cluster.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(4);

impl Nodes {
    /// Sends a frame to another node, a federated cluster as a whole, or a caller.
    pub fn send(&self, to: &Remote, body: Body) -> Result<(), LinkRefused> {
        self.send_about(to, &self.context.cluster.store, body)
    }

    /// Sends a frame about a store of this cluster. Only callers are told which one: to all others, a frame is about
    /// that of its sender.
    pub fn send_about(&self, to: &Remote, store: &StoreId, body: Body) -> Result<(), LinkRefused> {
        let federation = || self.context.federation().ok_or(LinkRefused::Gone);
        match to {
            Remote::Node(run) => self.context.cluster.links.send(run, body),
            Remote::Cluster(cluster) => federation()?.send(cluster, None, body),
            Remote::Caller(caller) => federation()?.notify(*caller, store, body),
        }
    }

    /// Sends a request to another node, or to a federated cluster as a whole.
    pub async fn ask(&self, to: &Remote, body: Body) -> Result<reply::Body, AskError> {
        self.ask_store(to, None, body).await
    }

    /// Sends a request to several stores or federated clusters.
    pub async fn ask_all(&self, whom: Whom<'_>, body: &Body) -> Roll<reply::Body> {
        self.context.cluster.roll.call(whom, |to| async move { self.ask(&to, body.clone()).await }).await
    }

    /// Sends a request. `store`: the store of a federated cluster that it is for.
    pub async fn ask_store(&self, to: &Remote, store: Option<&StoreId>, body: Body) -> Result<reply::Body, AskError> {
        match to {
            Remote::Node(run) => self.context.cluster.links.ask(run, body, NODE_TIMEOUT).await,
            Remote::Cluster(cluster) => {
                let federation = self.context.federation().ok_or(LinkRefused::Gone)?;
                federation.ask(cluster, store, body, CLUSTER_TIMEOUT).await
            }
            Remote::Caller(_) => Err(LinkRefused::Gone.into()),
        }
    }

    /// Asks another node, or a store of a federated cluster, for a page of blobs.
    pub async fn ask_for_page(&self, to: &Remote, store: &StoreId, request: PullRequest) -> Result<PullPage, AskError> {
        match to {
            Remote::Node(run) => self.context.cluster.links.pull(run, request, NODE_TIMEOUT).await,
            Remote::Cluster(cluster) => {
                let federation = self.context.federation().ok_or(LinkRefused::Gone)?;
                federation.pull(cluster, store, request, CLUSTER_TIMEOUT).await
            }
            Remote::Caller(_) => Err(LinkRefused::Gone.into()),
        }
    }

    /// Returns another holder of a session's blobs, and how to reach it; `None` if it is not live.
    pub fn holder(&self, session: &Session, holder: Holder) -> Option<(Remote, StoreId)> {
        let location = session.delivery.lock().location(holder)?;
        self.route_to(location)
    }

    /// Returns whom to ask for another store; `None` if the store has no live node.
    pub fn route_to(&self, location: Location) -> Option<(Remote, StoreId)> {
        match location {
            Location::Store(store) => Some((Remote::Node(self.node_of(&store)?), store)),
            Location::Federated(cluster, store) => Some((Remote::Cluster(cluster), store)),
        }
    }

    pub(super) async fn ask_holder(
        &self,
        session: &Session,
        holder: Holder,
        body: Body,
    ) -> Result<reply::Body, AskError> {
        let (to, store) = self.holder(session, holder).ok_or(LinkRefused::Gone)?;
        self.ask_store(&to, Some(&store), body).await
    }

    /// Marks blobs as delivered at another holder, which sends receipts to their senders.
    pub async fn mark_delivered(
        &self,
        session: &Session,
        holder: Holder,
        messages: &[MessageKey],
    ) -> Result<(), AskError> {
        self.ask_holder(session, holder, marks(session, messages)).await.map(drop)
    }

    /// Like [`Nodes::mark_delivered`] at a node of this cluster, without asking for an answer.
    pub fn send_marks(&self, session: &Session, holder: Holder, messages: &[MessageKey]) -> Result<(), LinkRefused> {
        let (to, _) = self.holder(session, holder).ok_or(LinkRefused::Gone)?;
        self.send(&to, marks(session, messages))
    }

    /// Deletes a message at another holder, and returns the result; `None` if it does not answer.
    pub async fn acknowledge_at(&self, session: &Session, holder: Holder, pending: PendingAck) -> Option<AckResult> {
        let queue = session.delivery.lock().ack_queue(holder);
        match queue {
            Some(queue) => self.acknowledge_in_turn(session, holder, &queue, pending).await,
            None => ack_result(self.ask_holder(session, holder, Body::MailAck(ack_of(session, pending)?)).await).ok(),
        }
    }

    /// Deletes a message in other stores, or in the federated clusters.
    pub async fn acknowledge_in(&self, whom: Whom<'_>, ack: Ack<'_>) -> Roll<AckResult> {
        self.context.cluster.roll.call(whom, |to| async move { ack_result(self.ask(&to, ack.request()).await) }).await
    }

    /// Deletes a message in all other stores of this cluster and, if none of them knew it, at all federated
    /// clusters.
    pub async fn acknowledge_everywhere(&self, ack: Ack<'_>) -> Roll<AckResult> {
        let mut roll = self.acknowledge_in(Whom::Stores, ack).await;
        if !AckResult::of(&roll).is_known() {
            let regions = roll.add_missing(self.acknowledge_in(Whom::Regions, ack).await);
            roll.answered.extend(regions);
        }
        roll
    }
}

/// An acknowledgment, as a store applies it.
#[derive(Clone, Copy)]
pub struct Ack<'a> {
    pub mailbox: MailboxKey,
    pub message: MessageKey,
    /// Receipts that the sender may get for it.
    pub receipts: Receipts,
    pub author: Option<&'a MailAuthor>,
}

impl<'a> Ack<'a> {
    /// Completes a session's acknowledgment with its mailbox and its [author].
    pub fn new(mailbox: MailboxKey, pending: PendingAck, author: Option<&'a MailAuthor>) -> Self {
        Self { mailbox, message: pending.message, receipts: pending.receipts, author }
    }

    /// Returns the request that has another store apply it.
    pub fn request(self) -> Body {
        Body::MailAck(self.encode())
    }

    pub fn encode(self) -> MailAck {
        MailAck {
            mailbox: convert::mailbox(&self.mailbox),
            message: convert::message(self.message),
            quiet: self.receipts == Receipts::None,
            received: self.receipts == Receipts::Received,
            author: self.author.cloned(),
            further: Vec::new(),
        }
    }

    pub fn decode(ack: &'a MailAck) -> Option<Self> {
        let receipts = match ack {
            MailAck { quiet: true, .. } => Receipts::None,
            MailAck { received: true, .. } => Receipts::Received,
            MailAck { .. } => Receipts::Delivered,
        };
        let (mailbox, message) = (convert::mailbox_from(&ack.mailbox)?, convert::message_from(ack.message)?);
        Some(Self { mailbox, message, receipts, author: ack.author.as_ref() })
    }
}

/// Result of an acknowledgment on one node, or on several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AckResult {
    pub deleted: u64,
    /// Whether a tombstone of the message exists there.
    pub has_tombstone: bool,
}

impl AckResult {
    /// Adds up the answers in a roll.
    pub fn of(roll: &Roll<Self>) -> Self {
        roll.answers().copied().fold(Self::default(), Self::and)
    }

    pub fn and(self, other: Self) -> Self {
        Self { deleted: self.deleted + other.deleted, has_tombstone: self.has_tombstone || other.has_tombstone }
    }

    /// Whether any node knew the message.
    pub fn is_known(self) -> bool {
        self.deleted > 0 || self.has_tombstone
    }
}

impl From<Done> for AckResult {
    fn from(done: Done) -> Self {
        Self { deleted: done.count, has_tombstone: done.yes }
    }
}

impl From<AckResult> for Done {
    fn from(result: AckResult) -> Self {
        Self { count: result.deleted, yes: result.has_tombstone }
    }
}

fn marks(session: &Session, messages: &[MessageKey]) -> Body {
    Body::MailMark(MailMark { mailbox: convert::mailbox(&session.blobs), messages: convert::messages(messages) })
}

/// Encodes an acknowledgment of a session; `None` if it has no such mailbox.
pub(super) fn ack_of(session: &Session, ack: PendingAck) -> Option<MailAck> {
    Some(Ack::new(session.mailbox(ack.kind)?, ack, author::of(session, ack.kind).as_ref()).encode())
}

/// Decodes the reply to an acknowledgment.
pub fn ack_result(reply: Result<reply::Body, AskError>) -> Result<AckResult, AskError> {
    expect_done(reply?).map(AckResult::from)
}

/// Decodes the reply to a request that must be answered with [`Done`].
pub fn expect_done(reply: reply::Body) -> Result<Done, AskError> {
    match reply {
        reply::Body::Done(done) => Ok(done),
        _ => Err(unexpected_reply()),
    }
}

/// Returns the error for a reply of another type than its request calls for.
pub fn unexpected_reply() -> AskError {
    AskError::Failed("it says something else".to_owned())
}
