//! Why a reservation or a circuit is refused.

use waystation_observe::refusals;
use waystation_wire::p2p::circuit::Status;

refusals! {
    pub enum ReservationRefusal {
        Relayed = "relayed";
        NotListed = "not_listed", "RELAY_P2P_RESERVATION_PEERS", "RELAY_P2P_RESERVATION_PEERS_FILE";
        Draining = "draining";
        AddressRate = "address_rate", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        /// The relay knows no address of its own. Clients treat a reservation without addresses as broken.
        NoAddress = "no_address";
        /// The connection has ended.
        Gone = "gone";
        Full = "full", "RELAY_P2P_MAX_RESERVATIONS";
        AddressFull = "address_full", "RELAY_P2P_ADDRESS_MAX_RESERVATIONS";
    }
}

impl ReservationRefusal {
    /// Describes the cause, if the node would refuse any other peer too and is not meant to.
    pub fn fault_of_node(self) -> Option<&'static str> {
        match self {
            Self::NoAddress => Some("the node knows no address of its own: set RELAY_P2P_EXTERNAL_ADDRS"),
            Self::Full => Some("the node has as many as RELAY_P2P_MAX_RESERVATIONS allows"),
            _ => None,
        }
    }

    /// The status that the peer gets. `RESOURCE_LIMIT_EXCEEDED` is for circuits only (specification, "Reservation").
    pub fn status(self) -> Status {
        if matches!(self, Self::Relayed | Self::NotListed) {
            Status::PermissionDenied
        } else {
            Status::ReservationRefused
        }
    }
}

refusals! {
    pub enum CircuitRefusal {
        Malformed = "malformed";
        Relayed = "relayed";
        Itself = "itself";
        AddressRate = "address_rate", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        Draining = "draining";
        Full = "circuits", "RELAY_P2P_MAX_CIRCUITS";
        Memory = "memory", "RELAY_MEMORY_BYTES";
        SourceFull = "source_circuits", "RELAY_P2P_PEER_MAX_CIRCUITS";
        TargetFull = "target_circuits", "RELAY_P2P_PEER_MAX_CIRCUITS";
        PairFull = "pair_circuits";
        AddressFull = "address_circuits", "RELAY_P2P_ADDRESS_MAX_CIRCUITS";
        AddressShare = "address_share", "RELAY_P2P_PEER_MAX_CIRCUITS";
        ClusterShare = "cluster_share", "RELAY_P2P_PEER_MAX_CIRCUITS";
        NoReservation = "no_reservation";
        /// The node that had the target's reservation has died.
        Lost = "lost";
        /// A node that may have the target is silent.
        Unreachable = "unreachable";
        /// The node or cluster that was found has no reservation of the target.
        Moved = "moved";
        RefusedThere = "refused_there";
        NodeFailed = "node_failed";
        RegionFailed = "region_failed";
        StopFailed = "stop_failed";
        StopBroken = "stop_broken";
        StopMalformed = "stop_malformed";
        StopRefused = "stop_refused";
        StopSlow = "stop_slow";
    }
}

/// The status that the source of a circuit gets, and the reason. The reason does not decide the status, because that of
/// another node or cluster is passed on.
pub type Refused = (Status, CircuitRefusal);
