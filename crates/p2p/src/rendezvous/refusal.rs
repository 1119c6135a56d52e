//! Why a registration or a discovery is refused.

use waystation_observe::refusals;
use waystation_wire::p2p::rendezvous::Status;

refusals! {
    pub enum RendezvousRefusal {
        AddressRate = "address_rate", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        Ttl = "ttl";
        Record = "record";
        RecordOfOtherPeer = "not_authorized";
        PeerFull = "peer_full", "RELAY_P2P_PEER_MAX_REGISTRATIONS";
        NamespaceFull = "namespace_full", "RELAY_P2P_NAMESPACE_MAX_REGISTRATIONS";
        AddressFull = "address_full", "RELAY_P2P_REGISTRATIONS_BYTES";
        Full = "full", "RELAY_P2P_REGISTRATIONS_BYTES";
        Failed = "failed";
        DiscoveryRate = "full", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        /// No node has answered a discovery.
        NotDiscovered = "full";
        AllNamespaces = "not_authorized", "RELAY_P2P_LIST_ALL_NAMESPACES";
        Cookie = "cookie";
    }
}

impl RendezvousRefusal {
    /// The status that the peer gets.
    pub fn status(self) -> Status {
        match self {
            Self::Ttl => Status::InvalidTtl,
            Self::Record => Status::InvalidSignedPeerRecord,
            Self::Cookie => Status::InvalidCookie,
            Self::RecordOfOtherPeer | Self::AllNamespaces => Status::NotAuthorized,
            Self::Failed => Status::InternalError,
            Self::AddressRate | Self::DiscoveryRate | Self::NotDiscovered => Status::Unavailable,
            Self::PeerFull | Self::NamespaceFull | Self::AddressFull | Self::Full => Status::Unavailable,
        }
    }
}
