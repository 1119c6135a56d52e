//! Metrics of the admin port.

use prometheus_client::encoding::EncodeLabelSet;

use super::{Counter, Family, Gauge, Reason};

/// The label `call`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Call {
    /// The name of the gRPC method.
    pub call: &'static str,
}

metrics! {
    /// Metrics of the admin port.
    pub struct AdminMetrics {}

    calls: Family<Call, Counter> = "admin_calls", "Authorized calls on the admin port, by name";
    refused: Family<Reason, Counter> = "admin_refused", "Connections and calls on the admin port rejected, by reason";
    connections: Gauge = "admin_connections", "Open connections to the admin port";
}
