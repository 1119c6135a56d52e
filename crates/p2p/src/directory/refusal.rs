//! Why a directory request is refused, with the text that the peer gets.

use waystation_observe::refusals;
use waystation_wire::p2p::directory::MAX_NAME_CHARS;

refusals! {
    #[derive(thiserror::Error)]
    pub enum DirectoryRefusal {
        /// Without the white space around it, the name is empty or too long.
        #[error("display_name must be 1-{MAX_NAME_CHARS} characters")]
        NameLength = "name_length";
        /// Control characters could disturb programs that display the name.
        #[error("display_name must not contain control characters")]
        NameControl = "name_control";
        #[error("relay_addr must be empty, or lead to you by a circuit through a relay of this cluster")]
        UnknownRelay = "relay_addr", "RELAY_P2P_DIRECTORY_RELAYS";
        #[error("too many requests, try again in a minute")]
        PeerRate = "peer_rate", "RELAY_P2P_PEER_RATE_LIMIT";
        #[error("too many requests, try again in a minute")]
        AddressRate = "address_rate", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        #[error("the directory is busy, try again")]
        Busy = "busy";
        #[error("the directory takes no more profiles, try again later")]
        Full = "full", "RELAY_P2P_DIRECTORY_BYTES";
        #[error("the directory takes no more profiles, try again later")]
        AddressFull = "address_full", "RELAY_P2P_DIRECTORY_BYTES";
        #[error("the relay failed, try again")]
        Failed = "failed";
    }
}
