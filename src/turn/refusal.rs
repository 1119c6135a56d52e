//! Why requests and connections are refused, and datagrams dropped.

use crate::observe::refusals::refusals;

refusals! {
    /// Why a request or a connection is refused.
    pub enum TurnRefusal {
        Connections = "connections", "RELAY_TURN_MAX_ALLOCATIONS";
        AddressConnections = "connections", "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS";
        Malformed = "malformed";
        Rate = "rate", "RELAY_TURN_ADDRESS_RATE_LIMIT";
        Credentials = "credentials";
        Expired = "expired";
        Full = "full", "RELAY_TURN_MAX_ALLOCATIONS";
        UserFull = "user_full", "RELAY_TURN_USER_MAX_ALLOCATIONS";
        AddressFull = "address_full", "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS";
        PortInUse = "port_in_use";
        /// The allocation has no room for another peer, but the node has room for allocations.
        Peers = "peers";
    }
}

refusals! {
    /// Why a datagram is not relayed.
    pub enum DropReason {
        NoAllocation = "no_allocation";
        /// Too many requests wait behind the client's Allocate request.
        Allocating = "allocating";
        /// The node with the client's allocation is not known.
        NotLocated = "not_located";
        NoChannel = "no_channel";
        NoPermission = "no_permission";
        UnknownAttribute = "unknown_attribute";
        OwnAddress = "own_address";
        PeerDenied = "peer_denied";
        TooLarge = "too_large";
        Bandwidth = "bandwidth", "RELAY_TURN_USER_RATE";
        /// Another node has sent data for an address that this one does not relay.
        NotRelayed = "not_relayed";
        NodeGone = "node_gone";
        SlowClient = "slow_client";
        SocketFull = "socket_full";
        Unreachable = "unreachable";
    }
}

/// The metric label of a request that is refused with this error code.
pub fn label_of(code: u16) -> &'static str {
    match code {
        300 => "redirected",
        400 => "bad_request",
        403 => "peer_denied",
        437 => "mismatch",
        440 | 443 => "family",
        441 => "wrong_credentials",
        442 => "transport",
        486 => "quota",
        508 => "capacity",
        _ => "other",
    }
}
