//! Answers of vaults: finds them at the other nodes for agents that poll, and forwards them to the node that waits.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::convert;
use waystation_cluster::proto::{Done, ForwardAnswer, Poll, PollResult, frame::Body, poll_result::State, reply};
use waystation_cluster::view::View;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_platform::time;

use super::frames;
use super::lookup::FIND_TIMEOUT;
use super::poll_deadlines::PollDeadlines;
use super::record::Submitter;
use super::state::{AnswerVerdict, Polled};
use super::vaults::Vaults;

/// Most stray answers that are forwarded at a time. See [`AnswerVerdict::Stray`].
const MAX_STRAYS: usize = 256;

/// Most hops of a forwarded answer: a frame is forwarded once inside a cluster.
const MAX_HOPS: u32 = 1;

/// How long another node may take to say whether it has accepted an answer.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// How often an answer is offered to all nodes while some do not reply, because a vault sends each answer only once.
const FORWARD_ATTEMPTS: usize = 4;

/// How often an answer is tried again while its request may be on its way from another cluster.
const EARLY_ANSWER_INTERVAL: Duration = Duration::from_millis(100);

pub struct Answers {
    vaults: Arc<Vaults>,
    /// When the requests expire for which agents may poll here.
    pub deadlines: PollDeadlines,
    last_loss: Mutex<LastLoss>,
    /// Permits for stray answers that are being forwarded.
    strays: Arc<Semaphore>,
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
            strays: Arc::new(Semaphore::new(MAX_STRAYS)),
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

    pub fn handle_forwarded(&self, answer: ForwardAnswer) -> Done {
        let request = RequestId::from(answer.request_id.as_str());
        let frame = frames::text(answer.frame).filter(|_| answer.hops <= MAX_HOPS);
        let verdict = frame.and_then(|frame| {
            self.vaults
                .with_known(&answer.vault_id, |state, context| state.handle_vault_answer(&request, frame, context))
        });
        let is_stored = verdict == Some(AnswerVerdict::Stored);
        Done { yes: is_stored || verdict == Some(AnswerVerdict::Stray), count: u64::from(is_stored) }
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

    /// Forwards an answer as `verdict` demands. Returns whether this node or another one has accepted the answer. A
    /// vault that has just come from another cluster may answer before its requests have followed it. The answer then
    /// waits for them, because the vault will not give it again.
    pub async fn route(
        self: &Arc<Self>,
        vault: &VaultId,
        request: &RequestId,
        answer: Utf8Bytes,
        mut verdict: AnswerVerdict,
    ) -> bool {
        let vaults = &self.vaults;
        while !self.route_once(vault, request, answer.clone(), verdict).await {
            if vaults.with_known(vault.as_str(), |state, context| state.expects_requests(context)) != Some(true) {
                return false;
            }
            tokio::time::sleep(EARLY_ANSWER_INTERVAL).await;
            verdict = vaults
                .with_known(vault.as_str(), |state, context| {
                    state.handle_vault_answer(request, answer.clone(), context)
                })
                .unwrap_or(AnswerVerdict::Unknown);
        }
        true
    }

    async fn route_once(
        self: &Arc<Self>,
        vault: &VaultId,
        request: &RequestId,
        answer: Utf8Bytes,
        verdict: AnswerVerdict,
    ) -> bool {
        match verdict {
            AnswerVerdict::Stored => true,
            AnswerVerdict::Elsewhere(node) => self.forward(vault, request, answer, Some(node)).await,
            AnswerVerdict::Unknown => self.forward(vault, request, answer, None).await,
            AnswerVerdict::Stray => {
                self.forward_stray(vault.clone(), request.clone(), answer);
                true
            }
        }
    }

    /// Offers an answer that this node has stored to all other nodes, one of which may wait for it. Runs in a task of
    /// its own, so that a node that does not reply does not delay the vault.
    pub fn forward_stray(self: &Arc<Self>, vault: VaultId, request: RequestId, answer: Utf8Bytes) {
        if self.vaults.context.is_alone() {
            return;
        }
        let Ok(permit) = self.strays.clone().try_acquire_owned() else {
            return self.vaults.context.metrics.drop_one("vault", "stray_answers");
        };
        let this = self.clone();
        self.vaults.context.spawn(async move {
            this.forward(&vault, &request, answer, None).await;
            drop(permit);
        });
    }

    /// Sends an answer to the node that has the request. If `node` is not given, or had an answer already, offers it to
    /// all nodes. Returns whether one of them knows the request.
    async fn forward(&self, vault: &VaultId, request: &RequestId, answer: Utf8Bytes, node: Option<NodeRun>) -> bool {
        let vault_id = vault.to_string();
        let request_id = request.to_string();
        let body = Body::ForwardAnswer(ForwardAnswer { vault_id, request_id, frame: answer.into(), hops: 1 });
        let cluster = &self.vaults.context.cluster;
        let mut known = false;
        let mut is_taken = |reply| {
            let reply::Body::Done(done) = reply else { return false };
            known |= done.yes;
            done.count > 0
        };
        if let Some(node) = node
            && let Ok(reply) = cluster.links.ask(&node, body.clone(), FORWARD_TIMEOUT).await
            && is_taken(reply)
        {
            return true;
        }
        for _ in 0..FORWARD_ATTEMPTS {
            let replies = cluster.ask_all(&body, FORWARD_TIMEOUT).await;
            let mut is_over = replies.iter().all(|(_, reply)| reply.is_ok());
            for reply in replies.into_iter().filter_map(|(_, reply)| reply.ok()) {
                is_over |= is_taken(reply);
            }
            if is_over {
                break;
            }
        }
        known
    }
}
