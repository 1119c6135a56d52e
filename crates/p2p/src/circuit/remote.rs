//! Requests to connect a circuit at another node, or in a federated cluster.

use std::time::Duration;

use libp2p::PeerId;
use tracing::Span;

use waystation_cluster::proto::CircuitOpen;
use waystation_observe::trace;
use waystation_wire::p2p::circuit::Status;

use super::refusal::{CircuitRefusal, Refused};

/// Time-out for another node or cluster to connect a circuit to its target.
pub const REMOTE_TIMEOUT: Duration = Duration::from_secs(12);

/// If a target does not accept a circuit in this time, other nodes and clusters are asked for it too: its connection
/// may be dead, and the target somewhere else. Stock sources give up after ten seconds.
pub const STOP_DELAY: Duration = Duration::from_secs(2);

/// A request to connect a circuit between these peers. The callee's span becomes a child of `span`.
pub fn circuit_request(source: PeerId, target: PeerId, span: &Span) -> CircuitOpen {
    let bytes = |peer: PeerId| peer.to_bytes().into();
    let traceparent = trace::traceparent_of(span).unwrap_or_default();
    CircuitOpen { hello: None, source: bytes(source), target: bytes(target), crossed: false, traceparent }
}

/// The error for a circuit that another node or cluster has refused with this status code.
pub fn remote_refusal(code: i32) -> Refused {
    match Status::try_from(code) {
        Ok(Status::NoReservation) => (Status::NoReservation, CircuitRefusal::Moved),
        Ok(status) => (status, CircuitRefusal::RefusedThere),
        Err(_) => (Status::ConnectionFailed, CircuitRefusal::NodeFailed),
    }
}

pub fn peer_id(bytes: &[u8]) -> Result<PeerId, Refused> {
    PeerId::from_bytes(bytes).map_err(|_| (Status::MalformedMessage, CircuitRefusal::Malformed))
}
