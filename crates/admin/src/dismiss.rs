//! Implements `waystation admin dismiss`, by which an operator accepts that a node or a region is gone for good, or
//! that a live node has lost data. The cluster then stops reporting the loss as a problem.

use std::fmt;

use async_trait::async_trait;
use tonic::Status;

use super::clusters::parse_url;
use super::proto::{DismissNodeResponse, RemovePeerRequest, RemovePeerResponse};
use super::service::Service;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::proto::admin_query::Request;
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

/// What an operator gives up.
pub(super) enum Subject {
    Node(NodeId),
    /// The blobs that were offloaded to the region at this URL.
    Region(String),
}

impl Subject {
    pub(super) fn parse(text: &str) -> Result<Self, Status> {
        if text.contains("://") {
            return parse_url(text).map(|url| Self::Region(url.to_string()));
        }
        text.parse().map(Self::Node).map_err(|error| Status::invalid_argument(format!("a node id {error}")))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Region(url) => url.fmt(f),
        }
    }
}

impl Service {
    pub(super) async fn dismiss(&self, subject: Subject) -> Result<DismissNodeResponse, Status> {
        match subject {
            Subject::Node(node) => self.dismiss_one_node(node).await,
            Subject::Region(url) => self.dismiss_region(url).await.map(|()| DismissNodeResponse::default()),
        }
    }

    async fn dismiss_one_node(&self, node: NodeId) -> Result<DismissNodeResponse, Status> {
        let dismissed = self.parts.dismissals.dismiss(node).await.map_err(|error| match error {
            DismissError::Live | DismissError::NotJoined => Status::failed_precondition(error.to_string()),
            DismissError::Unknown => Status::not_found(error.to_string()),
            DismissError::NotSaved(_) => Status::aborted(error.to_string()),
        })?;
        Ok(DismissNodeResponse { is_live: dismissed == Dismissed::Losses })
    }

    async fn dismiss_region(&self, url: String) -> Result<(), Status> {
        let request = RemovePeerRequest { url };
        let (answers, failures) = self.ask_all::<RemovePeerResponse>(Request::DismissRegion, &request).await;
        if !failures.is_empty() {
            let reasons: Vec<_> = failures.iter().map(|it| format!("node {}: {}", it.node_id, it.error)).collect();
            return Err(Status::failed_precondition(reasons.join("; ")));
        }
        if answers.iter().all(|(_, answer)| answer.offloaded_blobs == 0) {
            return Err(Status::not_found("no live node has offloaded blobs to a region with that URL"));
        }
        Ok(())
    }

    /// Gives up the blobs that this node's store has offloaded to a region, unless the node still lists it.
    pub(super) async fn dismiss_region_here(&self, request: RemovePeerRequest) -> anyhow::Result<RemovePeerResponse> {
        let is_listed = self.clusters().unwrap_or_default().iter().any(|peer| peer.url == request.url);
        anyhow::ensure!(!is_listed, "it still lists that region, which `waystation admin peers remove` ends");
        let offloaded_blobs = self.parts.mailbox.give_up_blobs_in(&ClusterName(request.url.into())).await?;
        Ok(RemovePeerResponse { offloaded_blobs })
    }
}
