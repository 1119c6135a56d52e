//! Why the public port refuses a connection or a request, and why it closes a WebSocket.

use waystation_observe::refusals;
use waystation_security::admission::Refusal;

refusals! {
    /// Why a connection or an HTTP request is refused.
    pub(super) enum Refused {
        Connections = "connections", "RELAY_MAX_CONNECTIONS";
        Memory = "memory", "RELAY_MEMORY_BYTES";
        AddressConnections = "address_connections", "RELAY_ADDRESS_MAX_CONNECTIONS";
        /// A trusted proxy has sent no header to a port that requires one, or one to a port that takes none.
        ProxyPolicy = "proxy_policy", "RELAY_PROXY_PROTOCOL";
        RateLimit = "rate_limit", "RELAY_ADDRESS_RATE_LIMIT";
        TooBig = "too_big", "RELAY_MAX_MESSAGE_SIZE";
        MetricsToken = "metrics_token", "RELAY_METRICS_TOKEN", "RELAY_METRICS_TOKEN_FILE";
        Blocked = "blocked";
        Overloaded = "overloaded";
        ServiceDisabled = "service_disabled", "RELAY_SERVICES";
        /// A client of another machine has used the port without TLS, although the node has a TLS port.
        TlsRequired = "tls_required", "RELAY_LISTEN_ADDR";
    }
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Full => Self::Connections,
            Refusal::AddressFull => Self::AddressConnections,
        }
    }
}

refusals! {
    /// Why the relay sends a close frame.
    pub(super) enum Closed {
        Normal = "normal";
        Idle = "idle";
        Restart = "restart";
        Blocked = "blocked";
        Policy = "policy";
        Protocol = "protocol";
        ProtocolError = "protocol_error";
        InvalidUtf8 = "invalid_utf8";
        RateLimit = "rate_limit", "RELAY_CONNECTION_RATE_LIMIT";
        TooBig = "too_big", "RELAY_MAX_MESSAGE_SIZE";
    }
}

refusals! {
    /// Why a connection of the TLS port reaches no service.
    pub(super) enum TlsRefused {
        Plain = "tls_plain";
        Timeout = "tls_timeout";
        Handshake = "tls_handshake";
        UnknownName = "tls_unknown_name";
        NoCertificate = "tls_no_certificate";
        NoChallenge = "tls_no_challenge";
        NoTurn = "tls_no_turn";
    }
}
