//! Converts between protobuf messages and domain types.

use std::net::{IpAddr, Ipv6Addr};

use crate::proto;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::{Generation, NodeRun};
use waystation_domain::principal::{Kind, Liveness, Principal};

/// Encodes a principal.
#[must_use]
pub fn principal(principal: &Principal) -> proto::Principal {
    let kind = match principal.kind {
        Kind::Vault => proto::Kind::Vault,
        Kind::Session => proto::Kind::Session,
        Kind::Mailbox => proto::Kind::Mailbox,
        Kind::Peer => proto::Kind::Peer,
    };
    proto::Principal { kind: kind.into(), name: principal.name.to_string() }
}

/// Decodes a principal. Returns `None` for a kind that this version does not know.
#[must_use]
pub fn principal_from(wire: Option<&proto::Principal>) -> Option<Principal> {
    let wire = wire?;
    let kind = match wire.kind() {
        proto::Kind::Vault => Kind::Vault,
        proto::Kind::Session => Kind::Session,
        proto::Kind::Mailbox => Kind::Mailbox,
        proto::Kind::Peer => Kind::Peer,
        proto::Kind::Unspecified => return None,
    };
    Some(Principal { kind, name: wire.name.as_str().into() })
}

/// Encodes how live a session is.
#[must_use]
pub fn liveness(liveness: Liveness) -> proto::Standing {
    match liveness {
        Liveness::Waiting => proto::Standing::Waiting,
        Liveness::Polling => proto::Standing::Polling,
        Liveness::Live => proto::Standing::Live,
    }
}

/// Decodes how live a session is.
#[must_use]
pub fn liveness_from(wire: proto::Standing) -> Option<Liveness> {
    match wire {
        proto::Standing::Unspecified => None,
        proto::Standing::Waiting => Some(Liveness::Waiting),
        proto::Standing::Polling => Some(Liveness::Polling),
        proto::Standing::Live => Some(Liveness::Live),
    }
}

/// The reply that `run` serves a principal.
#[must_use]
pub fn located(run: &NodeRun, epoch: Epoch, liveness: Liveness) -> proto::Located {
    proto::Located {
        node_id: run.node.to_string(),
        generation: run.generation.0,
        epoch: epoch.0,
        standing: self::liveness(liveness).into(),
        lost_wait_ms: 0,
    }
}

/// The node that serves a principal, with the session's epoch and liveness, if the reply names one.
#[must_use]
pub fn located_from(located: &proto::Located) -> Option<(NodeRun, Epoch, Liveness)> {
    let run = node_run(&located.node_id, located.generation)?;
    Some((run, Epoch(located.epoch), liveness_from(located.standing())?))
}

/// Builds the run of a node from its id and generation. Returns `None` if the id is empty or invalid.
#[must_use]
pub fn node_run(node_id: &str, generation: u64) -> Option<NodeRun> {
    Some(NodeRun { node: node_id.parse().ok()?, generation: Generation(generation) })
}

/// Encodes 16 bytes.
#[must_use]
pub fn bits(bytes: [u8; 16]) -> proto::Bits {
    let bits = u128::from_be_bytes(bytes);
    proto::Bits { high: (bits >> 64) as u64, low: bits as u64 }
}

/// Decodes 16 bytes.
#[must_use]
pub fn bits_from(wire: &proto::Bits) -> [u8; 16] {
    (u128::from(wire.high) << 64 | u128::from(wire.low)).to_be_bytes()
}

/// Encodes an IP address. IPv4 becomes an IPv4-mapped IPv6 address.
#[must_use]
pub fn address(address: IpAddr) -> proto::Bits {
    match address {
        IpAddr::V4(v4) => bits(v4.to_ipv6_mapped().octets()),
        IpAddr::V6(v6) => bits(v6.octets()),
    }
}

/// Decodes an IP address.
#[must_use]
pub fn address_from(wire: &proto::Bits) -> IpAddr {
    IpAddr::V6(Ipv6Addr::from(bits_from(wire))).to_canonical()
}
