//! Settings of the node as a member of its cluster.

use std::net::SocketAddr;
use std::time::Duration;

use waystation_domain::ids::{ClusterId, NodeId, Region};

use super::error::ConfigError;
use super::parse;
use super::secret::Secret;
use super::table;
use super::values::Values;

/// Settings of the node as a member of its cluster. Without a secret, both addresses are loopback addresses.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The node's name; `None`: the node generates one and keeps it in the data folder.
    pub node_id: Option<NodeId>,
    /// The cluster that this node joins.
    pub cluster_id: ClusterId,
    /// Gossip addresses of nodes to join, as `host:port`; if empty, this node starts a cluster.
    pub seeds: Vec<String>,
    /// Whether the node has no secret, and therefore has no seeds and lets no other node join it.
    pub is_lone: bool,
    /// Time-out for finding other nodes if there are seeds; after it the node serves alone.
    pub join_timeout: Duration,
    /// The shared secret by which the nodes of the cluster authenticate each other.
    pub secret: Option<Secret>,
    /// A second secret that is accepted too, while the first is replaced.
    pub secondary_secret: Option<Secret>,
    /// The region of the cluster.
    pub region: Region,
    /// The address to which other nodes connect over gRPC; port 0 picks a free port.
    pub grpc: SocketAddr,
    /// The UDP address for gossip; port 0 picks a free port.
    pub gossip: SocketAddr,
    /// The host under which other nodes reach this one. If an address above is unspecified, this or a seed is set.
    pub advertise_host: Option<String>,
}

impl ClusterConfig {
    /// Whether the cluster or its region has another name than the default.
    #[doc(hidden)]
    pub fn is_named(&self) -> bool {
        table::CLUSTER_ID.default != Some(self.cluster_id.as_str())
            || table::REGION.default != Some(self.region.as_str())
    }

    pub(super) fn read(
        values: &Values,
        secret: Option<Secret>,
        secondary_secret: Option<Secret>,
    ) -> Result<Self, ConfigError> {
        let seeds = values.optional(&table::CLUSTER_SEEDS, parse::seeds)?.unwrap_or_default();
        Ok(Self {
            node_id: values.optional(&table::NODE_ID, parse::name)?,
            cluster_id: values.required(&table::CLUSTER_ID, parse::name)?,
            is_lone: secret.is_none(),
            seeds,
            join_timeout: values.duration(&table::JOIN_TIMEOUT_SECS)?,
            secret,
            secondary_secret,
            region: values.required(&table::REGION, parse::name)?,
            grpc: values.address(&table::GRPC_ADDR)?,
            gossip: values.address(&table::GOSSIP_ADDR)?,
            advertise_host: values.optional(&table::ADVERTISE_HOST, parse::host)?,
        })
    }
}
