//! The TURN server of a node, and credentials for it or for another program's.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::thread::available_parallelism;

use crate::cluster::Cluster;
use crate::cluster::membership::Membership;
use crate::cluster::node_info::{NodeInfo, with_port};
use crate::config::{Config, Secret, TurnConfig, TurnServerConfig};
use crate::observe::metrics::Metrics;
use crate::p2p::TurnCredentialsSettings;
use crate::runtime::supervisor::Supervisor;
use crate::security::cluster_secret::{ClusterSecret, SecretError};
use crate::turn::{LINK_INFO_KEY, LinkSettings, PeerFilter, ServerInfo, TurnServer, TurnSettings};

/// Destinations that show which address the machine uses towards the internet. They are reserved for documentation (RFC
/// 5737 and RFC 3849), and nothing is sent to them.
const INTERNET: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];

/// Starts the TURN server, unless another program is the server, and returns the settings for credentials. If a port is
/// in use, the node starts without it, because another TURN server may have the port. Membership starts first, so that
/// gossip gets its port.
///
/// # Errors
/// If no keys can be derived from the cluster secret.
pub fn start(
    config: &Config,
    cluster_secret: &ClusterSecret,
    metrics: &Arc<Metrics>,
    supervisor: &Supervisor,
) -> Result<(Option<TurnServer>, Option<TurnCredentialsSettings>), SecretError> {
    let turn = &config.turn;
    let Some(server) = &turn.server else {
        let given = turn.secret.clone().filter(|_| turn.enabled).zip(turn.host.clone());
        return Ok((None, given.map(|(secret, host)| credentials_of_another(config, secret, host))));
    };
    let [derived, nonce_key] = if cluster_secret.protects() {
        cluster_secret.turn_keys(&config.cluster.cluster_id)?
    } else {
        // Anybody could derive keys without a cluster secret.
        [rand::random(), rand::random()]
    };
    let secret = turn.secret.clone().unwrap_or_else(|| Secret::new(hex::encode(derived).as_bytes()));
    let public = server.public.unwrap_or_else(|| public_ips(server));
    let link = link_settings(config, server, cluster_secret, public)?;
    let settings = settings(config, server, secret.clone(), nonce_key, public, link);
    match TurnServer::start(settings, metrics.clone(), supervisor) {
        Ok(started) => {
            if let Some(secondary) = cluster_secret.secondary().filter(|_| turn.secret.is_none()) {
                let [derived, _] = secondary.turn_keys(&config.cluster.cluster_id)?;
                started.accept_secondary(Secret::new(hex::encode(derived).as_bytes()));
            }
            let public: Vec<_> = public.into_iter().flatten().collect();
            if !public.is_empty() {
                tracing::info!(udp = started.udp_port, tcp = started.tcp_port, ?public, "TURN server started");
            } else if turn.secret.is_some() || turn.host.is_some() {
                tracing::warn!(
                    "this machine has no public address, so TURN allocations are refused: set RELAY_TURN_PUBLIC_IP"
                );
            } else {
                tracing::info!(
                    "this machine has no public address, so only STUN is served: set RELAY_TURN_PUBLIC_IP for TURN"
                );
            }
            let has_server = info(config, &started).is_some() || are_good_elsewhere(config);
            let credentials = has_server.then(|| credentials(config, secret, uris(config, &started)));
            Ok((Some(started), credentials))
        }
        Err(error) => {
            tracing::warn!(%error, "TURN server not started; if another program serves TURN here, set RELAY_TURN_EXTERNAL=true");
            // The configured secret may be that of the other program.
            let given = turn.secret.clone().zip(host(config, public));
            Ok((None, given.map(|(secret, host)| credentials_of_another(config, secret, host))))
        }
    }
}

/// Joins the TURN servers of the cluster's other nodes.
pub fn join(config: &Config, server: &TurnServer, cluster: &Cluster, membership: &Membership, supervisor: &Supervisor) {
    let gossip = membership.gossip_address().ip();
    let is_advertised = config.cluster.advertise_host.is_some();
    let link = server.link.and_then(|link| {
        let reached = reached_at(link, gossip, is_advertised);
        if reached.is_none() {
            tracing::info!(
                %link,
                "other nodes cannot reach RELAY_TURN_LINK_ADDR: data between TURN clients of this node and of others uses \
                 their public addresses"
            );
        }
        reached
    });
    // Otherwise the address is the one that the operator has set.
    if let Some(listening) = server.link.filter(|_| !is_advertised && config.cluster.grpc.ip().is_unspecified()) {
        supervisor.spawn_quiet_until_stopped(follow_address(membership.clone(), listening));
    }
    let info = info(config, server).filter(|info| info.ips.iter().any(Option::is_some));
    server.join(cluster, membership.clone(), info, link, supervisor);
}

/// The address at which other nodes reach the link, if they can. It is that of gossip, unless the link has one of its
/// own and no other is advertised.
fn reached_at(link: SocketAddr, gossip: IpAddr, is_advertised: bool) -> Option<SocketAddr> {
    let ip = if is_advertised || link.ip().is_unspecified() { gossip } else { link.ip() };
    let has_family = ip.is_ipv4() == link.is_ipv4() || link.ip() == Ipv6Addr::UNSPECIFIED;
    let is_open = !link.ip().is_loopback() || gossip.is_loopback();
    (has_family && is_open).then_some(SocketAddr::new(ip, link.port()))
}

/// Publishes the link again whenever this machine has another address. Membership finds that, and publishes it for the
/// links of other services.
async fn follow_address(membership: Membership, listening: SocketAddr) {
    let mut view = membership.watch();
    loop {
        let own = view.borrow_and_update().members.get(&membership.me().node).map(|own| own.info.clone());
        if let Some(link) = own.and_then(|info| moved_link(&info, listening)) {
            // The key is there already, and the value fits as before, so this does not fail.
            membership.publish(LINK_INFO_KEY, &link).await.unwrap_or_default();
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// The published link with this machine's address, if it has another one.
fn moved_link(info: &NodeInfo, listening: SocketAddr) -> Option<String> {
    let (published, rest) = info.extras.get(LINK_INFO_KEY)?.split_once(' ')?;
    let machine = info.grpc.parse::<SocketAddr>().ok()?.ip();
    let link = reached_at(listening, machine, false)?.to_string();
    (link != published).then(|| format!("{link} {rest}"))
}

/// The settings of the link to other nodes. It is not needed without a public address, because there are no relayed
/// ones.
fn link_settings(
    config: &Config,
    server: &TurnServerConfig,
    cluster_secret: &ClusterSecret,
    public: [Option<IpAddr>; 2],
) -> Result<Option<LinkSettings>, SecretError> {
    if public.iter().all(Option::is_none) {
        return Ok(None);
    }
    let accepted = [Some(cluster_secret), cluster_secret.secondary()].into_iter().flatten();
    let secrets = accepted.map(|secret| secret.turn_link_secret(&config.cluster.cluster_id));
    Ok(Some(LinkSettings { listen: server.link, secrets: secrets.collect::<Result<_, _>>()? }))
}

fn settings(
    config: &Config,
    server: &TurnServerConfig,
    secret: Secret,
    nonce_key: [u8; 32],
    public: [Option<IpAddr>; 2],
    link: Option<LinkSettings>,
) -> TurnSettings {
    TurnSettings {
        config: server.clone(),
        listen: server.listen.unwrap_or_else(all_ips),
        udp_port: config.turn.udp_port,
        tcp_port: config.turn.tcp_port,
        public,
        secret,
        nonce_key,
        peers: PeerFilter { allowed: server.allowed_peers.clone(), denied: server.denied_peers.clone() },
        link,
        tracked_addresses: config.limits.tracked_addresses,
        workers: available_parallelism().unwrap_or(NonZeroUsize::MIN),
    }
}

/// All addresses of this machine, which may lack IPv6.
fn all_ips() -> [Option<IpAddr>; 2] {
    let v6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    [Some(Ipv4Addr::UNSPECIFIED.into()), UdpSocket::bind((v6, 0)).is_ok().then_some(v6)]
}

/// Whether the server can make allocations: it needs a public address for them.
pub fn can_allocate(server: &TurnServerConfig) -> bool {
    server.public.unwrap_or_else(|| public_ips(server)).iter().any(Option::is_some)
}

/// The public addresses of this machine, as far as it knows them.
fn public_ips(server: &TurnServerConfig) -> [Option<IpAddr>; 2] {
    let listen = server.listen.unwrap_or_else(all_ips);
    [0, 1].map(|family| {
        let ip = listen[family]?;
        let ip = if ip.is_unspecified() { outgoing_ip(ip, INTERNET[family])? } else { ip };
        PeerFilter::default().allows(ip).then_some(ip)
    })
}

fn outgoing_ip(any: IpAddr, outside: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // This only selects a route, and sends nothing.
    socket.connect(outside).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The host in credentials: the configured one, or a public address.
fn host(config: &Config, public: [Option<IpAddr>; 2]) -> Option<String> {
    config.turn.host.clone().or_else(|| public.into_iter().flatten().next().map(|ip| ip.to_string()))
}

/// The addresses at which clients reach the server of this node, if it has any.
fn info(config: &Config, server: &TurnServer) -> Option<ServerInfo> {
    let ips = server.public_ips();
    let tls_port = server.tls_port;
    Some(ServerInfo { host: host(config, ips)?, udp_port: server.udp_port, tcp_port: server.tcp_port, tls_port, ips })
}

/// Whether the nodes of the cluster accept each other's credentials.
fn are_good_elsewhere(config: &Config) -> bool {
    config.turn.secret.is_some() || config.cluster.secret.is_some()
}

/// The URIs in credentials. They name this node's server, or another node's while this one drains or has no public
/// address, unless a host is configured.
fn uris(config: &Config, server: &TurnServer) -> impl Fn() -> Vec<String> + Send + Sync + use<> {
    let own = info(config, server);
    let server = server.clone();
    let may_name_others = !config.turn.is_host_fixed && are_good_elsewhere(config);
    move || {
        let is_served_here = own.is_some() && !server.is_draining();
        let other = if may_name_others && !is_served_here { server.other_server() } else { None };
        other.as_ref().or(own.as_ref()).map(uris_of).unwrap_or_default()
    }
}

fn uris_of(server: &ServerInfo) -> Vec<String> {
    let at = |port| with_port(&server.host, port);
    let mut uris = vec![format!("turn:{}", at(server.udp_port)), format!("turn:{}?transport=tcp", at(server.tcp_port))];
    uris.extend(server.tls_port.map(|port| format!("turns:{}?transport=tcp", at(port))));
    uris
}

/// Credentials for the server of another program.
fn credentials_of_another(config: &Config, secret: Secret, host: String) -> TurnCredentialsSettings {
    let TurnConfig { udp_port, tcp_port, .. } = config.turn;
    let uris = uris_of(&ServerInfo { host, udp_port, tcp_port, tls_port: None, ips: [None; 2] });
    credentials(config, secret, move || uris.clone())
}

fn credentials(
    config: &Config,
    secret: Secret,
    uris: impl Fn() -> Vec<String> + Send + Sync + 'static,
) -> TurnCredentialsSettings {
    let turn = &config.turn;
    let p2p = &config.p2p;
    TurnCredentialsSettings {
        secret,
        uris: Arc::new(uris),
        life: turn.credentials_life,
        requests_per_minute: p2p.address_rate,
        requests_of_peer: p2p.peer_rate,
        tracked: config.limits.tracked_addresses,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;
    use crate::cluster::membership::{MembershipConfig, Resolver};
    use crate::cluster::partition::Partition;
    use crate::config::ClusterConfig;
    use crate::domain::ids::{Generation, NodeRun};

    /// Long, so that a busy machine does not fail a test.
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// A member of a cluster that listens on `ip`.
    async fn member(node: &str, ip: [u8; 4], seeds: Vec<String>, resolver: Resolver) -> Membership {
        let cluster = Config::from_pairs([("RELAY_CLUSTER_ID", "c")]).unwrap().cluster;
        let config = MembershipConfig {
            shared_store: None,
            cluster: ClusterConfig { gossip: (ip, 0).into(), seeds, ..cluster },
            me: NodeRun { node: node.parse().unwrap(), generation: Generation(1) },
            grpc: (ip, 7400).into(),
            resolver,
        };
        let secret = ClusterSecret::from_text(b"correct horse battery staple").unwrap();
        Membership::start(config, &secret, Partition::default(), Metrics::new(), &Supervisor::new()).await.unwrap()
    }

    #[tokio::test]
    async fn other_nodes_learn_the_links_address_when_the_machine_gets_another() {
        let address = Arc::new(Mutex::new(IpAddr::from([127, 0, 0, 1])));
        let source = address.clone();
        let resolver = Resolver::default().with_sources(move |_| Ok(*source.lock()));
        let other = member("other", [127, 0, 0, 1], Vec::new(), Resolver::default()).await;
        let node = member("node", [0, 0, 0, 0], vec![other.gossip_address().to_string()], resolver).await;
        node.publish(LINK_INFO_KEY, "127.0.0.1:7403 50000-50010 192.0.2.1").await.unwrap();
        tokio::spawn(follow_address(node, ([0, 0, 0, 0], 7403).into()));
        *address.lock() = [10, 0, 0, 1].into();
        let mut view = other.watch();
        let learned = view.wait_for(|view| {
            let link = view.members.get("node").and_then(|node| node.info.extras.get(LINK_INFO_KEY));
            link.is_some_and(|link| link == "10.0.0.1:7403 50000-50010 192.0.2.1")
        });
        let is_learned = tokio::time::timeout(TIMEOUT, learned).await.is_ok_and(|learned| learned.is_ok());
        assert!(is_learned, "{:#?}", other.view());
    }

    #[test]
    fn other_nodes_reach_the_link_as_they_reach_gossip_or_at_its_own_address() {
        let reached = |link: &str, gossip: &str, is_advertised| {
            let reached = reached_at(link.parse().unwrap(), gossip.parse().unwrap(), is_advertised);
            reached.map(|address| address.to_string())
        };
        for (link, gossip, is_advertised, expected) in [
            ("127.0.0.1:1", "127.0.0.1", false, Some("127.0.0.1:1")),
            ("127.0.0.1:1", "10.0.0.1", false, None),
            ("127.0.0.1:1", "10.0.0.1", true, None),
            ("0.0.0.0:1", "10.0.0.1", false, Some("10.0.0.1:1")),
            ("10.0.1.1:1", "10.0.0.1", false, Some("10.0.1.1:1")),
            ("10.0.1.1:1", "192.0.2.1", true, Some("192.0.2.1:1")),
            ("[::]:1", "10.0.0.1", false, Some("10.0.0.1:1")),
            ("0.0.0.0:1", "fd00::1", false, None),
        ] {
            assert_eq!(reached(link, gossip, is_advertised).as_deref(), expected, "{link} {gossip} {is_advertised}");
        }
    }
}
