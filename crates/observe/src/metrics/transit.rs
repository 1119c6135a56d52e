//! Metrics of the memory budget for bytes in transit.

use super::{Counter, Gauge, Registry};

metrics! {
    /// The memory budget. Clones share their values.
    pub struct TransitMetrics {}

    limit_bytes: Gauge = "transit_limit_bytes", "Size of the memory budget for bytes in transit";
    bytes: Gauge = "transit_bytes", "Bytes of the budget that large transfers to and from clients use";
    page_bytes: Gauge = "transit_page_bytes", "Bytes of the budget that pages of blobs for other nodes use";
    request_bytes: Gauge = "transit_request_bytes", "Bytes of the budget that unfinished mailbox requests use";
    waiting: Gauge = "transit_waiting", "Transfers that wait for the budget";
    waits: Counter = "transit_waits", "Transfers that had to wait for the budget";
}

impl Default for TransitMetrics {
    fn default() -> Self {
        Self::register(&mut Registry::default())
    }
}
