//! Offers a vault's answer to the other nodes and clusters, one of which may have its request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use tokio::time::Instant;

use waystation_cluster::links::AskError;
use waystation_cluster::proto::{Done, ForwardAnswer, frame::Body, reply};
use waystation_domain::ids::{NodeRun, RequestId};

use super::frames;
use super::state::AnswerVerdict;
use super::vaults::{MAX_STRAYS, Vaults};

/// How long an answer is offered again while some do not reply: until a dead node has left the view.
pub const OFFER_TIMEOUT: Duration = Duration::from_secs(4);

/// The pause before an answer is offered again.
pub const OFFER_PAUSE: Duration = Duration::from_millis(250);

/// Most hops of an offer: a frame is forwarded once inside a cluster.
const MAX_HOPS: u32 = 1;

/// How long another node may take to say whether it has taken an answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The replies to an offer.
#[derive(Debug, Default, Clone, Copy)]
pub struct Replies {
    /// A node knows the request, and has the answer now.
    pub is_known: bool,
    /// That node has told all others that need the answer.
    pub is_settled: bool,
    /// A node or cluster has not replied.
    pub is_silent: bool,
}

impl Replies {
    pub fn add(&mut self, reply: Result<reply::Body, AskError>) {
        match reply {
            Ok(reply::Body::Done(done)) => {
                self.is_known |= done.yes;
                self.is_settled |= done.count > 0;
            }
            // A cluster that takes no offers would not take a second one either.
            Ok(_) | Err(AskError::Failed(_)) => {}
            Err(_) => self.is_silent = true,
        }
    }

    /// Adds replies until one settles the answer.
    async fn collect(&mut self, mut replies: impl Stream<Item = Result<reply::Body, AskError>> + Unpin) {
        while !self.is_settled
            && let Some(reply) = replies.next().await
        {
            self.add(reply);
        }
    }
}

impl Vaults {
    /// Handles an offer at this node.
    pub fn handle_offer(self: &Arc<Self>, offer: &ForwardAnswer) -> Done {
        let request = RequestId::from(offer.request_id.as_str());
        let frame = frames::text(offer.frame.clone()).filter(|_| offer.hops <= MAX_HOPS);
        let verdict = frame.and_then(|frame| {
            self.with_known(&offer.vault_id, |state, context| match frames::id_from(offer.record_id.as_ref()) {
                Some(id) => {
                    state.handle_answer(&request, id, frame, context);
                    if state.is_known(&request, id) { AnswerVerdict::Stray } else { AnswerVerdict::Unknown }
                }
                None if offer.is_last_resort => state.take_answer(&request, frame, context),
                None => state.handle_vault_answer(&request, frame, context),
            })
        });
        // An answer may end with a node that is about to exit, so the sender has to look further.
        let verdict = verdict.filter(|_| !self.context.is_leaving.load(Ordering::Relaxed));
        let is_stored = verdict == Some(AnswerVerdict::Stored);
        Done { yes: is_stored || verdict == Some(AnswerVerdict::Stray), count: u64::from(is_stored) }
    }

    /// Offers an answer to the node that should have its request.
    pub async fn offer_to(&self, node: &NodeRun, offer: &ForwardAnswer) -> Replies {
        let mut replies = Replies::default();
        replies.add(self.context.cluster.links.ask(node, Body::ForwardAnswer(offer.clone()), NODE_TIMEOUT).await);
        replies
    }

    /// Offers an answer to all nodes of this cluster, this one first.
    pub async fn offer_in_cluster(self: &Arc<Self>, offer: &ForwardAnswer) -> Replies {
        let mut replies = Replies::default();
        replies.add(Ok(reply::Body::Done(self.handle_offer(offer))));
        self.offer_to_nodes(offer, &mut replies).await;
        replies
    }

    /// Offers an answer to the other nodes, and then to the federated clusters, unless `replies` has settled it by then.
    pub async fn offer_to_others(&self, offer: &ForwardAnswer, replies: &mut Replies) {
        self.offer_to_nodes(offer, replies).await;
        let federation = &self.context.cluster.federation;
        let body = Body::ForwardAnswer(offer.clone());
        let clusters = federation.reachable_clusters();
        let asked: FuturesUnordered<_> = clusters.iter().map(|cluster| federation.ask(cluster, &body)).collect();
        replies.collect(asked).await;
    }

    async fn offer_to_nodes(&self, offer: &ForwardAnswer, replies: &mut Replies) {
        if !replies.is_settled {
            let cluster = &self.context.cluster;
            let body = Body::ForwardAnswer(offer.clone());
            let asked = cluster.links.ask_each(cluster.nodes().others(), &body, NODE_TIMEOUT);
            replies.collect(asked.map(|(_, reply)| reply)).await;
        }
    }

    /// Offers an answer that is stored already to all others, one of which may wait for it. Runs in a task of its own,
    /// so that a node that does not reply does not delay the vault.
    pub fn offer_stray(self: &Arc<Self>, offer: ForwardAnswer) {
        if self.context.is_alone() && !self.context.cluster.federation.is_federated() {
            return;
        }
        let Ok(permit) = self.strays.clone().try_acquire_owned() else {
            return self.context.metrics.drop_one("vault", "stray_answers");
        };
        let this = self.clone();
        self.context.spawn(async move {
            let deadline = Instant::now() + OFFER_TIMEOUT;
            loop {
                let mut replies = Replies::default();
                this.offer_to_others(&offer, &mut replies).await;
                if replies.is_settled || !replies.is_silent || Instant::now() >= deadline {
                    return drop(permit);
                }
                tokio::time::sleep(OFFER_PAUSE).await;
            }
        });
    }

    /// Returns once no stray answer is being offered.
    pub async fn strays_offered(&self) {
        // The semaphore is never closed.
        drop(self.strays.acquire_many(MAX_STRAYS).await);
    }
}
