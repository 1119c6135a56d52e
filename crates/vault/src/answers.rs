//! Answers of vaults: finds them at the other nodes for agents that poll, and forwards them to the node that waits.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::convert;
use waystation_cluster::proto::{ForwardAnswer, Poll, PollResult, frame::Body, poll_result::State, reply};
use waystation_cluster::view::View;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{RequestId, VaultId};
use waystation_platform::time;

use super::frames;
use super::lookup::FIND_TIMEOUT;
use super::offers::{OFFER_PAUSE, OFFER_TIMEOUT, Replies};
use super::poll_deadlines::PollDeadlines;
use super::record::Submitter;
use super::state::{AnswerVerdict, Polled};
use super::vaults::Vaults;

/// Why no node has taken a vault's answer. `Display` is the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    /// The vault has no such request.
    #[error("Not the owner of this request")]
    Unknown,
    /// A node or cluster that may have the request has not replied.
    #[error("The relay cannot reach the node that may have this request; try again")]
    Unavailable,
}

impl NotTaken {
    pub fn code(self) -> &'static str {
        match self {
            Self::Unknown => "RELAY_UNAUTHORIZED",
            Self::Unavailable => "RELAY_UNAVAILABLE",
        }
    }
}

pub struct Answers {
    vaults: Arc<Vaults>,
    /// When the requests expire for which agents may poll here.
    pub deadlines: PollDeadlines,
    last_loss: Mutex<LastLoss>,
}

/// The last time at which a node left the view without a drain.
struct LastLoss {
    view: Arc<View>,
    at: Option<Millis>,
}

impl Answers {
    pub fn new(vaults: &Arc<Vaults>) -> Arc<Self> {
        Arc::new(Self {
            vaults: vaults.clone(),
            deadlines: PollDeadlines::default(),
            last_loss: Mutex::new(LastLoss { view: vaults.context.cluster.nodes(), at: None }),
        })
    }

    pub fn handle_poll(&self, poll: &Poll) -> PollResult {
        let found = frames::submitter(poll.address.as_ref(), poll.token.as_ref())
            .map_or(Polled::Unknown, |requester| self.vaults.poll(&poll.request_id, &requester));
        match found {
            Polled::Unknown => PollResult { state: State::Unknown.into(), ..PollResult::default() },
            Polled::Lost => PollResult { state: State::Lost.into(), ..PollResult::default() },
            Polled::Pending => PollResult { state: State::Pending.into(), ..PollResult::default() },
            Polled::Answered(frame) => PollResult { state: State::Answered.into(), frame: frame.into() },
        }
    }

    /// Serves an agent's poll for a request that `requester` submitted. Asks the other nodes if this one has no answer.
    /// A request that only a silent node may have counts as pending until it expires.
    pub async fn poll(&self, request: &str, requester: &Submitter) -> Polled {
        let mut found = self.vaults.poll(request, requester);
        if matches!(found, Polled::Answered(_)) {
            return found;
        }
        let poll = Body::Poll(Poll {
            request_id: request.to_owned(),
            address: Some(convert::address(requester.address)),
            token: requester.token.map(|token| convert::bits(token.0)),
        });
        let mut is_silent = false;
        for (_, answer) in self.vaults.context.cluster.ask_all(&poll, FIND_TIMEOUT).await {
            let Ok(reply::Body::Poll(result)) = answer else {
                is_silent = true;
                continue;
            };
            let there = match result.state() {
                State::Answered => frames::text(result.frame).map_or(Polled::Unknown, Polled::Answered),
                State::Pending => Polled::Pending,
                State::Lost => Polled::Lost,
                State::Unknown | State::Unspecified => Polled::Unknown,
            };
            found = there.or(found);
        }
        if found == Polled::Unknown
            && (is_silent || self.has_lost_node())
            && self.deadlines.may_exist(request, time::now())
        {
            found = Polled::Pending;
        }
        found
    }

    /// Whether a node was lost within the grace period. It may only be cut off, and still have its requests.
    pub fn has_lost_node(&self) -> bool {
        let mut loss = self.last_loss.lock();
        let view = self.vaults.context.cluster.nodes();
        let now = time::monotonic();
        if loss.view.others().any(|member| !member.info.draining && !view.is_live(&member.run)) {
            loss.at = Some(now);
        }
        loss.view = view;
        loss.at.is_some_and(|at| now.since(at) < self.vaults.context.settings.reconnect_grace)
    }

    /// Forwards an answer as `verdict` demands, until a node of any cluster has taken it. The vault will not give it
    /// again, so it waits for nodes that are silent, and for requests that follow a vault from another cluster.
    pub async fn route(
        &self,
        vault: &VaultId,
        request: &RequestId,
        answer: Utf8Bytes,
        mut verdict: AnswerVerdict,
    ) -> Result<(), NotTaken> {
        let vaults = &self.vaults;
        let offer = frames::offer(vault, request, &answer);
        let deadline = Instant::now() + OFFER_TIMEOUT;
        loop {
            let replies = self.route_once(&offer, verdict).await;
            if replies.is_known {
                return Ok(());
            }
            let is_early = vaults.with_known(vault.as_str(), |state, context| state.expects_requests(context));
            if is_early != Some(true) && (!replies.is_silent || Instant::now() >= deadline) {
                let is_unsure = replies.is_silent || self.has_lost_node() || self.lacks_cluster();
                return Err(if is_unsure { NotTaken::Unavailable } else { NotTaken::Unknown });
            }
            tokio::time::sleep(OFFER_PAUSE).await;
            verdict = vaults
                .with_known(vault.as_str(), |state, context| {
                    state.handle_vault_answer(request, answer.clone(), context)
                })
                .unwrap_or(AnswerVerdict::Unknown);
        }
    }

    /// The vault's home comes first, because only it knows which request is meant if several have the same id. The
    /// nodes at which agents wait are the last resort.
    async fn route_once(&self, offer: &ForwardAnswer, verdict: AnswerVerdict) -> Replies {
        let vaults = &self.vaults;
        let mut replies = match verdict {
            AnswerVerdict::Stored => return Replies { is_known: true, ..Replies::default() },
            AnswerVerdict::Stray => {
                vaults.offer_stray(offer.clone());
                return Replies { is_known: true, ..Replies::default() };
            }
            AnswerVerdict::Elsewhere(node) => vaults.offer_to(&node, offer).await,
            AnswerVerdict::Unknown => Replies::default(),
        };
        vaults.offer_to_others(offer, &mut replies).await;
        if !replies.is_settled && (replies.is_silent || !replies.is_known) {
            let last = ForwardAnswer { is_last_resort: true, ..offer.clone() };
            replies.is_silent = false;
            replies.add(Ok(reply::Body::Done(vaults.handle_offer(&last))));
            vaults.offer_to_others(&last, &mut replies).await;
        }
        if replies.is_known && replies.is_silent && !replies.is_settled {
            vaults.offer_stray(offer.clone());
        }
        replies
    }

    /// Whether a federated cluster has no link.
    fn lacks_cluster(&self) -> bool {
        let client = self.vaults.context.cluster.federation.client.get();
        client.is_some_and(|client| client.linked_clusters().len() < client.all_clusters().len())
    }
}
