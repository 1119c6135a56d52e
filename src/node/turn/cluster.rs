//! The TURN server in its cluster: the link to other nodes, and what the node publishes of it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::credentials::Advertised;
use super::public::can_allocate;
use waystation_cluster::Cluster;
use waystation_cluster::membership::Membership;
use waystation_cluster::view::View;
use waystation_config::Config;
use waystation_runtime::supervisor::Supervisor;
use waystation_turn::TurnServer;

/// Joins the TURN servers of the cluster's other nodes.
pub fn join(config: &Config, server: &TurnServer, cluster: &Cluster, membership: &Membership, supervisor: &Supervisor) {
    let gossip = membership.gossip_address().ip();
    let is_advertised = config.cluster.advertise_host.is_some();
    let link = server.link.and_then(|link| {
        let reached = reached_at(link, gossip, is_advertised);
        if reached.is_none() && can_allocate(&config.turn) {
            tracing::info!(
                %link,
                "other nodes cannot reach RELAY_TURN_LINK_ADDR: data between TURN clients of this node and of others uses \
                 their public addresses"
            );
        }
        reached
    });
    // Otherwise the address is the one that the operator has set.
    let listening = server.link.filter(|_| !is_advertised && config.cluster.grpc.ip().is_unspecified());
    let link = link.map(|first| move |view: &View| listening.and_then(|link| moved_link(view, link)).unwrap_or(first));
    let advertised = Advertised::new(config);
    let info = move |server: &TurnServer| advertised.of(server).filter(|info| info.ips.iter().any(Option::is_some));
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

/// The link at the address that this machine has now. Membership finds that, and publishes it for the links of other
/// services.
fn moved_link(view: &View, listening: SocketAddr) -> Option<SocketAddr> {
    let machine = view.members.get(&view.me.node)?.info.grpc.parse::<SocketAddr>().ok()?.ip();
    reached_at(listening, machine, false)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;
    use waystation_cluster::membership::{MembershipConfig, Resolver};
    use waystation_cluster::partition::Partition;
    use waystation_config::ClusterConfig;
    use waystation_domain::ids::{Generation, NodeRun};
    use waystation_observe::metrics::Metrics;
    use waystation_security::cluster_secret::ClusterSecret;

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
    async fn the_link_follows_when_the_machine_gets_another_address() {
        let address = Arc::new(Mutex::new(IpAddr::from([127, 0, 0, 1])));
        let source = address.clone();
        let resolver = Resolver::default().with_sources(move |_| Ok(*source.lock()));
        let other = member("other", [127, 0, 0, 1], Vec::new(), Resolver::default()).await;
        let node = member("node", [0, 0, 0, 0], vec![other.gossip_address().to_string()], resolver).await;
        *address.lock() = [10, 0, 0, 1].into();
        let mut view = node.watch();
        let learned =
            view.wait_for(|view| moved_link(view, ([0, 0, 0, 0], 7403).into()) == Some(([10, 0, 0, 1], 7403).into()));
        let is_learned = tokio::time::timeout(TIMEOUT, learned).await.is_ok_and(|learned| learned.is_ok());
        assert!(is_learned, "{:#?}", node.view());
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
