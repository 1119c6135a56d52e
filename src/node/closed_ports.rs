//! The ports of a node that TURN clients must not reach, also where its machine is open to them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use multiaddr::{Multiaddr, Protocol};

use super::Node;
use waystation_config::Config;

/// Tells the TURN server the ports of all services.
pub async fn report(config: &Config, node: &Node) {
    let Some(server) = &node.turn else { return };
    let gossip = SocketAddr::new(config.cluster.gossip.ip(), node.membership.gossip_address().port());
    let services =
        [node.public, node.admin, gossip, config.cluster.grpc].into_iter().chain(node.figures).chain(node.tls);
    let p2p = node.p2p.iter().flat_map(|host| host.listening.iter().filter_map(socket_address));
    server.close_ports(services.chain(node.federated).chain(p2p).collect(), &node.membership).await;
}

/// The port of a libp2p listener, with its IP address.
pub fn socket_address(listening: &Multiaddr) -> Option<SocketAddr> {
    let mut ip = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    for part in listening {
        match part {
            Protocol::Ip4(v4) => ip = v4.into(),
            Protocol::Ip6(v6) => ip = v6.into(),
            Protocol::Tcp(port) | Protocol::Udp(port) => return Some(SocketAddr::new(ip, port)),
            _ => {}
        }
    }
    None
}
