//! Recognises a cluster by the hello of its nodes, because one cluster may be reachable at many URLs.
//!
//! A hello has the cluster's *names* (id, region and instance), and a digest of each of its live nodes, the *members*.
//! Two operators may choose the same names, so only a shared member proves that two hellos come from one cluster.

use std::fmt;

use sha2::{Digest, Sha256};

use super::Inner;
use super::proto::Hello;
use waystation_domain::ids::NodeRun;

/// Most members in a hello.
pub const MAX_MEMBERS: usize = 256;

/// Longest identity that is kept of those that other clusters report.
pub const MAX_IDENTITY_BYTES: usize = 256;

/// The names of a cluster. Their `Display` form is the cluster's *identity*.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Names {
    pub id: String,
    pub region: String,
    /// Distinguishes clusters whose operators have set neither an id nor a region. It is empty for all other clusters.
    pub instance: String,
}

impl Names {
    pub fn of(hello: &Hello) -> Self {
        Self { id: hello.cluster_id.clone(), region: hello.region.clone(), instance: hello.instance.clone() }
    }

    /// Whether both may be the names of one cluster. An empty instance matches any instance.
    pub fn is_like(&self, other: &Self) -> bool {
        let may_be_same = self.instance.is_empty() || other.instance.is_empty() || self.instance == other.instance;
        self.id == other.id && self.region == other.region && may_be_same
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.instance.is_empty() { "" } else { "/" };
        write!(f, "{}/{}{separator}{}", self.id, self.region, self.instance)
    }
}

/// Whether two hellos come from one cluster: their names match, and they share a member.
pub fn is_same_cluster(one: &Hello, other: &Hello) -> bool {
    let shares_a_node = one.members.iter().any(|member| other.members.contains(member));
    shares_a_node && Names::of(one).is_like(&Names::of(other))
}

impl Inner {
    /// The names of this cluster.
    pub(super) fn names(&self) -> Names {
        Names::of(&self.hello())
    }

    /// The digests of the live nodes of this cluster, this node's first.
    pub(super) fn members(&self) -> Vec<u64> {
        let view = self.cluster.view.borrow().clone();
        let runs = std::iter::once(&self.cluster.me).chain(view.others().map(|member| &member.run));
        runs.take(MAX_MEMBERS).map(digest).collect()
    }

    /// Whether a hello comes from a live node of this cluster and region.
    pub(super) fn is_own(&self, hello: &Hello) -> bool {
        let is_member = |sender: &u64| self.members().contains(sender);
        hello.members.first().is_some_and(is_member) && Names::of(hello).is_like(&self.names())
    }
}

/// The digest by which a node counts as a member.
pub fn digest(run: &NodeRun) -> u64 {
    let hash = Sha256::new().chain_update(run.generation.0.to_be_bytes()).chain_update(run.node.as_str()).finalize();
    hash.iter().take(8).fold(0, |digest, byte| (digest << 8) | u64::from(*byte))
}
