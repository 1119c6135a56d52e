//! The addresses at which peers reach this relay and the other relays of its cluster.

use std::sync::Arc;

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use parking_lot::RwLock;
use tokio::sync::watch;

use waystation_cluster::node_info::MAX_EXTRA_BYTES;
use waystation_cluster::view::View;
use waystation_domain::address::is_global;
use waystation_domain::ids::NodeId;

/// Key under which a node publishes its libp2p addresses to the cluster. They are separated by spaces.
pub const NODE_INFO_KEY: &str = "p2p.addrs";

/// Maximum number of addresses that a node publishes.
const MAX_PUBLISHED: usize = 8;

/// Number of other nodes whose addresses a peer gets with its reservation. Any of them can connect a circuit to the
/// peer; more would only lengthen the address list that the peer announces.
const MAX_OTHER_NODES: usize = 3;

/// Maximum number of addresses for each of these nodes. One for secure WebSocket comes on top, because browsers can dial
/// no other.
const MAX_PER_NODE: usize = 2;

/// The addresses of the relay, and those that other nodes publish.
#[derive(Debug)]
pub struct Addresses {
    me: PeerId,
    /// Addresses that the operator has configured. If there are any, no others are used.
    configured: Vec<Multiaddr>,
    /// The address of the TLS port for clients, which is announced beside all others.
    tls_port: Option<Multiaddr>,
    own: RwLock<Vec<Multiaddr>>,
    /// The part of `own` that does not depend on reports of peers: configured addresses, or those listened on.
    dialable: RwLock<Vec<Multiaddr>>,
    view: watch::Receiver<Arc<View>>,
}

impl Addresses {
    /// Starts with the addresses that the operator has configured, if any.
    #[must_use]
    pub fn new(me: PeerId, configured: &[Multiaddr], view: watch::Receiver<Arc<View>>) -> Self {
        let configured: Vec<_> = configured.iter().map(|address| with_peer_id(address, me)).collect();
        let [own, dialable] = [(); 2].map(|()| RwLock::new(configured.clone()));
        Self { me, configured, tls_port: None, own, dialable, view }
    }

    /// Adds the address of the TLS port for clients, unless the operator has configured one for secure WebSocket.
    #[must_use]
    pub fn with_tls_port(self, address: Option<Multiaddr>) -> Self {
        let address = address.filter(|_| !self.configured.iter().any(is_secure_websocket));
        Self { tls_port: address.map(|address| with_peer_id(&address, self.me)), ..self }
    }

    /// Updates the addresses: `listening` are those on which the relay listens, `observed` those that peers report.
    /// Loopback and link-local addresses are used only if there are no others.
    pub fn update<'a>(
        &self,
        listening: impl IntoIterator<Item = &'a Multiaddr>,
        observed: impl IntoIterator<Item = &'a Multiaddr>,
    ) {
        if !self.configured.is_empty() {
            return;
        }
        let listening: Vec<_> = listening.into_iter().collect();
        let all = listening.iter().copied().chain(observed);
        *self.own.write() = self.usable(all);
        *self.dialable.write() = self.usable(listening.iter().copied());
    }

    fn usable<'a>(&self, addresses: impl Iterator<Item = &'a Multiaddr>) -> Vec<Multiaddr> {
        let mut usable: Vec<_> = addresses.map(|address| (scope(address), address)).collect();
        usable.sort_by_key(|(scope, _)| *scope);
        let widest = usable.first().map_or(Scope::Loopback, |(scope, _)| *scope);
        let usable = usable.into_iter().filter(|(scope, _)| *scope <= Scope::Private || *scope == widest);
        usable.take(MAX_PUBLISHED).map(|(_, address)| with_peer_id(address, self.me)).collect()
    }

    /// The addresses of this node; each ends in its peer id.
    #[must_use]
    pub fn own(&self) -> Vec<Multiaddr> {
        self.own.read().iter().chain(&self.tls_port).cloned().collect()
    }

    /// The addresses of this node that any peer may be told, wherever it is.
    #[must_use]
    pub fn for_everybody(&self) -> Vec<Multiaddr> {
        self.for_the_public(self.own.read().clone()).into_iter().chain(self.tls_port.clone()).collect()
    }

    /// Leaves out the private addresses of a node that has a public one. In a distant peer's own network they lead to
    /// other machines: every host of Docker has 172.17.0.1. An operator who lists addresses means all of them.
    fn for_the_public(&self, mut addresses: Vec<Multiaddr>) -> Vec<Multiaddr> {
        let is_public = |address: &Multiaddr| scope(address) == Scope::Global;
        if self.configured.is_empty() && addresses.iter().any(is_public) {
            addresses.retain(is_public);
        }
        addresses
    }

    /// The addresses in the form in which they are published to the cluster.
    #[must_use]
    pub fn to_node_info(&self) -> String {
        let mut joined = String::new();
        for address in most_useful_first(self.own()).0 {
            let address = address.to_string();
            if joined.len() + address.len() + 1 > MAX_EXTRA_BYTES {
                break;
            }
            if !joined.is_empty() {
                joined.push(' ');
            }
            joined.push_str(&address);
        }
        joined
    }

    /// The address that others are told to dial for this node: plain TCP if there is one, else the first. Only
    /// configured addresses and those on which the node listens qualify, because an address that peers report may
    /// belong to somebody else.
    #[must_use]
    pub fn dial_address(&self) -> Option<Multiaddr> {
        let dialable = self.dialable.read();
        dialable.iter().find(|address| is_plain_tcp(address)).or(dialable.first()).cloned()
    }

    /// The addresses of this node that mean the same to all nodes. A private address of an interface does not: every
    /// machine with Docker has 172.17.0.1.
    pub(super) fn unambiguous(&self) -> Vec<Multiaddr> {
        let mut own = self.own.read().clone();
        own.retain(|address| !self.configured.is_empty() || scope(address) == Scope::Global);
        own.into_iter().chain(self.tls_port.clone()).collect()
    }

    /// The addresses that the other nodes publish, each with its node.
    pub(super) fn of_others(&self) -> Vec<(NodeId, Multiaddr)> {
        let view = self.view.borrow().clone();
        let published =
            view.others().filter_map(|member| Some((&member.run.node, member.info.extras.get(NODE_INFO_KEY)?)));
        published.flat_map(|(node, text)| parse(text).map(|address| (node.clone(), address))).collect()
    }

    /// Whether `peer` is a node of the cluster; this node is one too.
    #[must_use]
    pub fn is_cluster_node(&self, peer: &PeerId) -> bool {
        *peer == self.me || self.is_other_node(peer)
    }

    /// Whether another node has the peer id of this one.
    #[must_use]
    pub fn is_id_shared(&self) -> bool {
        self.is_other_node(&self.me)
    }

    fn is_other_node(&self, peer: &PeerId) -> bool {
        let (view, id) = (self.view.borrow().clone(), format!("/p2p/{peer}"));
        // All addresses of a node end in its id.
        view.others().any(|member| member.info.extras.get(NODE_INFO_KEY).is_some_and(|text| text.ends_with(&id)))
    }

    /// The addresses that a peer gets with its reservation: those of this node, then those of some other nodes that are
    /// not draining. An address that nodes share is listed once.
    #[must_use]
    pub fn of_cluster(&self) -> Vec<Multiaddr> {
        self.with_other_nodes(self.own(), false)
    }

    /// Those of [`Addresses::of_cluster`] that are of use to a peer at `remote`. One in a private network keeps the
    /// short way.
    #[must_use]
    pub fn of_cluster_for(&self, remote: &Multiaddr) -> Vec<Multiaddr> {
        if scope(remote) != Scope::Global {
            return self.of_cluster();
        }
        self.for_the_public(self.with_other_nodes(self.own(), true))
    }

    fn with_other_nodes(&self, mut all: Vec<Multiaddr>, is_for_public: bool) -> Vec<Multiaddr> {
        let view = self.view.borrow().clone();
        let serving = view.others().filter(|member| !member.info.draining);
        let published = serving
            .filter_map(|member| member.info.extras.get(NODE_INFO_KEY))
            .filter(|published| !published.is_empty());
        for published in published.take(MAX_OTHER_NODES) {
            let addresses = parse(published).collect();
            let addresses = if is_for_public { self.for_the_public(addresses) } else { addresses };
            let (addresses, useful) = most_useful_first(addresses);
            for address in addresses.into_iter().take(useful) {
                if !all.contains(&address) {
                    all.push(address);
                }
            }
        }
        all
    }
}

/// Parses the addresses that a node has published.
fn parse(published: &str) -> impl Iterator<Item = Multiaddr> {
    published.split(' ').filter_map(|text| text.parse().ok()).filter(is_relay)
}

/// The peer id in which `address` ends.
pub(super) fn peer_of(address: &Multiaddr) -> Option<PeerId> {
    match address.iter().last()? {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    }
}

/// Moves the addresses of a node that peers of other nodes are told to the front. Returns all, and the number of those.
fn most_useful_first(mut addresses: Vec<Multiaddr>) -> (Vec<Multiaddr>, usize) {
    match addresses.iter().position(is_secure_websocket) {
        Some(position) if position >= MAX_PER_NODE => {
            addresses[MAX_PER_NODE..=position].rotate_right(1);
            (addresses, MAX_PER_NODE + 1)
        }
        _ => (addresses, MAX_PER_NODE),
    }
}

/// Whether `address` is WebSocket over TLS, in either notation.
fn is_secure_websocket(address: &Multiaddr) -> bool {
    address.iter().any(|part| matches!(part, Protocol::Wss(_) | Protocol::Tls))
}

/// Replaces the peer id in `address` by the relay's, at the end.
fn with_peer_id(address: &Multiaddr, relay: PeerId) -> Multiaddr {
    let bare: Multiaddr = address.iter().filter(|part| !matches!(part, Protocol::P2p(_))).collect();
    bare.with(Protocol::P2p(relay))
}

/// Whether `address` names a relay: it ends in a peer id and leads through no circuit.
fn is_relay(address: &Multiaddr) -> bool {
    peer_of(address).is_some() && !address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Whether `address` is plain TCP, without WebSocket or TLS.
fn is_plain_tcp(address: &Multiaddr) -> bool {
    let mut from_tcp = address.iter().skip_while(|part| !matches!(part, Protocol::Tcp(_)));
    from_tcp.next().is_some() && from_tcp.all(|part| matches!(part, Protocol::P2p(_)))
}

/// From where an address can be dialled, widest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// From the Internet.
    Global,
    /// From a private network.
    Private,
    /// From the same link.
    LinkLocal,
    /// From this machine only.
    Loopback,
}

pub(super) fn scope(address: &Multiaddr) -> Scope {
    match address.iter().next() {
        Some(Protocol::Ip4(v4)) if v4.is_loopback() => Scope::Loopback,
        Some(Protocol::Ip6(v6)) if v6.is_loopback() => Scope::Loopback,
        Some(Protocol::Ip4(v4)) if v4.is_link_local() => Scope::LinkLocal,
        Some(Protocol::Ip6(v6)) if v6.is_unicast_link_local() => Scope::LinkLocal,
        Some(Protocol::Ip4(v4)) if !is_global(v4.into()) => Scope::Private,
        Some(Protocol::Ip6(v6)) if !is_global(v6.into()) => Scope::Private,
        _ => Scope::Global,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use waystation_cluster::node_info::NodeInfo;
    use waystation_cluster::view::Member;
    use waystation_domain::ids::{Generation, NodeRun};

    pub fn member(node: &str, published: &str) -> Member {
        let run = NodeRun { node: node.parse().unwrap(), generation: Generation(1) };
        let mut facts = NodeInfo::new("127.0.0.1:1".into(), "here".parse().unwrap());
        facts.extras.insert(NODE_INFO_KEY.to_owned(), published.to_owned());
        Member::new(run, ([127, 0, 0, 1], 1).into(), facts)
    }

    pub fn addresses(configured: &[&str], others: Vec<Member>) -> Addresses {
        let (view, _) = View::assemble(member("me", ""), others);
        let configured: Vec<_> = configured.iter().map(|text| text.parse().unwrap()).collect();
        Addresses::new(PeerId::random(), &configured, watch::channel(Arc::new(view)).1)
    }

    /// The addresses of a node that is reached at `configured`, in a cluster with `others`.
    pub fn addresses_of(me: PeerId, configured: &[&str], others: &[PeerId]) -> Addresses {
        let published = |id: &PeerId| member(&id.to_base58()[..40], &format!("/ip4/192.0.2.2/tcp/1/p2p/{id}"));
        let (view, _) = View::assemble(member("me", ""), others.iter().map(published).collect::<Vec<_>>());
        let configured: Vec<_> = configured.iter().map(|text| text.parse().unwrap()).collect();
        Addresses::new(me, &configured, watch::channel(Arc::new(view)).1)
    }

    fn bare(addresses: &[Multiaddr]) -> Vec<String> {
        let bare = |address: &Multiaddr| {
            let id = address.iter().last().unwrap();
            assert!(matches!(id, Protocol::P2p(_)), "{address}");
            address.iter().filter(|part| *part != id).collect::<Multiaddr>().to_string()
        };
        addresses.iter().map(bare).collect()
    }

    #[test]
    fn loopback_is_used_only_if_there_is_nothing_else() {
        let addresses = addresses(&[], Vec::new());
        assert!(addresses.own().is_empty());
        let loopback: Multiaddr = "/ip4/127.0.0.1/tcp/4001".parse().unwrap();
        addresses.update([&loopback], []);
        assert_eq!(bare(&addresses.own()), ["/ip4/127.0.0.1/tcp/4001"]);
        let all: Vec<_> = ["/ip6/fe80::1/tcp/1", "/ip4/10.0.0.1/tcp/1", "/ip4/127.0.0.1/tcp/1", "/ip4/8.8.4.4/tcp/1"]
            .map(|text| text.parse().unwrap())
            .into();
        addresses.update(&all[..1], &all[1..]);
        assert_eq!(bare(&addresses.own()), ["/ip4/8.8.4.4/tcp/1", "/ip4/10.0.0.1/tcp/1"], "the widest first");
        let many: Vec<_> =
            (1..=20).map(|host| format!("/ip4/10.0.0.{host}/tcp/1").parse().unwrap()).chain(all).collect();
        addresses.update(&many, []);
        assert_eq!(bare(&addresses.own())[0], "/ip4/8.8.4.4/tcp/1", "not cut off by others");
    }

    #[test]
    fn private_addresses_reach_a_public_peer_only_if_there_are_no_others() {
        let at = |ip: &str| format!("/ip4/{ip}/tcp/1");
        let listening = |ips: &[&str], others| {
            let addresses = addresses(&[], others);
            addresses.update(&ips.iter().map(|ip| at(ip).parse().unwrap()).collect::<Vec<Multiaddr>>(), []);
            addresses
        };
        let told = |addresses: &Addresses, peer| bare(&addresses.of_cluster_for(&at(peer).parse().unwrap()));
        let other = member("b", &listening(&["172.17.0.1", "8.8.4.5"], Vec::new()).to_node_info());
        let host = listening(&["172.17.0.1", "8.8.4.4"], vec![other]);
        assert_eq!(told(&host, "9.9.9.9"), ["8.8.4.4", "8.8.4.5"].map(at));
        assert_eq!(told(&host, "172.17.0.2"), ["8.8.4.4", "172.17.0.1", "8.8.4.5", "172.17.0.1"].map(at));
        assert_eq!(bare(&host.for_everybody()), [at("8.8.4.4")]);
        assert_eq!(told(&listening(&["10.0.0.1"], Vec::new()), "9.9.9.9"), [at("10.0.0.1")]);
        let listed = ["8.8.4.4", "10.0.0.1"].map(at);
        assert_eq!(told(&addresses(&[&listed[0], &listed[1]], Vec::new()), "9.9.9.9"), listed);
    }

    #[test]
    fn addresses_that_only_peers_report_are_never_given_to_others() {
        let addresses = addresses(&[], Vec::new());
        assert_eq!(addresses.dial_address(), None);
        let observed: Multiaddr = "/ip4/8.8.4.4/tcp/1".parse().unwrap();
        addresses.update([], [&observed]);
        assert_eq!(addresses.dial_address(), None);
        let listening: Vec<_> =
            ["/ip4/10.0.0.1/udp/1/quic-v1", "/ip4/10.0.0.1/tcp/1"].map(|text| text.parse().unwrap()).into();
        addresses.update(&listening, [&observed]);
        assert_eq!(bare(&addresses.own())[0], "/ip4/8.8.4.4/tcp/1");
        assert_eq!(bare(addresses.dial_address().as_slice()), ["/ip4/10.0.0.1/tcp/1"]);
    }

    #[test]
    fn configured_addresses_replace_all_others() {
        let addresses = addresses(&["/dns4/relay.example/tcp/4001"], Vec::new());
        addresses.update(&["/ip4/192.0.2.1/tcp/4001".parse().unwrap()], []);
        assert_eq!(bare(&addresses.own()), ["/dns4/relay.example/tcp/4001"]);
    }

    #[test]
    fn a_reservation_has_the_addresses_of_other_nodes_that_are_not_draining() {
        let id = PeerId::random();
        let published = |host: u8| format!("/ip4/192.0.2.{host}/tcp/1/p2p/{id}");
        let mut drains = member("b", &published(2));
        drains.info.draining = true;
        let nonsense = format!(
            "x /ip4/192.0.2.9/tcp/1 {} {}/p2p-circuit {} {}",
            published(3),
            published(4),
            published(5),
            published(6)
        );
        let addresses = addresses(&["/ip4/192.0.2.1/tcp/1"], vec![drains, member("c", &nonsense), member("d", "")]);
        let sent = bare(&addresses.of_cluster());
        assert_eq!(sent, ["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.3/tcp/1", "/ip4/192.0.2.5/tcp/1"]);
    }

    #[test]
    fn the_tls_port_is_announced_beside_the_other_addresses_also_by_other_nodes() {
        let secure = "/dns/relay.example/tcp/443/tls/ws";
        let of_node = |configured: &[&str]| addresses(configured, Vec::new()).with_tls_port(secure.parse().ok());
        let plain = ["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.1/tcp/2", "/ip4/192.0.2.1/tcp/3"];
        assert_eq!(bare(&of_node(&plain).own()), [plain[0], plain[1], plain[2], secure]);
        let other = addresses(&[], vec![member("b", &of_node(&plain).to_node_info())]);
        assert_eq!(bare(&other.of_cluster()), [plain[0], plain[1], secure]);
        let proxied = ["/dns4/proxy.example/tcp/443/wss"];
        assert_eq!(bare(&of_node(&proxied).own()), proxied, "the operator's replaces it");
    }

    #[test]
    fn published_addresses_fit_and_can_be_parsed() {
        let many: Vec<_> = (0..8).map(|n| format!("/dns4/{}/tcp/{n}", "long-name.".repeat(20))).collect();
        let configured: Vec<_> = many.iter().map(String::as_str).collect();
        let text = addresses(&configured, Vec::new()).to_node_info();
        assert!(text.len() <= MAX_EXTRA_BYTES && text.split(' ').count() >= 3, "{text}");
        assert!(text.split(' ').all(|text| text.parse::<Multiaddr>().is_ok()));
    }
}
