//! Starts the node's federation: its links to other clusters, and the port on which they call it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio::net::TcpSocket;

use super::agreements::{self, ClientKeys};
use super::start::Start;
use super::{StartError, identity, settings};
use waystation_cluster::Cluster;
use waystation_cluster::membership::Membership;
use waystation_config::{Config, FederationAuth, FederationConfig};
use waystation_domain::ids::{ClusterId, NodeId};
use waystation_federation::{Capacity, ClusterAuth, Federation, FederationSettings};
use waystation_security::cluster_secret::ClusterSecret;
use waystation_security::tls::ClusterTls;
use waystation_store::Records;

/// Cluster id for which all clusters of a federation derive their TLS certificates from the shared secret.
const AUTHORITY: &str = "federation";

/// Binds the port for other clusters, if there is one. It stays closed until [`Federation::open`].
pub fn bind(config: &FederationConfig) -> Result<Option<TcpSocket>, StartError> {
    if !config.enabled {
        return Ok(None);
    }
    let address = config.listen;
    let port = bind_to(address);
    port.map(Some).map_err(|source| StartError::Listen { setting: "RELAY_FEDERATION_ADDR", address, source })
}

fn bind_to(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Connections of an earlier process may linger on the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Calls the configured clusters. `port` is for calls from other clusters.
pub fn start(
    Start { config, metrics, supervisor, .. }: &Start<'_>,
    cluster: &Cluster,
    membership: &Membership,
    records: Arc<dyn Records>,
    port: TcpSocket,
    secret: &ClusterSecret,
    keys: ClientKeys,
) -> Result<Federation, StartError> {
    let relay_id = identity::relay_id(config)?;
    let instance = instance(config, secret, &cluster.me.node, &relay_id)?;
    let identity = format!("{}/{}/{instance}", config.cluster.cluster_id, config.cluster.region);
    let compared = Config::clone(config);
    let settings = FederationSettings {
        instance,
        tokens: keys.tokens,
        outbound: config.outbound(),
        agreements: Arc::new(move || agreements::current(&compared, &keys, &identity)),
        config: config.federation.clone(),
        auth: cluster_auth(&config.federation, &relay_id)?,
        relay_id,
        cluster: config.cluster.cluster_id.clone(),
        region: config.cluster.region.clone(),
        capacity: capacity(membership.clone()),
    };
    supervisor.spawn_quiet_until_stopped(settings.auth.clone().publish_key(membership.clone()));
    Ok(Federation::start(settings, cluster, records, port, metrics, supervisor))
}

/// Returns what tells this cluster from others if its operator has named neither it nor its region. The nodes of a
/// cluster have their secret in common, and a single node has its ids.
fn instance(config: &Config, secret: &ClusterSecret, node: &NodeId, relay: &NodeId) -> Result<String, StartError> {
    let cluster = &config.cluster;
    Ok(match (cluster.is_named(), secret.protects(), cluster.seeds.is_empty()) {
        (false, true, _) => secret.fingerprint(&cluster.cluster_id)?,
        (false, false, true) => hex::encode(&Sha256::digest(format!("{node}/{relay}"))[..8]),
        _ => String::new(),
    })
}

fn cluster_auth(config: &FederationConfig, relay_id: &NodeId) -> Result<ClusterAuth, StartError> {
    Ok(match &config.proof {
        FederationAuth::Nothing => ClusterAuth::Nothing,
        FederationAuth::Insecure => {
            tracing::warn!(
                "RELAY_FEDERATION_INSECURE=true: anyone who reaches the federation port, or intercepts its traffic, can \
                 read and delete blobs: use RELAY_FEDERATION_SECRET or certificates"
            );
            ClusterAuth::Nothing
        }
        FederationAuth::Secret(secret) => {
            let authority = AUTHORITY.parse::<ClusterId>().map_err(|error| StartError::Names(error.to_string()))?;
            let secret = settings::with_secondary(secret, config.secondary_secret.as_ref())?;
            ClusterAuth::Secret(ClusterTls::new(&secret, &authority, relay_id)?)
        }
        FederationAuth::Certificates { tls, pins } => ClusterAuth::Certificates(tls.clone(), pins.clone()),
    })
}

/// Returns the sum of what the stores of the live nodes hold and may hold, as far as these have reported it.
fn capacity(membership: Membership) -> Arc<dyn Fn() -> Capacity + Send + Sync> {
    membership.follow_load();
    Arc::new(move || {
        let view = membership.watch().borrow().clone();
        let loads = view.stores().filter_map(|member| membership.load_of(&member.run));
        let sum = loads.fold(Capacity::default(), |sum, load| Capacity {
            used: sum.used + load.storage_used,
            max: sum.max + load.storage_max,
            ..sum
        });
        Capacity { draining: view.members.values().all(|member| member.info.draining), ..sum }
    })
}
