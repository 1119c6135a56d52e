//! The other end of an exchange: a node of this cluster, another cluster, or a caller from one.

use std::fmt;

use bytes::Bytes;

use super::federation_api::{Caller, ClusterName};
use waystation_domain::ids::{NodeRun, StoreId};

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

/// Precedes the id of a store. It is not UTF-8, unlike the name of a federated cluster.
const STORE_MARK: u8 = 0xff;

/// A place that keeps blobs. Unlike a [`Remote`], it stays the same while nodes come and go.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Target {
    /// A store of this cluster.
    Store(StoreId),
    /// A federated cluster.
    Cluster(ClusterName),
}

impl Target {
    /// Returns the form in forwarding entries and in the journal.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Store(store) => [&[STORE_MARK], store.as_str().as_bytes()].concat().into(),
            Self::Cluster(cluster) => Bytes::copy_from_slice(cluster.0.as_bytes()),
        }
    }

    /// Returns `None` for the empty form, which stands for an unknown store of this cluster.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&STORE_MARK, store) => str::from_utf8(store).ok()?.parse().ok().map(Self::Store),
            _ => Some(Self::Cluster(ClusterName(str::from_utf8(bytes).ok()?.into()))),
        }
    }

    /// Returns the store, unless this is a federated cluster.
    pub fn store(&self) -> Option<&StoreId> {
        if let Self::Store(store) = self { Some(store) } else { None }
    }

    /// Returns the federated cluster to which a blob was moved; `None` if it was moved within this cluster.
    pub fn cluster_in(destination: &[u8]) -> Option<ClusterName> {
        if let Some(Self::Cluster(cluster)) = Self::decode(destination) { Some(cluster) } else { None }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(store) => store.fmt(f),
            Self::Cluster(cluster) => cluster.fmt(f),
        }
    }
}
