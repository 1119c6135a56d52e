//! Translates the configuration into the settings of those parts of the node that do not read it themselves.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use waystation_config::{Config, Secret};
use waystation_edge::{EdgeSettings, Parts};
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Budget;
use waystation_runtime::supervisor::Supervisor;
use waystation_runtime::throttle::Throttle;
use waystation_security::admission::{Admission, AdmissionLimits};
use waystation_security::cluster_secret::{ClusterSecret, SecretError};
use waystation_security::proxies::TrustedProxies;
use waystation_store::data_dir::IDENTITY_FILES;

/// Returns the secret by which the nodes of the cluster authenticate each other.
pub fn cluster_secret(config: &Config) -> Result<ClusterSecret, SecretError> {
    let cluster = &config.cluster;
    match &cluster.secret {
        Some(first) => with_secondary(first, cluster.secondary_secret.as_ref()),
        None => Ok(ClusterSecret::unprotected()),
    }
}

/// Combines the first secret with the secondary one, which is accepted as well, if there is one.
pub fn with_secondary(first: &Secret, secondary: Option<&Secret>) -> Result<ClusterSecret, SecretError> {
    let secret = ClusterSecret::from_text(first.expose())?;
    match secondary {
        Some(secondary) => secret.with_secondary(secondary.expose()),
        None => Ok(secret),
    }
}

/// Returns the limits of clients' connections and requests.
pub fn admission(config: &Config) -> AdmissionLimits {
    let limits = &config.limits;
    AdmissionLimits {
        connections: limits.max_connections,
        connections_per_address: limits.address_max_connections,
        requests_per_minute: limits.address_rate,
        tracked_addresses: limits.tracked_addresses,
    }
}

/// Returns the files with the node's ids and keys.
pub fn identity_files(config: &Config) -> Vec<PathBuf> {
    IDENTITY_FILES.map(|file| config.data_dir.join(file)).into()
}

/// Most open connections to the separate port for metrics: enough for some scrapers and probes, and an operator.
const METRICS_CONNECTIONS: usize = 64;

/// Returns the parts of the port for metrics. Its connections do not count towards the limits of clients.
pub fn metrics_port(supervisor: &Supervisor) -> Parts {
    let limits = AdmissionLimits {
        connections: METRICS_CONNECTIONS,
        connections_per_address: METRICS_CONNECTIONS,
        requests_per_minute: NonZeroU32::MAX,
        tracked_addresses: METRICS_CONNECTIONS,
    };
    Parts {
        settings: EdgeSettings::default(),
        admission: Arc::new(Admission::new(limits)),
        budget: Budget::unlimited(),
        throttle: Throttle::default(),
        proxies: TrustedProxies::default(),
        metrics: Metrics::new(),
        supervisor: supervisor.clone(),
    }
}
