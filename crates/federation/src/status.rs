//! A snapshot of one listed URL and the cluster behind it, which the admin port shows to operators.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::Role;
use super::proto::{Capacity, Report};
use waystation_domain::clock::Millis;

/// The state of a federated cluster, for operators.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterStatus {
    /// Its URL, as configured.
    pub url: String,
    /// Whether an operator added it at run time.
    pub added: bool,
    /// Whether its link is up.
    pub up: bool,
    /// Since when its link is up, or down.
    pub since: Millis,
    /// The relay id of the node that answered last; empty before any has.
    pub relay_id: String,
    /// The cluster's id.
    pub cluster_id: String,
    /// Its region.
    pub region: String,
    /// The node's version.
    pub version: String,
    /// The URL at which clients reach it; may be empty.
    pub public_url: String,
    /// How much it stores, if it has reported that.
    pub capacity: Option<Capacity>,
    /// The last measured round-trip time.
    pub round_trip: Option<Duration>,
    /// Why its link last ended or could not be opened, or what is wrong with it though it is up.
    pub last_error: Option<String>,
    /// The time of that error.
    pub last_error_at: Millis,
    /// Whether the URL has a link of its own, is a standby, or leads to this cluster.
    pub role: Role,
    /// Its report, while the link is up.
    pub report: Option<Arc<Report>>,
    /// A warning for each setting or key in which that cluster differs from this one.
    pub warnings: Vec<String>,
}
