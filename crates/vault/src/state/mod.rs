//! The state machine of one vault at one node: its sessions here, its requests, and the route to where it is connected.
//! It only pushes to outboxes: callers pass in the time and random numbers, and carry out the [`Effect`]s that it returns.
//!
//! Two nodes keep each request; they may be the same one. The *origin* is the node at which the agent waits for the
//! answer, the *home* is the node at which the vault is connected. Either may die:
//! - if the home dies, the origin waits until the vault reconnects to any node, and sends the request there;
//! - if the origin dies, the home keeps the answer for a poll or a repeat of the request.
//!
//! When a vault registers at a node, that node asks all that know the vault for their records ([`handover`]). So a
//! request follows its vault, and a read is delivered again each time the vault reconnects before it has answered. A
//! request to sign or write is delivered only once, unless the session says that the vault recognises repeats
//! ([`at_most_once`]).
//!
//! Inputs are `handle_…` functions, one for each event. Other functions that change the state are commands of this
//! node, such as [`VaultState::expire`].
//!
//! | input `handle_…` | file |
//! |---|---|
//! | `request` of an agent, `record` of another node | `requests` |
//! | `accepted`, `refused` and `answer` of another node; `vault_answer`, `oversized_answer` here | `outcomes` |
//! | `session_opened`, `session_closed`, `heartbeat`, `fetch`, `key_bound` | `sessions` |
//! | `registered_at`, `higher_rank` and `handover_done` of other nodes | `handover` |
//! | `located`, `answer_not_found`, `outranked`, `node_lost`, `link_up`, `send_failed`, `timer` | `routing` |
//! | `federated_request`, `federation_lookup`, `federation_notice` | `federation` |
//! | `rank_in` and `gone_from` of other clusters | `moves` |
//! | `recall` of another node | `recall` |
//! | `tickets` of another node | `at_most_once` |
//! | `tombstones` of another node | `tombstones` |

mod at_most_once;
mod federation;
mod handover;
mod late_tickets;
mod moves;
mod outcomes;
mod recall;
mod records;
mod requests;
mod routing;
mod sessions;
mod sweep;
#[cfg(test)]
mod tests;
mod tombstones;
mod usage;

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::sync::watch;

use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_domain::principal::Liveness;
use waystation_observe::metrics::Metrics;
use waystation_runtime::outbox::Outbox;
use waystation_wire::dcp::envelope::RecordId;

use super::limit::VaultLimit;
use super::record::Record;

pub use handover::HandoverReply;
pub use outcomes::{AnswerVerdict, Polled};
pub use routing::LookupResult;
pub use usage::Usage;

/// The interval between lookups of a vault whose requests have been accepted, and between attempts to send an answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Work that the state machine needs done elsewhere. `Vaults::execute` does it.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Send this frame to that node or federated cluster.
    SendFrame(Remote, Body),
    /// Send this frame to that node again in a moment, because the link has refused it.
    RetryFrame(NodeRun, Body),
    /// Look the vault up in presence, then call [`VaultState::handle_located`].
    LocateVault {
        /// Ask every node instead of trusting the presence owners.
        anew: bool,
    },
    /// Ask the federated clusters whether they have the vault, then call [`VaultState::handle_federation_lookup`].
    AskFederation,
    /// Count that a federated cluster did not answer a request before it expired.
    RecordTimeout(ClusterName),
    /// Ask every node for a kept answer to this request, then call [`VaultState::handle_answer_not_found`].
    FindAnswer(RequestId, RecordId),
    /// Offer this answer to the federated clusters, because the link by which its request came has ended.
    OfferAnswer(RequestId, RecordId),
    /// Tell the presence owners that this node holds the vault.
    HoldPresence(Epoch, Liveness),
    /// Tell the presence owners that this node no longer holds the vault.
    ReleasePresence(Epoch),
    /// Call [`VaultState::handle_timer`] after this time.
    SetTimer(Duration),
    /// Add the request to this node's index of request ids.
    IndexRequest(RequestId),
    /// Remove the request from that index.
    UnindexRequest(RequestId),
    /// Send push notifications to the vault's phones, if configured: its home has accepted a request that expires then.
    NotifyPhones(RequestId, Millis),
    /// Keep the answer of the request until then.
    KeepAnswer(RequestId, RecordId, Millis),
    /// Keep the tombstone of the request until then.
    KeepTombstone(RequestId, RecordId, Millis),
    /// Choose another node, then call [`VaultState::send_tombstone`].
    ShareTombstone(RequestId, RecordId),
}

/// Limits that the operator sets.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// How long requests wait for a vault that has disconnected (reconnect grace).
    pub grace: Duration,
    /// Most unanswered requests of one vault.
    pub max_pending: usize,
    /// Most bytes of unanswered requests, for all vaults of this node together.
    pub pending_bytes: usize,
}

/// Tells whether there are other nodes and clusters. Finding that out takes locks, and few calls need to know.
pub trait Topology {
    fn is_alone(&self) -> bool;
    fn is_federated(&self) -> bool;
    /// Whether this node is about to exit, so that it must neither take tickets nor have them returned to it.
    fn is_leaving(&self) -> bool;
}

/// The environment of every call: clocks, this node, limits, metrics, and the list to which effects are added.
pub struct Context<'a> {
    /// The wall clock, by which requests expire.
    pub now: Millis,
    /// The monotonic clock, which measures everything that ends after some time.
    pub monotonic: Millis,
    pub me: &'a NodeRun,
    /// How often this process has been paused while the cluster had other nodes. See `cluster::presence`.
    pub pauses: u64,
    pub topology: &'a dyn Topology,
    pub bounds: Bounds,
    /// Memory that the records of all vaults of this node use.
    pub usage: &'a Usage,
    pub metrics: &'a Metrics,
    pub effects: &'a mut Vec<Effect>,
}

/// A session of the vault at this node: a registered socket, or a vault that polls over HTTP.
#[derive(Debug)]
pub struct Session {
    pub number: u64,
    /// Orders it among all sessions of this vault, on all nodes.
    pub epoch: Epoch,
    /// The public key that the vault proved.
    pub key: Bytes,
    /// The socket's outbox; none if the vault polls.
    pub outbox: Option<Outbox>,
    /// Whether the socket's registration says that the vault recognises repeats. A poll says so itself.
    pub deduplicates: bool,
}

impl Session {
    fn rank(&self) -> Rank {
        (if self.outbox.is_some() { Liveness::Live } else { Liveness::Polling }, self.epoch)
    }
}

/// Orders the sessions of a vault on all nodes. Requests are routed to the session of the highest rank.
pub type Rank = (Liveness, Epoch);

/// The route to a vault whose requests are not delivered at this node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Route {
    Unknown,
    /// The vault is being looked up. Sessions at this node are served meanwhile.
    Locating,
    /// The vault is being looked up because another node may have a session that outranks those here. New requests
    /// wait, so that all go to the same session, in order.
    Verifying,
    /// At that node or federated cluster, by a session of that rank.
    At(Remote, Rank),
}

impl Route {
    fn leads_to(&self, node: &Remote) -> bool {
        matches!(self, Self::At(at, _) if at == node)
    }

    fn is_pending(&self) -> bool {
        matches!(self, Self::Locating | Self::Verifying)
    }
}

/// The state of one vault at one node. All times but those at which records expire are by the monotonic clock.
#[derive(Debug)]
pub struct VaultState {
    vault: VaultId,
    limit: VaultLimit,
    /// Sorted by rank, the highest last.
    sessions: Vec<Session>,
    /// Sessions that get no more requests, because their node drains.
    draining_sessions: SmallVec<u64, 1>,
    /// Counts the events after which a waiting poll should look again. Only a vault that has polled has it.
    changes: Option<watch::Sender<u64>>,
    /// The epoch that the presence owners have been told.
    epoch: Epoch,
    /// When the last session here was opened.
    opened_at: Millis,
    /// When a socket registered here last sent anything.
    last_activity: Millis,
    /// Reconnect grace: the last session here has closed, and requests wait here until then.
    waiting_until: Option<Millis>,
    /// Number of sessions that still wait for the handover from other nodes. Nothing is delivered until it is zero.
    pending_handovers: u32,
    /// Deadline of that wait, because a session that closes while it waits does not decrement the number.
    handover_deadline: Millis,
    /// Back-pressure: the newest socket's outbox has no room for all waiting requests; the rest is delivered as it
    /// drains.
    backlog: bool,
    route: Route,
    /// [`Context::pauses`] when this node last asked the others for the newest session.
    pauses: u64,
    federation_lookup: federation::FederationLookup,
    moves: moves::Moves,
    /// Reconnect grace after the loss of the vault's node: requests wait until then.
    lost_until: Option<Millis>,
    /// When [`VaultState::handle_timer`] is due.
    timer_at: Option<Millis>,
    /// When answers that could not be sent are sent again.
    retry_answers_at: Option<Millis>,
    /// Timers requested by [`Effect::SetTimer`] that have not fired yet.
    timers: u32,
    records: records::Records,
    /// No request has both a record and a tombstone.
    tombstones: records::Records,
    former_origins: late_tickets::FormerOrigins,
    open: usize,
    /// No open record expires before this time, by the wall clock.
    next_expiry: Millis,
    last_order: u64,
    deliveries: u64,
    last_used: Millis,
    /// Whether this node is listed in the index for kept answers of the vault.
    pub lists_answers: bool,
}

impl VaultState {
    /// The state of a vault of which nothing is known yet.
    pub fn new(vault: VaultId, limit: VaultLimit) -> Self {
        Self {
            vault,
            limit,
            sessions: Vec::new(),
            draining_sessions: SmallVec::new(),
            changes: None,
            epoch: Epoch::default(),
            opened_at: Millis::default(),
            last_activity: Millis::default(),
            waiting_until: None,
            pending_handovers: 0,
            handover_deadline: Millis::default(),
            backlog: false,
            route: Route::Unknown,
            pauses: 0,
            federation_lookup: federation::FederationLookup::default(),
            moves: moves::Moves::default(),
            lost_until: None,
            timer_at: None,
            retry_answers_at: None,
            timers: 0,
            records: records::Records::default(),
            tombstones: records::Records::default(),
            former_origins: late_tickets::FormerOrigins::default(),
            open: 0,
            next_expiry: Millis(u64::MAX),
            last_order: 0,
            deliveries: 0,
            last_used: Millis::default(),
            lists_answers: false,
        }
    }

    pub fn vault(&self) -> &VaultId {
        &self.vault
    }

    /// Whether a live socket of the vault is registered here.
    pub fn has_socket(&self) -> bool {
        self.sockets().next().is_some()
    }

    /// Whether this node is the vault's home: it has a session here, or requests wait here for it to reconnect.
    fn is_home(&self) -> bool {
        !self.sessions.is_empty() || self.waiting_until.is_some()
    }

    pub fn rank(&self) -> Option<Rank> {
        self.sessions.last().map(Session::rank)
    }

    /// The unanswered requests that match `wanted`, oldest first.
    fn open_requests(&self, wanted: impl Fn(&Record) -> bool) -> Vec<(RequestId, RecordId)> {
        let mut found: Vec<_> =
            self.records.iter().filter(|r| r.is_open() && wanted(r)).map(|r| (r.order, &r.request, r.id)).collect();
        found.sort_unstable_by_key(|(order, _, id)| (*order, *id));
        found.into_iter().map(|(_, request, id)| (request.clone(), id)).collect()
    }

    fn insert(&mut self, mut record: Record, context: &mut Context<'_>) {
        if let Some(tombstone) = self.remove_tombstone(&record.request, record.id, context) {
            record.tickets.merge(&tombstone.tickets);
            record.repeater = Some(tombstone.submitter);
        }
        if record.order == 0 {
            self.last_order = (context.now.0 << 16).max(self.last_order + 1);
            record.order = self.last_order;
        }
        let weight = record.weight();
        context.usage.bytes.fetch_add(weight, Ordering::Relaxed);
        context.metrics.vault.records.inc();
        if record.is_open() {
            self.open += 1;
            self.next_expiry = self.next_expiry.min(record.expires);
            context.usage.add_open(&mut record, context.bounds.pending_bytes);
            context.metrics.vault.pending.inc();
            context.metrics.vault.undelivered.inc();
        }
        if !self.has_request(&record.request) {
            context.effects.push(Effect::IndexRequest(record.request.clone()));
        }
        self.records.insert(Box::new(record));
    }

    fn remove(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) -> Option<Box<Record>> {
        let record = self.records.remove(request, id)?;
        if !self.has_request(request) {
            context.effects.push(Effect::UnindexRequest(request.clone()));
        }
        let weight = record.weight();
        context.usage.bytes.fetch_sub(weight, Ordering::Relaxed);
        context.metrics.vault.records.dec();
        if record.is_open() {
            self.open -= 1;
            context.usage.remove_open(&record);
            context.metrics.vault.pending.dec();
            if record.deliveries == 0 {
                context.metrics.vault.undelivered.dec();
            }
        }
        Some(record)
    }

    /// Whether a record or a tombstone has this request id.
    fn has_request(&self, request: &RequestId) -> bool {
        self.records.named(request).chain(self.tombstones.named(request)).next().is_some()
    }

    pub fn has_records(&self) -> bool {
        !self.records.is_empty() || !self.tombstones.is_empty()
    }

    /// Whether this state may be dropped: the vault is not at home here, and nothing is kept for it. `now` is from the
    /// monotonic clock.
    pub fn is_idle(&self, now: Millis) -> bool {
        /// How long an unused route is remembered.
        const ROUTE_TTL: Duration = Duration::from_secs(60);
        !self.is_home() && !self.is_suspended() && !self.has_records() && now >= self.last_used.plus(ROUTE_TTL)
    }
}
