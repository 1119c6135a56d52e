//! Says in one line which doors of a running node are open to whom.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::Node;
use super::closed_ports::socket_address;
use waystation_config::{Config, FederationAuth, Service};

/// Who gets through a door, from the most to the fewest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    Everybody,
    ListedPeers,
    Tokens,
    Credentials,
    ThisMachine,
}

/// A port, and whether only this machine is served there.
type Port = (u16, bool);

/// For each audience, what it may use and at which ports.
#[derive(Default)]
struct Doors(BTreeMap<Audience, Vec<(&'static str, Vec<u16>)>>);

impl Doors {
    fn add(&mut self, name: &'static str, audience: Audience, ports: impl IntoIterator<Item = Port>) {
        for (port, is_local) in ports {
            let doors = self.0.entry(if is_local { Audience::ThisMachine } else { audience }).or_default();
            match doors.iter_mut().find(|(known, _)| *known == name) {
                Some((_, ports)) if ports.contains(&port) => {}
                Some((_, ports)) => ports.push(port),
                None => doors.push((name, vec![port])),
            }
        }
    }

    fn text(&self) -> String {
        let door = |(name, ports): &(&str, Vec<u16>)| {
            format!("{name} ({})", Vec::from_iter(ports.iter().map(u16::to_string)).join(", "))
        };
        let part = |(audience, doors): (&Audience, &Vec<_>)| {
            let who = match audience {
                Audience::Everybody => "everybody",
                Audience::ListedPeers => "listed peers",
                Audience::Tokens => "holders of a token",
                Audience::Credentials => "holders of credentials",
                Audience::ThisMachine => "this machine only",
            };
            format!("Open to {who}: {}.", Vec::from_iter(doors.iter().map(door)).join(", "))
        };
        Vec::from_iter(self.0.iter().map(part)).join(" ")
    }
}

/// Returns the line, such as `Open to everybody: vaults (8080), … Open to this machine only: admin (9091).`
pub fn describe(node: &Node, config: &Config) -> String {
    let by_token = |needs_token| if needs_token { Audience::Tokens } else { Audience::Everybody };
    let by_secret = |has_secret| if has_secret { Audience::Credentials } else { Audience::Everybody };
    let tls = node.tls.map(port);
    let plain = (node.public.port(), is_local(node.public.ip()) || config.is_plain_port_local);
    let clients = || [plain].into_iter().chain(tls);
    let peers = Vec::from_iter(ports_of_peers(node, config).chain(tls.filter(|_| node.p2p.is_some())));
    let of_peers = by_token(config.needs_token(Service::P2p));

    let mut doors = Doors::default();
    if config.services.has(Service::Vault) {
        doors.add("vaults", by_token(config.needs_token(Service::Vault)), clients());
    }
    if config.services.has(Service::Mailbox) {
        let of_clients = by_token(config.needs_token(Service::Mailbox));
        doors.add("mailboxes", of_clients, clients());
        doors.add("mailboxes", of_clients.max(of_peers), peers.iter().copied().filter(|_| config.p2p_mailboxes));
    }
    if of_peers == Audience::Everybody && !config.reservation_peers.allows_all() {
        doors.add("libp2p without reservations", of_peers, peers.clone());
        doors.add("libp2p", Audience::ListedPeers, peers.clone());
    } else {
        doors.add("libp2p", of_peers, peers.clone());
    }
    if let Some((turn, server)) = node.turn.as_ref().zip(config.turn.server.as_ref()) {
        let is_local = server.listen.is_some_and(|ips| ips.into_iter().flatten().all(is_local));
        let own = [turn.udp_port, turn.tcp_port].into_iter().chain(turn.tls_port).map(|port| (port, is_local));
        // Credentials are no lock if any stranger gets them.
        let is_given_away = config.turn.p2p_credentials
            && of_peers == Audience::Everybody
            && peers.iter().any(|(_, is_local)| !is_local);
        doors.add("TURN", by_secret(!is_given_away), own.chain(tls));
    }
    let metrics = clients().filter(|_| config.metrics.public).chain(node.figures.map(port));
    doors.add("metrics", by_secret(config.metrics.token.is_some()), metrics);
    let gossip = SocketAddr::new(config.cluster.gossip.ip(), node.membership.gossip_address().port());
    // The number of a link's port is not known here if the system has chosen it.
    let links = [config.cluster.grpc, gossip].into_iter().filter(|address| address.port() != 0);
    doors.add("cluster", Audience::Credentials, links.map(port));
    let is_insecure = matches!(config.federation.proof, FederationAuth::Insecure);
    doors.add("federation", by_secret(!is_insecure), node.federated.map(port));
    doors.add("admin", Audience::Credentials, [port(node.admin)]);
    doors.text()
}

fn is_local(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

fn port(address: SocketAddr) -> Port {
    (address.port(), is_local(address.ip()))
}

/// Returns libp2p's ports. The settings say whom they serve, because the host lists only the present addresses of a
/// port on all interfaces, and the network may come up later.
fn ports_of_peers(node: &Node, config: &Config) -> impl Iterator<Item = Port> {
    let listening = node.p2p.iter().flat_map(|host| host.listening.iter().filter_map(socket_address));
    listening.map(|open| {
        let given = config.p2p.listen.iter().filter_map(socket_address);
        (open.port(), given.filter(|at| [0, open.port()].contains(&at.port())).all(|at| is_local(at.ip())))
    })
}
