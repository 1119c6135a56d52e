//! Fixtures: one node's state of one vault, and clients.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::frames;
use crate::limit::VaultLimit;
use crate::record::{NewRequest, PollToken, Submitter};
use crate::state::{
    AnswerVerdict, Bounds, Context, Effect, HandoverReply, LookupResult, Session, Topology, Usage, VaultState,
};
use crate::tickets::Tickets;
use crate::waiter::{AgentSocket, PendingRequest, Waiter};
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::{Generation, NodeRun, RequestId};
use waystation_domain::principal::Liveness;
use waystation_observe::metrics::Metrics;
use waystation_runtime::outbox::{Next, Outbox, Outgoing};
use waystation_wire::dcp::envelope::RecordId;

/// The time at which tests start: 2026-01-02T03:04:06Z.
pub const START: Millis = Millis(1_767_323_046_000);

/// The reconnect grace.
pub const GRACE: Duration = Duration::from_secs(15);

/// The lifetime of a request.
pub const TTL: Duration = Duration::from_secs(300);

/// Limits that no test reaches by accident.
pub const ROOMY: Bounds = Bounds { grace: GRACE, max_pending: 1_000, pending_bytes: 1 << 30 };

/// The liveness that a node with a socket of the vault reports.
pub const LIVE: Liveness = Liveness::Live;

/// The vault to which all requests go.
pub const VAULT: &str = "vault_demo01";

/// The run of the node of that number.
pub fn run(number: usize) -> NodeRun {
    NodeRun { node: format!("node-{number}").parse().unwrap(), generation: Generation(1) }
}

/// The node of that number, as the others know it.
pub fn remote(number: usize) -> Remote {
    Remote::Node(run(number))
}

/// The number of the node of that run.
pub fn number_of(run: &NodeRun) -> usize {
    run.node.as_str().strip_prefix("node-").unwrap().parse().unwrap()
}

struct FixedTopology {
    alone: bool,
    federated: bool,
    leaving: bool,
}

impl Topology for FixedTopology {
    fn is_alone(&self) -> bool {
        self.alone
    }

    fn is_federated(&self) -> bool {
        self.federated
    }

    fn is_leaving(&self) -> bool {
        self.leaving
    }
}

/// A node with the state of the vault and the rest of the [`Context`].
pub struct Node {
    pub run: NodeRun,
    pub state: VaultState,
    pub usage: Usage,
    pub metrics: Arc<Metrics>,
    pub bounds: Bounds,
    pub pauses: u64,
    pub alone: bool,
    pub federated: bool,
    pub leaving: bool,
    /// The monotonic clock.
    pub now: Millis,
    /// How far the wall clock is ahead of that, in milliseconds.
    pub wall_clock_lead: i64,
}

impl Node {
    pub fn new(number: usize) -> Self {
        Self::with_rate(number, 1_000_000)
    }

    /// A node whose vault may get `rate` requests at once.
    pub fn with_rate(number: usize, rate: u32) -> Self {
        let limit = VaultLimit::new(NonZeroU32::new(rate).unwrap());
        Self {
            run: run(number),
            state: VaultState::new(VAULT.into(), limit),
            usage: Usage::default(),
            metrics: Metrics::new(),
            bounds: ROOMY,
            pauses: 0,
            alone: false,
            federated: false,
            leaving: false,
            now: START,
            wall_clock_lead: 0,
        }
    }

    /// The only node of its cluster.
    pub fn alone() -> Self {
        Self { alone: true, ..Self::new(0) }
    }

    /// Calls `action` with the vault's state. Returns its result and the effects.
    pub fn apply<R>(&mut self, action: impl FnOnce(&mut VaultState, &mut Context<'_>) -> R) -> (R, Vec<Effect>) {
        let mut effects = Vec::new();
        let mut context = Context {
            now: Millis(self.now.0.saturating_add_signed(self.wall_clock_lead)),
            monotonic: self.now,
            me: &self.run,
            pauses: self.pauses,
            topology: &FixedTopology { alone: self.alone, federated: self.federated, leaving: self.leaving },
            bounds: self.bounds,
            usage: &self.usage,
            metrics: &self.metrics,
            effects: &mut effects,
        };
        let result = action(&mut self.state, &mut context);
        (result, effects)
    }

    /// Calls `action` with the vault's state. Returns the effects.
    pub fn call(&mut self, action: impl FnOnce(&mut VaultState, &mut Context<'_>)) -> Vec<Effect> {
        self.apply(action).1
    }

    pub fn submit(&mut self, new: NewRequest) -> Vec<Effect> {
        self.call(|state, context| state.handle_request(new, context))
    }

    pub fn located(&mut self, result: LookupResult) -> Vec<Effect> {
        self.call(|state, context| state.handle_located(result, context))
    }

    pub fn answer_not_found(&mut self, agent: &Agent, name: &str) -> Vec<Effect> {
        self.call(|state, context| state.handle_answer_not_found(&name.into(), agent.id(name), context))
    }

    pub fn answer(&mut self, request: &str, answer: &str) -> (AnswerVerdict, Vec<Effect>) {
        self.apply(|state, context| state.handle_vault_answer(&request.into(), answer.into(), context))
    }

    pub fn open(&mut self, session: Session) -> Vec<Effect> {
        self.call(|state, context| state.handle_session_opened(session, context))
    }

    pub fn close(&mut self, session: u64, permanent: bool) -> Vec<Effect> {
        self.call(|state, context| state.handle_session_closed(session, permanent, context))
    }

    /// The vault registers at the node of that number.
    pub fn registered_at(&mut self, node: usize, liveness: Liveness, epoch: u64) -> (HandoverReply, Vec<Effect>) {
        self.apply(|state, context| state.handle_registered_at(&remote(node), liveness, Epoch(epoch), context))
    }

    pub fn lose(&mut self, node: &Remote) -> Vec<Effect> {
        self.call(|state, context| state.handle_node_lost(node, context))
    }

    pub fn link_up(&mut self, node: &Remote) -> Vec<Effect> {
        self.call(|state, context| state.handle_link_up(node, context))
    }

    /// Bytes of all records, bytes of open ones, and the numbers of all, open and undelivered records.
    pub fn counters(&self) -> [i64; 5] {
        let vault = &self.metrics.vault;
        [
            self.usage.bytes.load(Ordering::Relaxed) as i64,
            self.usage.open_bytes.load(Ordering::Relaxed) as i64,
            vault.records.get(),
            vault.pending.get(),
            vault.undelivered.get(),
        ]
    }
}

/// A socket of a vault or an agent, as the client sees it.
#[derive(Clone)]
pub struct Client {
    pub outbox: Outbox,
}

impl Client {
    pub fn new() -> Self {
        Self::with_limit(1 << 20)
    }

    /// A client whose outbox holds at most that many bytes.
    pub fn with_limit(bytes: usize) -> Self {
        Self { outbox: Outbox::new(bytes) }
    }

    /// The frames that the client has been sent since the last call.
    pub fn received(&self) -> Vec<String> {
        let mut context = std::task::Context::from_waker(futures::task::noop_waker_ref());
        let mut received = Vec::new();
        while let Poll::Ready(Next::Write(Outgoing::Text(text))) = self.outbox.poll_next(&mut context) {
            received.push(text.as_str().to_owned());
        }
        received
    }
}

/// A session of the vault on a socket; its epoch is `epoch`.
pub fn session(number: u64, epoch: u64, client: &Client) -> Session {
    Session {
        number,
        epoch: Epoch(epoch),
        key: Bytes::from_static(b"key of the vault"),
        outbox: Some(client.outbox.clone()),
        deduplicates: false,
    }
}

/// An agent with one socket.
#[derive(Clone)]
pub struct Agent {
    pub client: Client,
    pub socket: Arc<AgentSocket>,
    pub submitter: Submitter,
}

/// A frame that an agent has received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentFrame {
    /// An `ack` of that request.
    Accepted(String),
    /// An answer of the vault.
    Answer(String),
    /// An error with that code, for that request.
    Error(String, String),
}

impl Agent {
    /// An agent at 10.0.0.`last`.
    pub fn new(last: u8) -> Self {
        let client = Client::new();
        let socket = Arc::new(AgentSocket::new(client.outbox.clone()));
        Self { client, socket, submitter: Submitter { address: IpAddr::from([10, 0, 0, last]), token: None } }
    }

    pub fn pending(&self) -> u32 {
        self.socket.pending()
    }

    pub fn received(&self) -> Vec<AgentFrame> {
        self.client.received().iter().map(|frame| parse_frame(frame)).collect()
    }

    /// The request of that name, whose outcome is sent to this agent's socket.
    pub fn request(&self, name: &str) -> NewRequest {
        request(name, self.submitter, Waiter::Socket(PendingRequest::new(&self.socket)))
    }

    /// The same as a request to sign.
    pub fn request_to_sign(&self, name: &str) -> NewRequest {
        NewRequest { tickets: Tickets::issue(false), ..self.request(name) }
    }

    /// The request of that name, over HTTP.
    pub fn request_by(&self, name: &str, waiter: Waiter) -> NewRequest {
        request(name, Submitter { token: Some(PollToken([7; 16])), ..self.submitter }, waiter)
    }

    /// The id of the record for the request of that name, if this agent sends it.
    pub fn id(&self, name: &str) -> RecordId {
        RecordId::of(&format!("{name} from {}", self.submitter.address))
    }
}

fn request(name: &str, submitter: Submitter, waiter: Waiter) -> NewRequest {
    // A name such as "r1#second" is another envelope with the request id "r1".
    let request = name.split('#').next().unwrap_or_default();
    NewRequest {
        id: RecordId::of(&format!("{name} from {}", submitter.address)),
        request: RequestId::from(request),
        frame: format!("{name} from {}", submitter.address).into(),
        expires: START.plus(TTL),
        submitter,
        tickets: Tickets::default(),
        waiter,
        span: tracing::Span::none(),
    }
}

/// Decodes a frame for an agent. Answers in these tests are plain text.
pub fn parse_frame(frame: &str) -> AgentFrame {
    let Ok(json) = serde_json::from_str::<serde_json::Value>(frame) else {
        return AgentFrame::Answer(frame.to_owned());
    };
    let text = |name: &str| json["payload"][name].as_str().unwrap_or_default().to_owned();
    match json["type"].as_str() {
        Some("ack") => AgentFrame::Accepted(text("request_id")),
        Some("error") => AgentFrame::Error(text("code"), text("request_id")),
        kind => panic!("an agent was sent {kind:?}"),
    }
}

/// Handles a frame from another node.
pub fn handle_frame(from: &Remote, body: Body) -> impl FnOnce(&mut VaultState, &mut Context<'_>) {
    let named = |request: &str, id: &Option<waystation_cluster::proto::Bits>| {
        (RequestId::from(request), frames::id_from(id.as_ref()).expect("an id"))
    };
    move |state, context| match body {
        Body::Deliver(deliver) => {
            state.handle_record(from, frames::record_from(*deliver, from).expect("well formed"), context)
        }
        Body::Accepted(accepted) => {
            let (request, id) = named(&accepted.request_id, &accepted.record_id);
            state.handle_accepted(&request, id, accepted.remaining, context);
            if let Some(tickets) = &accepted.tickets {
                state.handle_tickets(from, &request, id, &Tickets::decode(Some(tickets)), context);
            }
        }
        Body::VaultTombstones(list) => state.handle_tombstones(&list, context),
        Body::Refused(refused) => state.handle_refused(from, &refused, context),
        Body::Answer(answer) => {
            let (request, id) = named(&answer.request_id, &answer.record_id);
            state.handle_answer(&request, id, Utf8Bytes::try_from(answer.frame).expect("text"), context);
        }
        other => panic!("no rule sends {other:?}"),
    }
}

/// Carries frames between the nodes until none is left. Returns all other effects, each with the index of its node.
pub fn carry(nodes: &mut [&mut Node], at: usize, effects: Vec<Effect>) -> Vec<(usize, Effect)> {
    let (mut in_transit, mut rest): (VecDeque<_>, Vec<_>) =
        (effects.into_iter().map(|e| (at, e)).collect(), Vec::new());
    for frames in 0.. {
        assert!(frames < 1_000, "frames without end: {in_transit:?}");
        let Some((at, effect)) = in_transit.pop_front() else { break };
        let (from, Effect::SendFrame(to, body)) = (Remote::Node(nodes[at].run.clone()), &effect) else {
            rest.push((at, effect));
            continue;
        };
        let Some(to) = nodes.iter().position(|node| *to == node.run) else {
            rest.push((at, effect));
            continue;
        };
        let caused = nodes[to].call(handle_frame(&from, body.clone()));
        in_transit.extend(caused.into_iter().map(|effect| (to, effect)));
    }
    rest
}
