//! The TURN server of a node, and credentials for it or for another program's.

mod cluster;
mod credentials;
mod public;
mod taken_ports;

use std::net::IpAddr;
use std::sync::Arc;

pub use self::cluster::join;
use self::credentials::Advertised;
pub use self::public::can_allocate;
use self::public::{Ips, PublicAddresses};
use super::error::StartError;
use super::memory;
use waystation_cluster::membership::Resolver;
use waystation_config::{Config, Secret, TurnServerConfig};
use waystation_observe::metrics::Metrics;
use waystation_p2p::TurnCredentialsSettings;
use waystation_runtime::listener::TlsPort;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::cluster_secret::{ClusterSecret, SecretError};
use waystation_security::proxies::TrustedProxies;
use waystation_turn::{LinkSettings, PeerFilter, TurnServer, TurnSettings};

/// Starts the TURN server, unless another program is the server, and returns the settings for credentials. `tls` is the
/// node's TLS port for all clients. Membership starts first, so that gossip gets its port.
///
/// # Errors
/// If no keys can be derived from the cluster secret, or a server that was set up cannot open a port.
pub async fn start(
    config: &Config,
    cluster_secret: &ClusterSecret,
    tls: Option<&TlsPort>,
    metrics: &Arc<Metrics>,
    supervisor: &Supervisor,
) -> Result<(Option<TurnServer>, Option<TurnCredentialsSettings>), StartError> {
    let turn = &config.turn;
    let Some(server) = &turn.server else {
        return Ok((None, credentials::of_other_server(config, turn.host.clone().filter(|_| turn.enabled))));
    };
    if !waystation_platform::HAS_TURN_SERVER {
        tracing::warn!(
            "the built-in TURN server needs Linux, so this node serves neither TURN nor STUN: set \
             RELAY_TURN_EXTERNAL=true to hand out credentials for another server, or RELAY_TURN_ENABLED=false"
        );
        return Ok((None, None));
    }
    let mut addresses = PublicAddresses::new(server, Resolver::default());
    let public = addresses.find().await;
    let settings = settings(config, server, cluster_secret, tls, public)?;
    let secret = settings.secret.clone();
    let started = match TurnServer::start(settings, metrics.clone(), supervisor) {
        Ok(started) => started,
        Err(error) if taken_ports::may_start(config, server, &error).await => {
            tracing::warn!(
                error = %config.explain(&StartError::from(error).to_string()),
                "TURN server not started; if another program serves TURN here, set RELAY_TURN_EXTERNAL=true"
            );
            return Ok((None, credentials::of_other_server(config, Advertised::new(config).host(public))));
        }
        Err(error) => return Err(error.into()),
    };
    if let Some(secondary) = cluster_secret.secondary().filter(|_| turn.secret.is_none()) {
        let [derived, _] = secondary.turn_keys(&config.cluster.cluster_id)?;
        started.accept_secondary(Secret::new(hex::encode(derived).as_bytes()));
    }
    let following = addresses.follow(started.clone(), public::is_set_up(turn), metrics.clone());
    supervisor.spawn_until_stopped("TURN public address", following);
    log_start(config, server, &started);
    let credentials = credentials::of_own_server(config, secret, &started);
    Ok((Some(started), Some(credentials)))
}

fn log_start(config: &Config, server: &TurnServerConfig, started: &TurnServer) {
    let public: Vec<_> = started.public_ips().into_iter().flatten().collect();
    let (udp, tcp, tls) = (started.udp_port, started.tcp_port, started.tls_port);
    if !public.is_empty() {
        tracing::info!(udp, tcp, tls, ?public, "TURN server started");
    } else if let Some(name) = &server.public_name {
        let warning = "TURN allocations are refused until the name in RELAY_TURN_PUBLIC_IP has an address";
        tracing::warn!(name, "{}", config.explain(warning));
    } else if public::is_set_up(&config.turn) {
        tracing::warn!(
            "this machine has no public address, so TURN allocations are refused until it gets one: behind NAT, set \
             RELAY_TURN_PUBLIC_IP"
        );
    } else if server.listen.is_some() && !config.is_chosen("RELAY_TURN_LISTEN_IPS") {
        tracing::info!("TURN listens only on loopback, as the client port does: to open it, list it in RELAY_SERVICES");
    } else {
        tracing::info!("this machine has no public address, so only STUN is served: set RELAY_TURN_PUBLIC_IP for TURN");
    }
    // The settings are checked against each other, so only a machine without IPv6 gets here.
    if let (Some([_, Some(ip)]), [_, None]) = (server.public, public::listen_ips(server)) {
        let warning = "this machine has no IPv6, so nothing listens for this address in RELAY_TURN_PUBLIC_IP";
        tracing::warn!(%ip, "{}", config.explain(warning));
    }
    let is_unreachable = |ip: &&IpAddr| !PeerFilter::new(server).allows(**ip);
    if let Some((name, ip)) = server.public_name.as_ref().zip(public.iter().find(is_unreachable)) {
        let warning = config.explain(
            "the name in RELAY_TURN_PUBLIC_IP has an address that is not public, so peers on the internet cannot reach \
             allocations: check /etc/hosts and the name server of this machine",
        );
        tracing::warn!(name, %ip, "{warning}");
    }
}

fn settings(
    config: &Config,
    server: &TurnServerConfig,
    cluster_secret: &ClusterSecret,
    tls: Option<&TlsPort>,
    public: Ips,
) -> Result<TurnSettings, SecretError> {
    let [derived, nonce_key] = if cluster_secret.protects() {
        cluster_secret.turn_keys(&config.cluster.cluster_id)?
    } else {
        // Anybody could derive keys without a cluster secret.
        [rand::random(), rand::random()]
    };
    Ok(TurnSettings {
        config: server.clone(),
        listen: public::listen_ips(server),
        udp_port: config.turn.udp_port,
        tcp_port: config.turn.tcp_port,
        shared_port: tls.cloned(),
        proxies: TrustedProxies { networks: config.trusted_proxies.clone(), header: None },
        proxy_protocol: config.proxy_protocol.turn,
        public,
        secret: config.turn.secret.clone().unwrap_or_else(|| Secret::new(hex::encode(derived).as_bytes())),
        nonce_key,
        peers: PeerFilter::new(server),
        // The link is opened without a public address too, because one may come later.
        link: Some(link_settings(config, server, cluster_secret)?),
        tracked_addresses: config.limits.tracked_addresses,
        headroom: memory::caller_headroom(config),
        workers: memory::turn_threads(config),
    })
}

fn link_settings(
    config: &Config,
    server: &TurnServerConfig,
    cluster_secret: &ClusterSecret,
) -> Result<LinkSettings, SecretError> {
    let accepted = [Some(cluster_secret), cluster_secret.secondary()].into_iter().flatten();
    let secrets = accepted.map(|secret| secret.turn_link_secret(&config.cluster.cluster_id));
    Ok(LinkSettings { listen: server.link, secrets: secrets.collect::<Result<_, _>>()? })
}
