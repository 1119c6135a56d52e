//! The way of data to a peer, and what is closed to clients on the machines of the cluster.
//!
//! Relayed addresses of the cluster are always open, so that its clients can talk to each other. Other ports on the
//! machine of a node are open only at an address that the operator has allowed by itself, such as that of a media
//! server. The ports of the nodes themselves are never open.

use std::net::{IpAddr, SocketAddr};

use super::nodes::Nodes;
use super::refusal::{DropReason, TurnRefusal};
use super::shared::Shared;
use waystation_domain::address::canonical;

/// The next hop of data for a peer.
pub enum Route {
    Worker(usize),
    /// The link to another node of the cluster, which has the peer's relayed address.
    Node,
    Peer,
    /// The address of this machine at which a peer is reached that the client knows by the public one.
    Inside(SocketAddr),
}

impl Shared {
    /// Checks that a client may have a permission for an address. [`Shared::route`] checks the port of each datagram.
    pub fn check_peer(&self, peer: IpAddr) -> Result<(), TurnRefusal> {
        let nodes = self.nodes.load();
        let is_of_cluster = |ip| self.is_own(ip) || nodes.relays_ip(ip);
        if is_of_cluster(peer) {
            return Ok(());
        }
        self.settings.peers.check(peer)?;
        let (canonical, own_ips) = (canonical(peer), self.own_ips.load());
        // In another form of an address of a node, datagrams would leave, and might return to any of its ports.
        let is_disguised = canonical != peer && (is_of_cluster(canonical) || own_ips.contains(&canonical));
        let is_closed = own_ips.contains(&peer) && !self.settings.peers.allows_by_itself(peer);
        if is_disguised || is_closed { Err(TurnRefusal::PeerNotAllowed) } else { Ok(()) }
    }

    /// The next hop of data for a peer, or the reason to drop it.
    pub fn route(&self, peer: SocketAddr) -> Result<Route, DropReason> {
        if let Some(worker) = self.worker_of(peer) {
            return Ok(Route::Worker(worker));
        }
        let (nodes, peers, ip) = (self.nodes.load(), &self.settings.peers, peer.ip());
        // The machine may have got the address after the client got its permission.
        let is_of_node = || self.is_own(ip) || nodes.relays_ip(ip) || self.own_ips.load().contains(&canonical(ip));
        if nodes.relaying(peer).next().is_some() {
            Ok(Route::Node)
        } else if nodes.is_internal(peer) || self.is_port_of_node(&nodes, peer) {
            Err(DropReason::NodePort)
        } else if let Some(inside) = self.addresses.load().inside_of(ip) {
            let inside = SocketAddr::new(inside, peer.port());
            if nodes.is_internal(inside) { Err(DropReason::NodePort) } else { Ok(Route::Inside(inside)) }
        } else if is_of_node() && !peers.allows_by_itself(ip) {
            // Clients go on sending to an allocation that has ended, and no setting is behind that.
            let was_relayed = self.settings.config.ports.contains(&peer.port());
            Err(if was_relayed { DropReason::NodePort } else { DropReason::OwnAddress })
        } else if !peers.allows(ip) {
            // The permission was installed when the address belonged to a node that has left since.
            Err(DropReason::PeerDenied)
        } else {
            Ok(Route::Peer)
        }
    }

    /// Whether a node may listen at `peer`. Several nodes can share a machine, so the ports of all nodes count at the
    /// addresses of each. Until this node has opened all its ports, any may become one of them.
    fn is_port_of_node(&self, nodes: &Nodes, peer: SocketAddr) -> bool {
        let (ip, port) = (canonical(peer.ip()), peer.port());
        let is_published = nodes.has_port(port);
        let is_of_this_node = self.own_ports.get().is_none_or(|ports| ports.contains(&port));
        let is_this_machine = || {
            self.is_own(ip)
                || self.own_ips.load().contains(&ip)
                || (ip.is_loopback() && self.settings.peers.allows_by_itself(ip))
        };
        (is_published && nodes.has_ip(ip)) || ((is_published || is_of_this_node) && is_this_machine())
    }

    fn is_own(&self, ip: IpAddr) -> bool {
        self.public().contains(&Some(ip)) || (self.settings.listen.contains(&Some(ip)) && !ip.is_unspecified())
    }
}
