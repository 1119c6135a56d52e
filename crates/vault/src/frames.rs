//! Converts between the vault service's records and the frames that nodes exchange.

use std::time::Duration;

use bytes::Bytes;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::convert;
use waystation_cluster::proto::{self, Bits, Deliver, frame::Body, refused::Reason};
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_observe::trace;
use waystation_wire::dcp::envelope::RecordId;

use super::record::{Location, Origin, PollToken, Record, Submitter};
use super::refusal::Refusal;
use super::tickets::Tickets;

/// The wait by which another cluster tells [`Refusal::Unavailable`] from [`Refusal::Full`].
const UNAVAILABLE_WAIT: Duration = Duration::from_secs(1);

/// A `Deliver` frame that sends a record and these tickets to another node. That node sends the answer to the record's
/// origin.
pub fn deliver(vault: &VaultId, record: &Record, tickets: &Tickets) -> Body {
    Body::Deliver(Box::new(encode(vault, record, tickets)))
}

fn encode(vault: &VaultId, record: &Record, tickets: &Tickets) -> Deliver {
    let origin = match &record.origin {
        Origin::Remote(Remote::Node(node)) => Some(node),
        // No origin means that the sender is the origin.
        _ => None,
    };
    Deliver {
        record_id: id_bits(record.id),
        vault_id: vault.as_str().to_owned(),
        request_id: record.request.as_str().to_owned(),
        frame: record.frame.clone().into(),
        expires_ms: record.expires.0,
        address: Some(convert::address(record.submitter.address)),
        token: record.submitter.token.map(|token| convert::bits(token.0)),
        origin_node: origin.map(|run| run.node.to_string()).unwrap_or_default(),
        origin_generation: origin.map_or(0, |run| run.generation.0),
        accepted: record.accepted,
        answer: record.answer.clone().map(Bytes::from).unwrap_or_default(),
        hops: 1,
        traceparent: trace::traceparent_of(&record.span).unwrap_or_default(),
        order: record.order,
        crossings: u32::from(record.from_federation),
        tickets: tickets.encode(),
        ..Deliver::default()
    }
}

/// A `Deliver` frame that has another node keep a copy of a record in case this one dies.
pub fn replicate(vault: &VaultId, record: &Record, tickets: &Tickets, me: &NodeRun) -> Deliver {
    let home = match &record.location {
        Location::Local(_) => Some(me),
        Location::Remote(Remote::Node(node)) => Some(node),
        _ => None,
    };
    Deliver {
        guard: true,
        home_node: home.map(|run| run.node.to_string()).unwrap_or_default(),
        home_generation: home.map_or(0, |run| run.generation.0),
        ..encode(vault, record, tickets)
    }
}

/// A record that another node or cluster has sent: the checked content of a [`Deliver`].
#[derive(Debug)]
pub struct ReceivedRecord {
    pub id: RecordId,
    pub request: RequestId,
    /// The frame for the vault; empty for a kept answer.
    pub frame: Utf8Bytes,
    /// The frame for the agent, if the request is answered.
    pub answer: Option<Utf8Bytes>,
    pub expires: Millis,
    pub submitter: Submitter,
    pub tickets: Tickets,
    pub origin: Remote,
    /// Orders the requests of a vault, as [`Record::order`]; zero if the sender does not set it.
    pub order: u64,
    /// The trace context of the request; empty while tracing is off.
    pub traceparent: String,
    /// Whether its agent has been told that it is accepted.
    pub accepted: bool,
    /// Whether it has come from another cluster.
    pub from_federation: bool,
    /// Whether the record is only a copy to keep, for a vault at `home`.
    pub is_replica: bool,
    /// The node at which the vault is connected, for a copy to keep.
    pub home: Option<NodeRun>,
}

/// Checks a [`Deliver`]. Returns `None` if it is malformed or has been forwarded before.
pub fn record_from(wire: Deliver, from: &Remote) -> Option<ReceivedRecord> {
    if wire.hops > 1 || wire.crossings > 1 {
        return None;
    }
    let answer = if wire.answer.is_empty() { None } else { Some(text(wire.answer)?) };
    Some(ReceivedRecord {
        id: id_from(wire.record_id.as_ref())?,
        request: wire.request_id.as_str().into(),
        frame: text(wire.frame)?,
        answer,
        expires: Millis(wire.expires_ms),
        submitter: submitter(wire.address.as_ref(), wire.token.as_ref())?,
        tickets: Tickets::decode(wire.tickets.as_ref()),
        origin: convert::node_run(&wire.origin_node, wire.origin_generation).map_or_else(|| from.clone(), Remote::Node),
        order: wire.order,
        traceparent: wire.traceparent,
        accepted: wire.accepted,
        from_federation: wire.crossings > 0,
        is_replica: wire.guard,
        home: convert::node_run(&wire.home_node, wire.home_generation),
    })
}

/// Converts a text from another node; `None` if it is not UTF-8. The bytes are a slice of the buffer of a whole batch
/// and would keep all of it in memory, so they are copied unless they are most of it.
pub fn text(bytes: Bytes) -> Option<Utf8Bytes> {
    /// Half of the chunk size in which batches are read.
    const LARGE: usize = 16 << 10;
    if bytes.len() > LARGE { Utf8Bytes::try_from(bytes).ok() } else { str::from_utf8(&bytes).ok().map(Utf8Bytes::from) }
}

/// Converts a submitter's address and token. The token may be missing.
pub fn submitter(address: Option<&Bits>, token: Option<&Bits>) -> Option<Submitter> {
    let token = token.map(|bits| PollToken(convert::bits_from(bits)));
    Some(Submitter { address: convert::address_from(address?), token })
}

/// An `Accepted` frame from the request's home. `remaining` is what the vault's rate limit still allows, if it was just
/// checked.
pub fn accepted(vault: &VaultId, request: &RequestId, id: RecordId, remaining: Option<u32>) -> Body {
    accepted_with(vault, request, id, remaining, &Tickets::default())
}

/// The same, which also returns these tickets.
pub fn accepted_with(
    vault: &VaultId,
    request: &RequestId,
    id: RecordId,
    remaining: Option<u32>,
    tickets: &Tickets,
) -> Body {
    Body::Accepted(proto::Accepted {
        record_id: id_bits(id),
        vault_id: vault.as_str().to_owned(),
        request_id: request.as_str().to_owned(),
        remaining,
        tickets: tickets.encode(),
    })
}

pub fn answer(vault: &VaultId, request: &RequestId, id: RecordId, frame: &Utf8Bytes) -> Body {
    Body::Answer(proto::Answer {
        record_id: id_bits(id),
        vault_id: vault.as_str().to_owned(),
        request_id: request.as_str().to_owned(),
        frame: frame.clone().into(),
    })
}

/// A `Find` frame for this request.
pub fn find(vault: &VaultId, request: &RequestId, id: RecordId) -> proto::Find {
    proto::Find { vault_id: vault.to_string(), request_id: request.to_string(), record_id: id_bits(id), recall: false }
}

/// A `ForwardAnswer` frame with a vault's answer to the request of that id.
pub fn offer(vault: &VaultId, request: &RequestId, frame: &Utf8Bytes) -> proto::ForwardAnswer {
    proto::ForwardAnswer {
        vault_id: vault.to_string(),
        request_id: request.to_string(),
        frame: frame.clone().into(),
        hops: 1,
        ..proto::ForwardAnswer::default()
    }
}

/// A `Refused` frame from a node that does not have the vault.
pub fn not_here(vault: &VaultId, request: &RequestId, id: RecordId, tickets: &Tickets) -> Body {
    refused_frame(vault, request, id, (Reason::NotHere, Duration::ZERO), tickets)
}

/// A `Refused` frame to `to`, for a request that its home has refused or given up.
pub fn refused(
    to: &Remote,
    vault: &VaultId,
    request: &RequestId,
    id: RecordId,
    refusal: &Refusal,
    tickets: &Tickets,
) -> Body {
    let reason = match refusal {
        Refusal::VaultLimit(_, wait) => (Reason::RateLimited, *wait),
        Refusal::Full => (Reason::Full, Duration::ZERO),
        Refusal::Expired => (Reason::Expired, Duration::ZERO),
        Refusal::Lost => (Reason::Lost, Duration::ZERO),
        Refusal::NotConnected(_) => (Reason::NotConnected, Duration::ZERO),
        // Another cluster would take `NotHere` for the vault's absence.
        Refusal::Unavailable if matches!(to, Remote::Caller(_)) => (Reason::Full, UNAVAILABLE_WAIT),
        // The other reasons concern only this node and say nothing about the vault.
        _ => (Reason::NotHere, Duration::ZERO),
    };
    refused_frame(vault, request, id, reason, tickets)
}

fn refused_frame(
    vault: &VaultId,
    request: &RequestId,
    id: RecordId,
    (reason, wait): (Reason, Duration),
    tickets: &Tickets,
) -> Body {
    Body::Refused(proto::Refused {
        record_id: id_bits(id),
        vault_id: vault.as_str().to_owned(),
        request_id: request.as_str().to_owned(),
        reason: reason.into(),
        retry_after_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        tickets: tickets.encode(),
    })
}

/// Whether a node may send a request on after a refusal for this reason. If not, the refusal ends the request.
pub fn may_reroute(reason: Reason) -> bool {
    matches!(reason, Reason::NotHere | Reason::Unspecified | Reason::Lost)
}

/// A `VaultTombstones` frame for these records.
pub fn tombstones<'a>(vault: &VaultId, records: impl IntoIterator<Item = &'a Record>) -> Body {
    let encode = |record: &Record| proto::vault_tombstones::Tombstone {
        record_id: id_bits(record.id),
        request_id: record.request.as_str().to_owned(),
        expires_ms: record.expires.0,
        tickets: record.tickets.copy().encode(),
    };
    let tombstones = records.into_iter().map(encode).collect();
    Body::VaultTombstones(proto::VaultTombstones { vault_id: vault.as_str().to_owned(), tombstones })
}

pub fn id_bits(id: RecordId) -> Option<Bits> {
    Some(convert::bits(id.0))
}

pub fn id_from(bits: Option<&Bits>) -> Option<RecordId> {
    bits.map(|bits| RecordId(convert::bits_from(bits)))
}
