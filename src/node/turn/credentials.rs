//! Credentials for libp2p peers and the holders of tokens, and the TURN server that they name.

use std::sync::Arc;

use super::public::Ips;
use waystation_cluster::node_info::with_port;
use waystation_config::{Config, Secret, TurnConfig};
use waystation_p2p::TurnCredentialsSettings;
use waystation_turn::{ServerInfo, TurnServer};

/// The host that clients are told, if it is set.
pub struct Advertised(Option<String>);

impl Advertised {
    pub fn new(config: &Config) -> Self {
        Self(config.turn.host.clone())
    }

    /// The host in credentials: the configured one, or a public address.
    pub fn host(&self, public: Ips) -> Option<String> {
        self.0.clone().or_else(|| public.into_iter().flatten().next().map(|ip| ip.to_string()))
    }

    /// The addresses at which clients reach the server of this node, if it has any.
    pub fn of(&self, server: &TurnServer) -> Option<ServerInfo> {
        let ips = server.public_ips();
        let shared = server.shared_port();
        let shared_tls = shared.and_then(|shared| Some(with_port(shared.host.as_ref()?, shared.port)));
        // The TLS port presents the node's certificate, which may lack the host of TURN.
        let is_replaced =
            |port: &u16| shared_tls.is_some() && shared.is_some_and(|shared| shared.listen.port() == *port);
        let tls_port = server.tls_port.filter(|port| !is_replaced(port));
        let (udp_port, tcp_port) = (server.udp_port, server.tcp_port);
        Some(ServerInfo { host: self.host(ips)?, udp_port, tcp_port, tls_port, shared_tls, ips })
    }
}

/// Credentials for this node's server. They name another node's while this one drains or has no public address, unless a
/// host is configured. They are offered although there may be no server to name yet, because an address can come later.
pub fn of_own_server(config: &Config, secret: Secret, server: &TurnServer) -> TurnCredentialsSettings {
    let (advertised, server) = (Advertised::new(config), server.clone());
    let are_valid_elsewhere = config.turn.secret.is_some() || config.cluster.secret.is_some();
    let may_name_others = !config.turn.is_host_fixed && are_valid_elsewhere;
    settings(config, secret, move || {
        let own = advertised.of(&server);
        let is_served_here = own.is_some() && !server.is_draining();
        let other = if may_name_others && !is_served_here { server.other_server() } else { None };
        other.or(own).as_ref().map(uris).unwrap_or_default()
    })
}

/// Credentials for the server of another program at `host`, if the secret is set.
pub fn of_other_server(config: &Config, host: Option<String>) -> Option<TurnCredentialsSettings> {
    let TurnConfig { udp_port, tcp_port, .. } = config.turn;
    let uris = uris(&ServerInfo { host: host?, udp_port, tcp_port, tls_port: None, shared_tls: None, ips: [None; 2] });
    Some(settings(config, config.turn.secret.clone()?, move || uris.clone()))
}

fn uris(server: &ServerInfo) -> Vec<String> {
    let at = |port| with_port(&server.host, port);
    let plain = [format!("turn:{}", at(server.udp_port)), format!("turn:{}?transport=tcp", at(server.tcp_port))];
    let secure = server.tls_port.map(at).into_iter().chain(server.shared_tls.clone());
    plain.into_iter().chain(secure.map(|address| format!("turns:{address}?transport=tcp"))).collect()
}

fn settings(
    config: &Config,
    secret: Secret,
    uris: impl Fn() -> Vec<String> + Send + Sync + 'static,
) -> TurnCredentialsSettings {
    let Config { turn, p2p, .. } = config;
    TurnCredentialsSettings {
        secret,
        uris: Arc::new(uris),
        life: turn.credentials_life,
        requests_per_minute: p2p.address_rate,
        requests_of_peer: p2p.peer_rate,
        tracked: config.limits.tracked_addresses,
    }
}
