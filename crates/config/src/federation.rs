//! Settings of the federation with other clusters.

use std::net::SocketAddr;
use std::time::Duration;

use super::auth_values::texts;
use super::check;
use super::error::ConfigError;
use super::federation_auth::FederationAuth;
use super::parse;
use super::peer_url::PeerUrl;
use super::secret::Secret;
use super::table;
use super::values::Values;
use waystation_domain::ids::NodeId;

/// Settings of the federation with other clusters. No link goes farther than [`FederationAuth::reach`] allows.
#[derive(Debug, Clone)]
pub struct FederationConfig {
    /// Whether this cluster federates with others.
    pub enabled: bool,
    /// The federated clusters to which this node opens links.
    pub peers: Vec<PeerUrl>,
    /// The callers that are served although their cluster is not in `peers`: the names or keys of certificates, or
    /// regions if there are no certificates. `*` means all.
    pub callers: Vec<String>,
    /// The node's name towards other clusters; `None`: the node generates one and keeps it in the data folder.
    pub relay_id: Option<NodeId>,
    /// The address to which other clusters connect; port 0 picks a free port.
    pub listen: SocketAddr,
    /// Whether the client port accepts other clusters; `None`: if this node calls one at its client port.
    pub websocket: Option<bool>,
    /// How clusters authenticate each other.
    pub proof: FederationAuth,
    /// A second secret that is accepted too, while the one in `proof` is replaced.
    pub secondary_secret: Option<Secret>,
    /// The secret of the regions that accept each other's releases of names.
    pub operator_secret: Option<Secret>,
    /// The URL at which clients reach this cluster, if other clusters may tell it to theirs.
    pub public_url: Option<String>,
    /// Time-out of a federated cluster's first answer, and of its silence on a link.
    pub peer_timeout: Duration,
    /// Interval at which federated clusters are told how full this node is.
    pub capacity_interval: Duration,
    /// The share of the storage, 0 to 1, above which blobs move to other nodes or to federated clusters.
    pub offload_threshold: f64,
    /// The share of the storage, 0 to 1, above which blobs of federated clusters are refused.
    pub offload_refuse: f64,
}

impl FederationConfig {
    pub(super) fn read(
        values: &Values,
        proof: FederationAuth,
        secondary_secret: Option<Secret>,
    ) -> Result<Self, ConfigError> {
        let (secret, file) = (&table::FEDERATION_OPERATOR_SECRET, &table::FEDERATION_OPERATOR_SECRET_FILE);
        Ok(Self {
            enabled: values.required(&table::FEDERATION_ENABLED, parse::boolean)?,
            peers: values.optional(&table::FEDERATION_PEERS, PeerUrl::parse_list)?.unwrap_or_default(),
            callers: values.optional(&table::FEDERATION_CALLERS, |list| Some(texts(list)))?.unwrap_or_default(),
            relay_id: values.optional(&table::FEDERATION_RELAY_ID, parse::name)?,
            listen: values.address(&table::FEDERATION_ADDR)?,
            websocket: values.optional(&table::FEDERATION_WEBSOCKET, parse::boolean)?,
            proof,
            secondary_secret,
            operator_secret: check::secret(values, secret, file)?,
            public_url: values.optional(&table::PUBLIC_URL, |text| parse::client_url(text).map(str::to_owned))?,
            peer_timeout: values.duration(&table::FEDERATION_PEER_TIMEOUT)?,
            capacity_interval: values.duration(&table::FEDERATION_CAPACITY_INTERVAL)?,
            offload_threshold: values.required(&table::FEDERATION_OFFLOAD_THRESHOLD, parse::ratio)?,
            offload_refuse: values.required(&table::FEDERATION_OFFLOAD_REFUSE, parse::ratio)?,
        })
    }
}

/// Checks that the threshold for offloading is below that for refusing, or this node would accept blobs and offload
/// them at once.
pub(super) fn check_ratios(values: &Values) -> Result<(), ConfigError> {
    let ratio = |setting| values.required(setting, parse::ratio);
    match (ratio(&table::FEDERATION_OFFLOAD_THRESHOLD), ratio(&table::FEDERATION_OFFLOAD_REFUSE)) {
        (Ok(threshold), Ok(refuse)) if threshold >= refuse => Err(ConfigError::OffloadRatios),
        // An invalid value of either setting is already reported.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn accepted_blobs_are_not_offloaded_at_once() {
        let config = |threshold, refuse| {
            let ratios =
                [("RELAY_FEDERATION_OFFLOAD_THRESHOLD", threshold), ("RELAY_FEDERATION_OFFLOAD_REFUSE", refuse)];
            Config::from_pairs(ratios).map(|config| config.federation)
        };
        let given = config("0.1", "0.2").unwrap();
        assert_eq!((given.offload_threshold, given.offload_refuse), (0.1, 0.2));
        for (threshold, refuse) in [("0.2", "0.2"), ("0.96", "0.95")] {
            let error = config(threshold, refuse).unwrap_err().to_string();
            assert!(error.contains("RELAY_FEDERATION_OFFLOAD_THRESHOLD"), "{error}");
        }
    }
}
