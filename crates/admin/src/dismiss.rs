//! Implements `waystation admin dismiss`, by which an operator accepts that a node is gone for good, or that a live
//! node has lost data. The cluster then stops reporting the loss as a problem.

use async_trait::async_trait;
use tonic::Status;

use super::proto::DismissNodeResponse;
use super::service::Service;
use waystation_domain::ids::NodeId;

/// The admin port's interface to the part of the node that tracks lost nodes and lost data.
#[async_trait]
pub trait Dismissals: Send + Sync {
    /// Dismisses a node throughout the cluster. The dismissal is durable on this node when the call returns.
    async fn dismiss(&self, node: NodeId) -> Result<Dismissed, DismissError>;

    /// The ids of the nodes that are absent and dismissed, sorted.
    fn dismissed(&self) -> Vec<String>;

    /// Notes in the store that it has all blobs which have moved to this node so far. The restore of a backup without
    /// that note would be reported as a loss.
    async fn note_arrivals(&self);
}

/// The result of a successful dismissal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dismissed {
    /// An absent node, with all its data.
    Node,
    /// The losses of a live node.
    Losses,
}

/// Why a dismissal has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DismissError {
    /// The node is live, and has lost nothing.
    #[error("that node is live and has lost no data, so there is nothing to dismiss")]
    Live,
    /// No node with a store of its own is known by that id.
    #[error("the cluster misses no node with that id: `waystation admin status` lists the lost ones")]
    Unknown,
    /// This node cannot tell which nodes are live.
    #[error("this node is starting or stopping, and cannot tell which nodes are live: ask another one")]
    NotJoined,
    /// The dismissal is in effect, but this node would forget it at a restart.
    #[error("the node is dismissed, but this one cannot write that to its data directory: {0}; check the disk")]
    NotSaved(String),
}

impl Service {
    pub(super) async fn dismiss(&self, node: NodeId) -> Result<DismissNodeResponse, Status> {
        let dismissed = self.parts.dismissals.dismiss(node).await.map_err(|error| match error {
            DismissError::Live | DismissError::NotJoined => Status::failed_precondition(error.to_string()),
            DismissError::Unknown => Status::not_found(error.to_string()),
            DismissError::NotSaved(_) => Status::aborted(error.to_string()),
        })?;
        Ok(DismissNodeResponse { is_live: dismissed == Dismissed::Losses })
    }
}

pub(super) fn parse_id(text: &str) -> Result<NodeId, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("a node id {error}")))
}
