//! Classifies the failure of an Allocate request: which refusal the client gets, and whether the node is to blame and
//! should report it to the operator.

use std::io;

use super::refusal::TurnRefusal;

/// The reason for which a client gets no allocation.
pub enum Failure {
    Refused(TurnRefusal),
    /// The server has had a public address of the requested family, and has none now.
    FamilyLost,
    /// No relay port could be opened, for a reason other than the port being in use.
    Socket(io::Error),
}

impl From<TurnRefusal> for Failure {
    fn from(refusal: TurnRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl Failure {
    pub fn refusal(&self) -> TurnRefusal {
        match self {
            Self::Refused(refusal) => *refusal,
            Self::FamilyLost => TurnRefusal::Family,
            Self::Socket(_) => TurnRefusal::Socket,
        }
    }

    /// Returns a message for the operator if the node is to blame, or `None` if the cause is the client's request, a
    /// quota or a drain. Only the harmless causes are listed, so that a new kind of refusal is reported by default.
    pub fn fault_of_node(&self) -> Option<String> {
        use TurnRefusal::*;
        let text = match self {
            Self::Socket(error) => return Some(error.to_string()),
            Self::FamilyLost => "this machine has lost its public address of the family that clients ask for",
            Self::Refused(BadRequest | Expired | Transport | Family | Reservation) => return None,
            Self::Refused(UserFull | AddressFull | Draining | Blocked) => return None,
            Self::Refused(Full) => "the node has as many as RELAY_TURN_MAX_ALLOCATIONS allows",
            Self::Refused(NoPublicAddress) => "this machine has no public address, and RELAY_TURN_PUBLIC_IP gives none",
            Self::Refused(NoPort) => "no port from RELAY_TURN_PORT_RANGE_START to RELAY_TURN_PORT_RANGE_END is free",
            Self::Refused(other) => return Some(other.cause().map_or_else(|| format!("{other:?}"), str::to_owned)),
        };
        Some(text.to_owned())
    }
}
