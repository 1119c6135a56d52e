//! Metrics of the links to federated clusters.

use prometheus_client::encoding::EncodeLabelSet;

use super::{Counter, Family, Gauge, Histogram, Reason, exponential_buckets};

/// The label `peer`: a federated cluster that the operator lists or adds.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ClusterLabel {
    /// The cluster's URL.
    pub peer: String,
}

metrics! {
    /// Links to federated clusters, and their traffic.
    pub struct FederationMetrics {}

    up: Family<ClusterLabel, Gauge> = "federation_up", "1 if the outbound link to the federated cluster is up, 0 if not";
    failed: Family<ClusterLabel, Counter> = "federation_failed",
        "Outbound links to federated clusters that ended or could not be opened";
    callers: Gauge = "federation_callers", "Inbound links: nodes of other clusters that are connected to this node";
    refused: Family<Reason, Counter> = "federation_refused",
        "Nodes of other clusters rejected, on inbound and outbound links, by reason";
    frames_sent: Counter = "federation_frames_sent", "Frames sent to other clusters";
    frames_received: Counter = "federation_frames_received", "Frames received from other clusters";
    queued_bytes: Gauge = "federation_queued_bytes", "Bytes in the send queues for other clusters";
    /// `found`; `absent`; `known`, if earlier answers say that no cluster has it; `busy`, if a cluster was too busy to
    /// answer and no other has it.
    lookups: Family<Reason, Counter> = "federation_lookups",
        "Look-ups of vaults and libp2p peers at federated clusters, by outcome";
    silent: Counter = "federation_silent", "Federated clusters that did not answer a look-up in time";
    /// The requests have expired there.
    unanswered: Family<ClusterLabel, Counter> = "federation_lapsed",
        "Requests that a federated cluster accepted and did not answer in time";
    names_refused: Family<ClusterLabel, Counter> = "federation_names_refused",
        "Registrations refused because a federated cluster reports that another key owns the name";
    lookups_answered: Counter = "federation_lookups_answered", "Look-ups of vaults and libp2p peers by other clusters";
    requests_sent: Counter = "federation_requests_sent", "Requests sent to other clusters, retries included";
    requests_received: Counter = "federation_requests_received",
        "Requests received from other clusters, retries included";
    requests_open: Gauge = "federation_requests_open", "Requests of other clusters that are still open";
    claims_sent: Counter = "federation_pairing_claims_sent", "Pairing claims that other clusters accepted";
    claims_received: Counter = "federation_pairing_claims_received", "Pairing claims accepted from other clusters";
    rows_sent: Counter = "federation_copies_sent",
        "Key bindings, push subscriptions and recovery proofs that were sent to other clusters";
    comparisons: Counter = "federation_comparisons", "Finished comparisons of key bindings with other clusters";
    round_trip_seconds: Histogram = "federation_round_trip_seconds",
        "Seconds from a message to a federated cluster until its answer",
        // 0.5 ms to 16 s.
        Histogram::new(exponential_buckets(0.000_5, 2.0, 16));
}
