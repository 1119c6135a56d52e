//! Why requests and connections are refused, and datagrams dropped.

use stun_types::attribute::ErrorCode;

use waystation_observe::refusals;

use super::responses::Code;

refusals! {
    /// Why a request or a connection is refused.
    pub enum TurnRefusal {
        Connections = "connections", "RELAY_TURN_MAX_ALLOCATIONS";
        AddressConnections = "connections", "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS";
        Memory = "connections", "RELAY_MEMORY_BYTES";
        /// A trusted proxy has sent no header although one is required, or one although none is taken.
        ProxyPolicy = "proxy_policy", "RELAY_PROXY_PROTOCOL";
        ProxyProtocol = "proxy_protocol";
        Handshake = "handshake";
        Malformed = "malformed";
        /// A client begins with TLS, and the node has no certificate for it.
        NoCertificate = "malformed", "RELAY_TURN_TLS_CERT";
        BadRequest = "bad_request";
        UnknownAttribute = "unknown_attribute";
        Rate = "rate", "RELAY_TURN_ADDRESS_RATE_LIMIT";
        Secret = "credentials", "RELAY_TURN_SECRET";
        SecretOfFile = "credentials", "RELAY_TURN_SECRET_FILE";
        User = "credentials", "RELAY_TURN_USERS_FILE";
        /// The user is stored with a key, which fits one realm only.
        UserKey = "credentials", "RELAY_TURN_REALM", "RELAY_TURN_USERS_FILE";
        Blocked = "blocked";
        Expired = "expired";
        OtherUser = "wrong_credentials";
        Mismatch = "mismatch";
        Transport = "transport";
        Family = "family", "RELAY_TURN_PUBLIC_IP";
        PeerFamily = "family";
        Full = "full", "RELAY_TURN_MAX_ALLOCATIONS";
        UserFull = "user_full", "RELAY_TURN_USER_MAX_ALLOCATIONS";
        AddressFull = "address_full", "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS";
        NoPublicAddress = "capacity", "RELAY_TURN_PUBLIC_IP";
        NoPort = "capacity", "RELAY_TURN_PORT_RANGE_START", "RELAY_TURN_PORT_RANGE_END";
        /// A relayed port cannot be opened, and the error has been logged.
        Socket = "capacity";
        Reservation = "capacity";
        LookUps = "capacity";
        Draining = "capacity";
        Redirected = "redirected";
        PortInUse = "port_in_use";
        PeerDenied = "peer_denied", "RELAY_TURN_DENIED_PEERS";
        PeerNotAllowed = "peer_denied", "RELAY_TURN_ALLOWED_PEERS";
        /// The allocation has no room for another peer, but the node has room for allocations.
        Peers = "peers";
    }
}

impl TurnRefusal {
    /// The error code for a request that is refused so. Refused connections and messages get no response.
    pub fn code(self) -> Code {
        match self {
            Self::BadRequest => ErrorCode::BAD_REQUEST,
            Self::UnknownAttribute => ErrorCode::UNKNOWN_ATTRIBUTE,
            Self::Secret | Self::SecretOfFile | Self::User | Self::UserKey | Self::Expired => ErrorCode::UNAUTHORIZED,
            Self::OtherUser => ErrorCode::WRONG_CREDENTIALS,
            Self::Mismatch => ErrorCode::ALLOCATION_MISMATCH,
            Self::Transport => ErrorCode::UNSUPPORTED_TRANSPORT_PROTOCOL,
            Self::Family => ErrorCode::ADDRESS_FAMILY_NOT_SUPPORTED,
            Self::PeerFamily => ErrorCode::PEER_ADDRESS_FAMILY_MISMATCH,
            Self::Full | Self::UserFull | Self::AddressFull => ErrorCode::ALLOCATION_QUOTA_REACHED,
            Self::Redirected => ErrorCode::TRY_ALTERNATE,
            Self::PeerDenied | Self::PeerNotAllowed | Self::Blocked => ErrorCode::FORBIDDEN,
            _ => ErrorCode::INSUFFICIENT_CAPACITY,
        }
    }

    /// The cause for the log, if no setting is behind the refusal.
    pub fn cause(self) -> Option<&'static str> {
        Some(match self {
            Self::ProxyProtocol => "a trusted proxy has sent a malformed header of the PROXY protocol",
            Self::Handshake => "the TLS handshake failed: check that clients trust the certificate and use its name",
            Self::Malformed => "a message is neither STUN nor TURN, as from a scanner, or from a client with DTLS",
            Self::BadRequest => "a request is invalid, or its method is not supported, such as those of RFC 6062",
            Self::UnknownAttribute => {
                "a request needs an attribute that is not supported, such as CHANGE-REQUEST of RFC 3489 and RFC 5780"
            }
            Self::Expired => {
                "credentials have expired, or their name does not begin with the time of their expiry: check the clocks \
                 of this node and of the server that makes them"
            }
            Self::Blocked => "an operator has blocked the user or its network",
            Self::OtherUser => "a request has other credentials than its allocation",
            Self::Mismatch => "a request is about an allocation that has ended, or asks for a second one",
            Self::Transport => "a client wants to reach peers over TCP (RFC 6062), and only UDP is relayed",
            Self::PeerFamily => "a peer has another address family than the allocation, which is usual with browsers",
            Self::Reservation => "a reserved port has expired, or too many are reserved",
            Self::LookUps => "too many requests wait for other nodes to count the allocations of their users",
            Self::Draining => "this node drains, and no other one can take the client",
            Self::Redirected => "this node drains, and sends the client to another one",
            Self::PortInUse => "another program has a port of the range for allocations, so another one is tried",
            Self::Peers => "an allocation has as many permissions or channels as it may have",
            _ => return None,
        })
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
        /// The peer is on the machine of a node, and its address is not allowed by itself.
        OwnAddress = "own_address", "RELAY_TURN_ALLOWED_PEERS";
        /// The peer is a port of a node, or a relayed address that has ended.
        NodePort = "own_address";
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
