//! Metrics of offload: blobs that move between stores.

use super::{Counter, Family, Gauge, Reason};

metrics! {
    /// Blobs moved to other nodes and federated clusters, and received from them.
    pub struct OffloadMetrics {}

    blobs_sent: Counter = "offload_blobs_sent", "Blobs moved to federated clusters";
    bytes_sent: Counter = "offload_bytes_sent", "Bytes charged for the blobs moved to federated clusters";
    refused_there: Family<Reason, Counter> = "offload_refused_there",
        "Blobs that another node or cluster refused, by reason";
    blobs_evacuated: Counter = "offload_blobs_evacuated", "Blobs moved to other nodes of the cluster to empty this one";
    blobs_rebalanced: Counter = "offload_blobs_rebalanced", "Blobs moved to emptier nodes of the cluster to make room";
    blobs_received: Counter = "offload_blobs_taken", "Blobs accepted from other nodes and clusters";
    bytes_received: Counter = "offload_bytes_taken", "Bytes charged for the blobs accepted from other nodes and clusters";
    refused_here: Family<Reason, Counter> = "offload_refused_here",
        "Blobs offered by other nodes and clusters and refused here, by reason";
    hints: Gauge = "offload_hints", "Blobs known to be stored by federated clusters";
    journal_entries: Gauge = "offload_notes", "Journal entries of offers in doubt: batches whose outcome is unknown";
}
