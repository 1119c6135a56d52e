//! The record that a node keeps of one request, from its acceptance until its answer has been kept long enough.

use std::net::IpAddr;

use subtle::ConstantTimeEq;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_wire::dcp::envelope::RecordId;

use super::refusal::Refusal;
use super::span;
use super::tickets::Tickets;
use super::waiter::Waiter;

/// Approximate memory of a record without its texts, in bytes.
pub const OVERHEAD: usize = 512;

/// Most replicas that are told of the end of one record. If an agent reconnects to more nodes than that, the latest are
/// told.
pub const MAX_REPLICAS: usize = 4;

/// Most other clusters whose answer to one request is accepted. A request goes to another one when a link is lost.
const MAX_CLUSTERS: usize = 3;

/// Most previous nodes that are remembered for one record, the latest first.
const MAX_PREVIOUS_NODES: usize = 4;

/// An unguessable token that identifies the submitter of an HTTP request.
#[derive(Clone, Copy)]
pub struct PollToken(pub [u8; 16]);

impl PollToken {
    /// Parses 32 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }

    /// Formats the token as 32 hexadecimal digits.
    #[must_use]
    pub fn to_text(self) -> String {
        hex::encode(self.0)
    }
}

impl PartialEq for PollToken {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl std::fmt::Debug for PollToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PollToken(…)")
    }
}

/// The submitter of a request, as far as it can be known: agents do not authenticate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Submitter {
    /// The client's address, behind any trusted proxies.
    pub address: IpAddr,
    /// The poll token that it was given, if it submitted by HTTP.
    pub token: Option<PollToken>,
}

impl Submitter {
    /// Whether `requester` may have the answer: it has the same address, or presents the token.
    #[must_use]
    pub fn authorizes(&self, requester: &Self) -> bool {
        self.address == requester.address || (self.token.is_some() && self.token == requester.token)
    }
}

/// A request from an agent of this node.
#[derive(Debug)]
pub struct NewRequest {
    /// Identifies the request by its envelope.
    pub id: RecordId,
    /// The agent's id for it.
    pub request: RequestId,
    pub frame: Utf8Bytes,
    pub expires: Millis,
    pub submitter: Submitter,
    pub tickets: Tickets,
    pub waiter: Waiter,
    /// The trace span; ends with the answer.
    pub span: tracing::Span,
}

impl NewRequest {
    /// Refuses the request before it has a record.
    pub fn refuse(mut self, refusal: Refusal, now: Millis) {
        span::end(&self.span, Err(&refusal));
        self.waiter.refuse(&self.request, refusal, now);
    }
}

/// The origin of a request: the node at which the agent waits for the answer.
#[derive(Debug)]
pub enum Origin {
    Local(Waiter),
    /// At another node or in another cluster, which is sent the outcome.
    Remote(Remote),
}

/// The location of a request's vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// At this node. The number is that of the session to which the request was delivered, if any.
    Local(Option<u64>),
    /// At that node or in that cluster, to which the request was sent.
    Remote(Remote),
    /// Unknown: the vault is being looked up, or expected to reconnect.
    Unknown,
}

#[derive(Debug)]
pub struct Record {
    /// Identifies the request by its envelope.
    pub id: RecordId,
    /// The agent's id for it.
    pub request: RequestId,
    /// Orders the requests of a vault: the upper bits are the time at which the origin received it, in milliseconds
    /// since 1970, the lower 16 bits a counter.
    pub order: u64,
    /// The frame for the vault; empty once answered.
    pub frame: Utf8Bytes,
    /// The frame for the agent, once answered.
    pub answer: Option<Utf8Bytes>,
    /// When the record expires, answered or not, by the wall clock.
    pub expires: Millis,
    /// When this node received it, by the monotonic clock.
    pub received_at: Millis,
    pub submitter: Submitter,
    /// Another client that has sent the same request, and may poll for its answer too.
    pub repeater: Option<Submitter>,
    pub tickets: Tickets,
    /// Until when the answer is awaited although the request cannot be delivered again, by the monotonic clock.
    pub withheld_until: Option<Millis>,
    /// Whether the record counts towards its address's share of the memory for unanswered requests.
    pub is_in_address_share: bool,
    /// The trace span, until it is answered.
    pub span: tracing::Span,
    /// The node at which the agent waits for the answer.
    pub origin: Origin,
    pub location: Location,
    /// Whether the request came from another cluster and no agent of this one has sent it. Such a request is never sent
    /// to another cluster, nor back.
    pub from_federation: bool,
    /// The other clusters that were sent the request, oldest first. Their answers and tickets are accepted wherever the
    /// vault is now, and after a refusal too, which may concern an earlier attempt. See [`MAX_CLUSTERS`].
    pub sent_to_clusters: Vec<ClusterName>,
    /// Whether its agent has been told that it is accepted.
    pub accepted: bool,
    /// Other nodes that have the request and are told of its end: one that keeps a copy in case this node dies, and
    /// those to which the agent has sent the request again. Once answered: the nodes that could not be told yet. See
    /// [`MAX_REPLICAS`].
    pub replicas: Vec<Remote>,
    /// Nodes of this cluster that were sent the request before its vault moved. They may still have it, for an agent of
    /// theirs or a session of the vault, so they are told of the answer. See [`MAX_PREVIOUS_NODES`].
    pub previous_nodes: Vec<Remote>,
    /// How often the request was sent to a node that did not have the vault.
    pub misses: u8,
    /// How often the request was delivered to a session of the vault.
    pub deliveries: u8,
    /// The number of its last delivery; orders all deliveries at this node.
    pub last_delivery: u64,
}

impl Record {
    /// A record that was neither accepted nor sent anywhere yet. `now` is from the monotonic clock.
    pub fn new(new: NewRequest, now: Millis) -> Self {
        Self {
            id: new.id,
            request: new.request,
            order: 0,
            frame: new.frame,
            answer: None,
            expires: new.expires,
            received_at: now,
            submitter: new.submitter,
            repeater: None,
            tickets: new.tickets,
            withheld_until: None,
            is_in_address_share: false,
            span: new.span,
            origin: Origin::Local(new.waiter),
            location: Location::Unknown,
            from_federation: false,
            sent_to_clusters: Vec::new(),
            accepted: false,
            replicas: Vec::new(),
            previous_nodes: Vec::new(),
            misses: 0,
            deliveries: 0,
            last_delivery: 0,
        }
    }

    pub fn is(&self, request: &RequestId, id: RecordId) -> bool {
        self.id == id && self.request == *request
    }

    /// Whether `requester` may poll for the answer.
    pub fn authorizes(&self, requester: &Submitter) -> bool {
        self.submitter.authorizes(requester) || self.repeater.is_some_and(|repeater| repeater.authorizes(requester))
    }

    /// Adds `node` to the replicas, which are told of the request's end.
    pub fn add_replica(&mut self, node: Remote) {
        if !self.has_origin(&node) && !self.replicas.contains(&node) {
            if self.replicas.len() >= MAX_REPLICAS {
                self.replicas.remove(0);
            }
            self.replicas.push(node);
        }
    }

    /// `node` no longer waits for the request's end. If it was the origin, a replica takes its place.
    pub fn stop_telling(&mut self, node: &Remote) {
        self.replicas.retain(|replica| replica != node);
        if self.has_origin(node) {
            let successor = if self.is_open() { self.replicas.pop() } else { None };
            self.origin = successor.map_or(Origin::Local(Waiter::Nobody), Origin::Remote);
        }
    }

    /// Updates where the vault is, and remembers the previous node.
    pub fn set_location(&mut self, location: Location) {
        let before = std::mem::replace(&mut self.location, location);
        if let Location::Remote(node @ Remote::Node(_)) = &before
            && before != self.location
        {
            self.previous_nodes.retain(|known| known != node);
            self.previous_nodes.truncate(MAX_PREVIOUS_NODES - 1);
            self.previous_nodes.insert(0, node.clone());
        }
    }

    /// Notes that the request is sent to that cluster. If too many have it, the oldest is dropped, and its answer would
    /// be ignored.
    pub fn add_cluster(&mut self, cluster: &ClusterName) {
        if !self.sent_to_clusters.contains(cluster) {
            if self.sent_to_clusters.len() >= MAX_CLUSTERS {
                self.sent_to_clusters.remove(0);
            }
            self.sent_to_clusters.push(cluster.clone());
        }
    }

    /// Whether the agent waits for the answer at `node`.
    pub fn has_origin(&self, node: &Remote) -> bool {
        matches!(&self.origin, Origin::Remote(origin) if origin == node)
    }

    /// Whether an agent in another cluster waits for the answer.
    pub fn is_from_caller(&self) -> bool {
        matches!(self.origin, Origin::Remote(Remote::Caller(_)))
    }

    /// Whether the request was accepted and nobody waits on a connection, so that its agent may poll at any node.
    pub fn is_unattended(&self) -> bool {
        self.accepted && matches!(self.origin, Origin::Local(Waiter::Nobody))
    }

    /// Whether the request was sent to a federated cluster as the vault's presumed location.
    pub fn is_in_federation(&self) -> bool {
        matches!(self.location, Location::Remote(Remote::Cluster(_)))
    }

    /// Whether the request was sent to `node` as the vault's presumed node.
    pub fn is_located_at(&self, node: &Remote) -> bool {
        matches!(&self.location, Location::Remote(at) if at == node)
    }

    /// Whether the request has no answer, and its vault's location is unknown.
    pub fn is_unrouted(&self) -> bool {
        self.is_open() && self.location == Location::Unknown
    }

    /// Approximate memory, in bytes.
    pub fn weight(&self) -> usize {
        OVERHEAD + self.frame.len() + self.answer.as_ref().map_or(0, |answer| answer.len())
    }

    pub fn is_open(&self) -> bool {
        self.answer.is_none()
    }
}
