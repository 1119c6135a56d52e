//! Metrics of the TURN server.

use prometheus_client::encoding::EncodeLabelSet;

use super::{Counter, Family, Gauge, Reason, start_at_zero};

/// The label `direction`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct DirectionLabel {
    /// `to_peer` or `to_client`; on the link, `to_node` or `from_node`.
    pub direction: &'static str,
}

metrics! {
    /// Allocations, what was refused, and what was relayed.
    pub struct TurnMetrics {}

    allocations: Gauge = "turn_allocations", "TURN allocations at this node";
    allocated: Counter = "turn_allocated", "TURN allocations made";
    bindings: Counter = "turn_bindings", "STUN Binding requests answered";
    look_ups: Family<Reason, Counter> = "turn_look_ups", "Look-ups of TURN users and clients at other nodes, by reason",
        reasons(&["quota", "request", "data"]);
    handed_over: Counter = "turn_handed_over", "Datagrams of TURN clients handed over to the node with their allocation";
    refused: Family<Reason, Counter> = "turn_refused", "TURN requests and connections refused, by reason",
        reasons(&["credentials", "quota", "rate"]);
    dropped: Family<Reason, Counter> = "turn_dropped", "Datagrams not relayed by TURN, by reason",
        reasons(&["socket_full", "bandwidth"]);
    datagrams: Family<DirectionLabel, Counter> = "turn_datagrams", "Datagrams relayed by TURN, by direction",
        directions(["to_peer", "to_client"]);
    bytes: Family<DirectionLabel, Counter> = "turn_bytes", "Bytes relayed by TURN, by direction",
        directions(["to_peer", "to_client"]);
    link_datagrams: Family<DirectionLabel, Counter> = "turn_link_datagrams",
        "Datagrams on the link between TURN servers, by direction", directions(["to_node", "from_node"]);
    link_refused: Family<Reason, Counter> = "turn_link_refused",
        "Datagrams refused on the link between TURN servers, by reason", reasons(&["unknown_key", "seal"]);
}

/// Returns a family that exports these reasons from the start.
fn reasons(reasons: &[&'static str]) -> Family<Reason, Counter> {
    let family = Family::default();
    start_at_zero(&family, reasons);
    family
}

/// Returns a family that exports these directions from the start.
fn directions(directions: [&'static str; 2]) -> Family<DirectionLabel, Counter> {
    let family = Family::<_, Counter>::default();
    directions.into_iter().for_each(|direction| drop(family.get_or_create(&DirectionLabel { direction })));
    family
}
