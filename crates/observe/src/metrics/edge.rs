//! Metrics of the public port.

use super::{Counter, Family, Gauge, Reason};

metrics! {
    /// Connections, WebSockets and traffic of the public port.
    pub struct EdgeMetrics {}

    accepted: Counter = "edge_accepted", "TCP connections accepted";
    tls_handshakes: Counter = "edge_tls_handshakes", "TLS handshakes completed at the TLS port";
    connections: Gauge = "edge_connections", "TCP connections open now";
    websockets: Gauge = "edge_websockets", "WebSockets open now";
    throttled: Gauge = "edge_throttled", "Clients whose new work waits because the node is short of CPU time";
    refused: Family<Reason, Counter> = "edge_refused", "Connections and requests rejected, by reason";
    closed: Family<Reason, Counter> = "edge_closed", "WebSockets closed by this node, by reason";
    received_bytes: Counter = "edge_received_bytes", "Bytes of WebSocket messages received";
    sent_bytes: Counter = "edge_sent_bytes", "Bytes of WebSocket messages sent";
    queued_bytes: Gauge = "edge_queued_bytes", "Bytes in the send queues of WebSockets";
    admitted: Counter = "auth_admitted", "Tokens accepted: of requests, of new WebSockets, and renewals";
    not_admitted: Family<Reason, Counter> = "auth_refused", "Requests and WebSockets that admission refused, by reason";
    key_fetches: Family<Reason, Counter> = "auth_key_fetches", "Fetches of the JWK Set from its URL, by outcome";
}
