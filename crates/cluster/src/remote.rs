//! The other end of an exchange: a node of this cluster, another cluster, or a caller from one.

use super::federation_api::{Caller, ClusterName};
use waystation_domain::ids::NodeRun;

/// The other end to which services send frames.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Remote {
    /// Another node of this cluster.
    Node(NodeRun),
    /// A cluster that this node connects to. It stays the same when the link is opened again.
    Cluster(ClusterName),
    /// One inbound connection from a node of a federated cluster. It gets frames, and answers no requests.
    Caller(Caller),
}

impl PartialEq<NodeRun> for Remote {
    fn eq(&self, other: &NodeRun) -> bool {
        matches!(self, Self::Node(node) if node == other)
    }
}
