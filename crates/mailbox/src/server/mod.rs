//! Handles frames and requests of other nodes of this cluster.

mod federation;
mod gathering;
mod resync;

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::Semaphore;

use self::gathering::Gathering;
use super::access::AccessControl;
use super::acks::Acks;
use super::attachments::Attachments;
use super::context::Context;
use super::delivery::Delivery;
use super::local_store::{LocalStore, Target};
use super::nodes::{Ack, AckResult, MAX_ACK_BATCH, Nodes, Remote, convert};
use super::offload::Offload;
use super::parts::Parts;
use super::purges::{Purges, Subject};
use super::refused_senders::RefusedSenders;
use super::session::Location;
use waystation_cluster::FrameHandler;
use waystation_cluster::links::MailboxHandler;
use waystation_cluster::links::pending_requests::busy;
use waystation_cluster::proto::{
    Done, MailAck, MailAcked, MailHeld, MailHolds, MailKnown, MailMark, MailMoved, MailMoving, MailPurge, MailWaiting,
    PullPage, PullRequest, frame::Body, reply,
};
use waystation_cluster::stall::Stalled;
use waystation_cluster::view::View;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_store::{MAX_MESSAGES, StoreError};

/// Maximum number of requests from other nodes that use the disk at a time; more are refused as busy.
const MAX_REQUESTS: usize = 4096;

/// Maximum number of mailboxes in one query: a session has two.
const MAX_MAILBOXES: usize = 16;

/// A query about more messages than this is large enough to run at once, without being [batched](gathering).
const MAX_GATHERED_MESSAGES: usize = 32;

pub struct Server {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    acks: Arc<Acks>,
    refused: Arc<RefusedSenders>,
    attachments: Arc<Attachments>,
    delivery: Arc<Delivery>,
    access: Arc<AccessControl>,
    offload: Arc<Offload>,
    permits: Arc<Semaphore>,
    /// Batches the queries for whether a mailbox has blobs in this store.
    holds: Gathering,
    /// Batches the queries for whether messages have been acknowledged.
    known: Gathering,
}

/// The server as the links call it. It has the `Arc`, because a request is answered by a task of its own.
struct Handler(Arc<Server>);

impl FrameHandler for Handler {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        let links = self.0.context.cluster.links.clone();
        match body {
            Body::MailInterest(interest) => {
                self.0.nodes.node_subscribes(from, interest);
                links.reply(from, ask, done(0));
            }
            Body::MailWaiting(waiting) => {
                // A node that is not in the view yet reports its blobs again once it is.
                let Some(store) = self.0.nodes.store_of(&from.node) else { return };
                let location = (store != self.0.context.cluster.store).then(|| Location::Store(store.clone()));
                if let Some(mailbox) = self.0.blob_waits(location.as_ref(), &waiting) {
                    self.0.nodes.notify_callers(&store, mailbox, || waiting);
                }
            }
            Body::MailNotice(notice) => {
                self.0.nodes.send_receipt_here(&notice);
                self.0.nodes.send_receipt_to_callers(&notice);
            }
            Body::MailCopies(copies) if copies.arrival_ms > 0 => {
                self.0.store.moves.arrivals_elsewhere.lock().insert(from.clone(), Millis(copies.arrival_ms));
                links.reply(from, ask, done(0));
            }
            body => {
                let (this, from) = (self.0.clone(), from.clone());
                self.0.spawn(
                    move |reply| links.reply(&from, ask, reply),
                    |reply| async move { this.answer_node(body, reply).await },
                );
            }
        }
    }

    fn stream_opened(&self, node: &NodeRun) {
        self.0.nodes.pending.forget_purges_of(node);
    }

    fn link_up(&self, node: &NodeRun) {
        self.0.nodes.store_of(&node.node).into_iter().for_each(|store| self.0.acks.send_owed_to(Target::Store(store)));
        self.0.attachments.link_up();
        self.0.delivery.retry_now.notify_waiters();
        self.0.offload.recover_soon();
        self.0.nodes.pending.link_up(Remote::Node(node.clone()));
    }

    fn view_changed(&self, before: &View, now: &View) {
        self.0.nodes.keep(|run| now.is_live(run));
        // A node may have died between storing a blob and announcing it, or before it applied a purge.
        for store in now.stores_that_lost_a_node(before) {
            if *store == self.0.context.cluster.store {
                self.0.delivery.look_for_missed();
                self.0.nodes.look_up_for_callers();
            } else if let Some(survivor) = now.node_of(store) {
                self.0.nodes.pending.link_up(Remote::Node(survivor.run.clone()));
            }
        }
    }
}

impl MailboxHandler for Server {
    fn pull(&self, store: Option<StoreId>, request: PullRequest) -> BoxFuture<'static, Result<PullPage, String>> {
        let nodes = self.nodes.clone();
        async move { nodes.serve_page(store.as_ref(), request).await }.boxed()
    }

    fn store_moved(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        let offload = self.offload.clone();
        async move { offload.receive_from_node(blobs).await }.boxed()
    }

    fn store_offered(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        let offload = self.offload.clone();
        async move { offload.place(blobs).await }.boxed()
    }
}

impl Server {
    pub fn new(parts: &Parts, access: Arc<AccessControl>, offload: Arc<Offload>) -> Arc<Self> {
        let Parts { context, store, nodes, purges, acks, refused, attachments, delivery, .. } = parts.clone();
        let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
        let [holds, known] = [1, 2].map(|statements| Gathering::new(&context.supervisor, statements));
        Arc::new(Self {
            context,
            store,
            nodes,
            purges,
            acks,
            refused,
            attachments,
            delivery,
            access,
            offload,
            permits,
            holds,
            known,
        })
    }

    /// Runs a request in its own task, so that it does not block the link. The task is given `reply` to send the reply.
    fn spawn<R: FnOnce(reply::Body), F: Future<Output = ()> + Send + 'static>(
        &self,
        reply: R,
        task: impl FnOnce(R) -> F,
    ) {
        match self.permits.clone().try_acquire_owned() {
            Ok(permit) => self.context.supervisor.spawn_quiet(task(reply).map(|()| drop(permit))),
            Err(_) => {
                self.context.metrics.drop_one("mailbox", "busy");
                reply(busy());
            }
        }
    }

    /// Answers a request from another node. If this node's database has stalled, the reply says so at once, so that the
    /// other node's clients are not kept waiting. A restored store gives the same reply until it is complete.
    async fn answer_node(&self, question: Body, reply: impl FnOnce(reply::Body)) {
        let cluster = &self.context.cluster;
        let is_ping = matches!(&question, Body::MailHolds(holds) if holds.mailboxes.is_empty());
        let reads = matches!(question, Body::MailHolds(_) | Body::MailKnown(_) | Body::MailHints(_)) && !is_ping;
        let writes = matches!(question, Body::MailMark(_) | Body::MailAck(_));
        if (reads || writes) && *self.store.is_merging.borrow() {
            return reply(Stalled { last_answer: Millis(0) }.into());
        }
        let answer = std::pin::pin!(async {
            let answer = match question {
                Body::MailKnown(known) => self.answer_known(&known).await,
                question => self.answer(question).await,
            };
            answer.unwrap_or_else(failed)
        });
        if reads {
            reply(cluster.unless_stalled(answer).await.unwrap_or_else(reply::Body::from));
        } else if writes {
            cluster.reply_unless_stalled(answer, reply).await;
        } else {
            reply(answer.await);
        }
    }

    /// Answers a request from this node's own store.
    async fn answer(&self, question: Body) -> Result<reply::Body, StoreError> {
        match question {
            Body::MailMark(mark) => self.answer_mark(mark).await,
            Body::MailAck(ack) => self.answer_ack(&ack).await,
            Body::MailHolds(holds) => self.answer_holds(&holds).await,
            Body::MailHints(hints) => self.delivery.answer_hints(&hints).await,
            Body::MailCopies(copies) => self.offload.answer_copies(&copies).await,
            Body::MailPurge(purge) => self.answer_purge(purge).await,
            Body::MailSender(request) => self.refused.ask_here(&request).await.map(reply::Body::MailSender),
            // A frame of a newer version.
            _ => {
                self.context.metrics.drop_one("mailbox", "unknown_frame");
                Ok(reply::Body::Failed("this is no question here".to_owned()))
            }
        }
    }

    /// Wakes this node's sessions of a mailbox, because another store, or its own (`None`), has blobs of it. Returns
    /// the mailbox.
    fn blob_waits(&self, at: Option<&Location>, waiting: &MailWaiting) -> Option<MailboxKey> {
        let mailbox = convert::mailbox_from(&waiting.mailbox)?;
        let position = waiting.place.as_ref().and_then(convert::position_from);
        let inline = waiting.attached.as_deref().zip(waiting.place.as_ref());
        match inline.and_then(|(blob, place)| convert::inline_from(blob.clone(), place)) {
            Some(inline) => self.delivery.wake_all_with(mailbox, at, &inline),
            None => self.delivery.wake_all(mailbox, at, position, waiting.late),
        }
        Some(mailbox)
    }

    async fn answer_ack(&self, ack: &MailAck) -> Result<reply::Body, StoreError> {
        let decoded = Ack::decode(ack).filter(|_| ack.further.len() < MAX_ACK_BATCH);
        let further: Option<Vec<_>> = ack.further.iter().copied().map(convert::message_from).collect();
        let Some((first, further)) = decoded.zip(further) else { return Ok(malformed()) };
        if self.acks.is_void(first.author).await? {
            return Ok(done(0));
        }
        let acknowledge = |message| self.acks.acknowledge(Ack { message, ..first });
        if further.is_empty() {
            return Ok(ack_reply(acknowledge(first.message).await?));
        }
        // Use `join_all`, not `try_join_all`: one failure must not cancel the other acknowledgments after they have
        // deleted their blobs but before they have sent their receipts.
        let results = join_all(std::iter::once(first.message).chain(further).map(acknowledge)).await;
        let results = results.into_iter().map(|result| result.map(Done::from)).collect::<Result<_, _>>()?;
        Ok(reply::Body::MailAcked(MailAcked { results }))
    }

    async fn answer_purge(&self, purge: MailPurge) -> Result<reply::Body, StoreError> {
        if Subject::of(&purge).is_none() {
            return Ok(reply::Body::Done(Done { count: self.purges.time_for(&purge).await?.0, yes: false }));
        }
        let purged = self.purges.apply(&purge).await?;
        let answer = Done { count: purged.deleted, yes: purge.released && !purged.is_safe };
        if purge.pass_on {
            self.purges.pass_on(purge);
        }
        Ok(reply::Body::Done(answer))
    }

    async fn answer_holds(&self, holds: &MailHolds) -> Result<reply::Body, StoreError> {
        let (store, mailboxes) = (self.store.clone(), decode_holds(holds));
        let held = match mailboxes.first().copied() {
            Some(first) if self.context.cluster.is_one_database_of_several_stores() => {
                self.holds.run(first, async move { store.with_blobs(&mailboxes).await }.boxed()).await?
            }
            _ => store.with_blobs_or_unlist(&mailboxes).await?,
        };
        Ok(reply::Body::MailHeld(MailHeld { mailboxes: convert::mailboxes(&held), ..MailHeld::default() }))
    }

    async fn answer_mark(&self, mark: MailMark) -> Result<reply::Body, StoreError> {
        let Some(mailbox) = convert::mailbox_from(&mark.mailbox) else { return Ok(malformed()) };
        self.acks.mark_delivered(mailbox, convert::messages_from(&mark.messages)).await?;
        Ok(done(0))
    }

    async fn answer_known(&self, known: &MailKnown) -> Result<reply::Body, StoreError> {
        let Some((mailbox, messages)) = decode_known(known) else { return Ok(malformed()) };
        let acks = self.acks.clone();
        let known = match self.context.cluster.is_store_shared() && messages.len() <= MAX_GATHERED_MESSAGES {
            true => self.known.run(mailbox, async move { acks.look_up_each(mailbox, messages).await }.boxed()).await?,
            false => acks.look_up_here(mailbox, messages).await?,
        };
        Ok(reply::Body::MailDone(known.into()))
    }
}

fn decode_holds(holds: &MailHolds) -> Vec<MailboxKey> {
    convert::mailboxes_from(&holds.mailboxes).take(MAX_MAILBOXES).collect()
}

fn decode_known(known: &MailKnown) -> Option<(MailboxKey, Vec<MessageKey>)> {
    let mut messages = convert::messages_from(&known.messages);
    messages.truncate(MAX_MESSAGES);
    Some((convert::mailbox_from(&known.mailbox)?, messages))
}

fn done(count: u64) -> reply::Body {
    reply::Body::Done(Done { count, yes: false })
}

fn ack_reply(result: AckResult) -> reply::Body {
    reply::Body::Done(result.into())
}

fn failed(error: StoreError) -> reply::Body {
    reply::Body::Failed(error.to_string())
}

fn malformed() -> reply::Body {
    reply::Body::Failed("no mailbox, or no message".to_owned())
}
