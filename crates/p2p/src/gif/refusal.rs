//! Why a GIF search is not made.

use waystation_observe::refusals;

refusals! {
    pub enum GifRefusal {
        PeerRate = "peer_rate", "RELAY_P2P_GIF_PEER_RATE_LIMIT";
        AddressRate = "address_rate", "RELAY_P2P_GIF_ADDRESS_RATE_LIMIT";
        /// Too many calls to the provider are running.
        Busy = "busy";
        Calls = "rate", "RELAY_P2P_GIF_RATE_LIMIT";
        AddressCalls = "address_calls", "RELAY_P2P_GIF_RATE_LIMIT";
    }
}
