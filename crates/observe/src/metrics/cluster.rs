//! Metrics of the cluster: gossip, links between nodes, presence.

use prometheus_client::encoding::EncodeLabelSet;

use super::{Counter, Family, Gauge, Reason};

/// A member's state, as a label: `live`, `draining` or `dead`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct MemberState {
    /// The state.
    pub state: &'static str,
}

metrics! {
    /// The cluster as this node sees it.
    pub struct ClusterMetrics {}

    members: Family<MemberState, Gauge> = "cluster_members", "Members of the cluster by state, this node included";
    gossip_rejected: Family<Reason, Counter> = "gossip_rejected", "Gossip datagrams rejected, by reason";
    connections_refused: Family<Reason, Counter> = "peer_rejected", "Node-to-node connections refused, by reason";
    links_up: Gauge = "links_up", "Links to other nodes that are up";
    frames_sent: Counter = "link_frames_sent", "Frames sent on links";
    frames_received: Counter = "link_frames_received", "Frames received on links";
    /// Frames divided by batches is the mean size of a batch.
    batches_sent: Counter = "link_batches_sent", "Batches sent on links";
    link_queued_bytes: Gauge = "link_queued_bytes", "Bytes in the send queues of links";
    presence_entries: Gauge = "presence_entries", "Presence entries that this node keeps as an owner";
    index_entries: Gauge = "cluster_index_entries", "Index entries of this node, and of other nodes at this one";
    /// Zero a moment after members have changed, unless a link is down.
    unsettled_nodes: Gauge = "cluster_unsettled_nodes", "Other nodes that are asked about keys without the index";
    /// `local`, `cached`, `owner`, `asked_all`, `absent` or `unreachable`.
    lookups: Family<Reason, Counter> = "presence_lookups", "Presence look-ups, by how they were answered";
    bindings_received: Counter = "bindings_received", "Key bindings that this node has stored and not made itself";
    /// One follows each start of the node, and each break of the link by which it gets new bindings.
    binding_comparisons: Counter = "binding_comparisons", "Comparisons of all key bindings with those of another node";
    /// The process was stopped, or got no CPU time. Counted only while the cluster has other nodes.
    pauses: Counter = "process_pauses", "Pauses of this process of a second or longer";
}
