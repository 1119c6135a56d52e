//! Metrics of the TURN server.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Reason, count, start_at_zero};

/// Which way data goes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Direction {
    /// `to_peer` or `to_client`; on the link, `to_node` or `from_node`.
    direction: &'static str,
}

/// Allocations, what was refused, and what was relayed.
#[derive(Debug)]
pub struct TurnMetrics {
    /// Allocations that exist.
    pub allocations: Gauge,
    /// Allocations that were made.
    pub allocated: Counter,
    /// Binding requests that were answered.
    pub bindings: Counter,
    /// Clients that nodes of earlier releases have announced.
    pub remote_clients: Gauge,
    /// Datagrams of clients that were handed over to the node with the client's allocation.
    pub handed_over: Counter,
    look_ups: Family<Reason, Counter>,
    refused: Family<Reason, Counter>,
    dropped: Family<Reason, Counter>,
    /// To peers and to clients: looked up once, because every datagram counts here.
    datagrams: [Counter; 2],
    bytes: [Counter; 2],
    /// To other nodes and from them.
    link_datagrams: [Counter; 2],
    link_refused: Family<Reason, Counter>,
}

impl TurnMetrics {
    /// Counts a message or connection that was refused.
    pub fn refuse(&self, reason: &'static str) {
        count(&self.refused, reason);
    }

    /// Counts a request that was refused with an error code.
    pub fn refuse_request(&self, code: u16) {
        self.refuse(match code {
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
        });
    }

    /// Counts a look-up at other nodes: for a `quota`, or of the client that has sent a `request` or `data`.
    pub fn look_up(&self, reason: &'static str) {
        count(&self.look_ups, reason);
    }

    /// Counts a datagram that was not relayed.
    pub fn drop_one(&self, reason: &'static str) {
        count(&self.dropped, reason);
    }

    /// Counts datagrams that were relayed, to peers (0) or to clients (1), and their bytes.
    pub fn relayed(&self, direction: usize, datagrams: u64, bytes: u64) {
        self.datagrams[direction].inc_by(datagrams);
        self.bytes[direction].inc_by(bytes);
    }

    /// Counts a datagram that went over the link to another node (0) or came from one (1).
    pub fn passed(&self, direction: usize) {
        self.link_datagrams[direction].inc();
    }

    /// Counts a datagram on the link that was refused.
    pub fn refuse_passed(&self, reason: &'static str) {
        count(&self.link_refused, reason);
    }

    pub(super) fn register(registry: &mut Registry) -> Self {
        let (datagrams, bytes) = (Family::<Direction, Counter>::default(), Family::<Direction, Counter>::default());
        let link_datagrams = Family::<Direction, Counter>::default();
        let both = |family: &Family<Direction, Counter>, directions: [&'static str; 2]| {
            directions.map(|direction| family.get_or_create(&Direction { direction }).clone())
        };
        let relayed = ["to_peer", "to_client"];
        let m = Self {
            allocations: Gauge::default(),
            allocated: Counter::default(),
            bindings: Counter::default(),
            remote_clients: Gauge::default(),
            handed_over: Counter::default(),
            look_ups: Family::default(),
            refused: Family::default(),
            dropped: Family::default(),
            datagrams: both(&datagrams, relayed),
            bytes: both(&bytes, relayed),
            link_datagrams: both(&link_datagrams, ["to_node", "from_node"]),
            link_refused: Family::default(),
        };
        start_at_zero(&m.look_ups, &["quota", "request", "data"]);
        start_at_zero(&m.refused, &["credentials", "quota", "rate"]);
        start_at_zero(&m.dropped, &["socket_full", "bandwidth"]);
        start_at_zero(&m.link_refused, &["unknown_key", "seal"]);
        let r = registry.sub_registry_with_prefix("turn");
        r.register("allocations", "TURN allocations at this node", m.allocations.clone());
        r.register("allocated", "TURN allocations made", m.allocated.clone());
        r.register("bindings", "STUN Binding requests answered", m.bindings.clone());
        let help = "TURN allocations that nodes of earlier releases have announced to this one";
        r.register("remote_clients", help, m.remote_clients.clone());
        r.register("look_ups", "Look-ups of TURN users and clients at other nodes, by reason", m.look_ups.clone());
        let help = "Datagrams of TURN clients handed over to the node with their allocation";
        r.register("handed_over", help, m.handed_over.clone());
        r.register("refused", "TURN requests and connections refused, by reason", m.refused.clone());
        r.register("dropped", "Datagrams not relayed by TURN, by reason", m.dropped.clone());
        r.register("datagrams", "Datagrams relayed by TURN, by direction", datagrams);
        r.register("bytes", "Bytes relayed by TURN, by direction", bytes);
        let help = "Datagrams on the link between TURN servers, by direction";
        r.register("link_datagrams", help, link_datagrams);
        let help = "Datagrams refused on the link between TURN servers, by reason";
        r.register("link_refused", help, m.link_refused.clone());
        m
    }
}
