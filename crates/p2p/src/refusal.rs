//! Why connections and streams are refused, whatever their protocol. Each service has its own reasons for requests.

use waystation_observe::refusals;

refusals! {
    /// Why a connection is refused.
    pub enum ConnectionRefusal {
        Full = "connections", "RELAY_P2P_MAX_CONNECTIONS";
        Memory = "memory", "RELAY_MEMORY_BYTES";
        AddressFull = "address_connections", "RELAY_P2P_ADDRESS_MAX_CONNECTIONS";
        Blocked = "blocked";
        PeerFull = "peer", "RELAY_P2P_PEER_MAX_CONNECTIONS";
        SubjectFull = "subject_connections", "RELAY_SUBJECT_MAX_CONNECTIONS";
        AddressRate = "address_rate", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        /// Too many QUIC handshakes are in progress, in all or from the address.
        Handshakes = "beginning";
        /// The relay is opening too many connections, in all or to the address.
        Dials = "dialling";
        /// The dial leads to an address that is private, or not that of the peer.
        DialElsewhere = "dial_elsewhere";
        /// The header of a trusted proxy is malformed, or has not arrived.
        ProxyProtocol = "proxy_protocol";
        /// A trusted proxy has sent no header to a port that requires one, or one to a port that takes none.
        ProxyPolicy = "proxy_policy", "RELAY_PROXY_PROTOCOL";
        ProxyBusy = "proxy_busy";
        /// The WebSocket request is too long.
        Headers = "headers";
        /// The HTTP request is no WebSocket handshake.
        NoWebSocket = "no_websocket";
        /// Too many connections of the TLS port wait for the swarm.
        Backlog = "backlog";
    }
}

refusals! {
    /// Why a stream is not served, or no longer.
    pub enum StreamRefusal {
        /// The connection has too many requests of this kind.
        Busy = "busy";
        Relayed = "relayed";
        Broken = "broken";
        Slow = "slow";
        Malformed = "malformed";
        Unexpected = "unexpected";
        /// Responses that peers have not read fill the memory for them.
        ResponsesFull = "answers";
        /// Data waits on a mailbox stream while the memory is short.
        Memory = "memory", "RELAY_MEMORY_BYTES";
        /// A gossipsub RPC has too many parts.
        TooMany = "too_many";
        /// Too many gossipsub messages of the peer were refused.
        RefusedMuch = "refused_much";
    }
}
