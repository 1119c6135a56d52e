//! The other nodes of the cluster: their TURN servers, their relayed addresses, and the link to them.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::fast::RandomState;
use rand::seq::IteratorRandom;
use tokio::sync::Notify;

use waystation_cluster::membership::Membership;
use waystation_cluster::view::View;
use waystation_domain::ids::{Generation, NodeId, NodeRun};
use waystation_wire::turn_link::{self, KeyId, LinkKey, Opened, Rejected, ReplayWindow};

use super::server_info::ServerInfo;
use super::settings::{LinkSettings, TurnSettings};
use waystation_domain::address::canonical;

/// Metadata key of a node's `LinkInfo`.
pub const LINK_INFO_KEY: &str = "turn.link";

/// Metadata key of a node's [`ServerInfo`]. Nodes that publish it answer `TurnQuery`.
pub const SERVER_INFO_KEY: &str = "turn.server";

/// Metadata key of the ports at which other machines may reach a node, with spaces between.
pub const PORTS_KEY: &str = "turn.closed";

/// Number of replay windows up to which those of nodes that have left are kept: a node that was only paused returns as
/// the same run.
const MAX_WINDOWS: usize = 256;

/// The link of a node, published as `link first-last ip…`. Readers skip further words that are not addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LinkInfo {
    /// The address at which it receives datagrams of other nodes.
    link: SocketAddr,
    /// The ports of its relayed addresses.
    ports: RangeInclusive<u16>,
    /// The IP addresses of its relayed addresses.
    ips: Vec<IpAddr>,
}

/// A node that can be reached over the link.
pub struct LinkedNode {
    /// The address at which it receives datagrams of other nodes.
    pub link: SocketAddr,
    /// The key for datagrams from this node to it.
    pub key: LinkKey,
    ports: RangeInclusive<u16>,
}

/// A run of another node that may send datagrams over the link.
struct Sender {
    run: NodeRun,
    key: LinkKey,
    window: Arc<ReplayWindow>,
}

/// The other nodes. Replaced as a whole when the cluster changes.
#[derive(Default)]
pub struct Nodes {
    /// Nodes with a link by the IP addresses of their relayed addresses. Several may share one.
    by_ip: HashMap<IpAddr, Vec<Arc<LinkedNode>>, RandomState>,
    by_run: HashMap<NodeRun, Arc<LinkedNode>>,
    /// The senders by the keys of their datagrams to this node.
    senders: HashMap<KeyId, Sender>,
    /// The addresses at which the nodes of the cluster, this one included, reach each other.
    internal: HashSet<SocketAddr, RandomState>,
    /// The IP addresses of these nodes' machines, as far as they are published.
    ips: HashSet<IpAddr, RandomState>,
    /// The ports at which any of these nodes listens.
    ports: HashSet<u16, RandomState>,
    /// The nodes with a TURN server.
    pub turn_nodes: HashSet<NodeRun>,
    /// The TURN servers that accept new clients.
    open_servers: Vec<ServerInfo>,
}

/// The replay windows of other nodes, which outlive each [`Nodes`].
pub type Windows = HashMap<NodeRun, Arc<ReplayWindow>>;

impl LinkInfo {
    fn to_text(&self) -> String {
        let ips: String = self.ips.iter().map(|ip| format!(" {ip}")).collect();
        format!("{} {}-{}{ips}", self.link, self.ports.start(), self.ports.end())
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let link = words.next()?.parse().ok()?;
        let (first, last) = words.next()?.split_once('-')?;
        let ports = first.parse().ok()?..=last.parse().ok()?;
        let ips = words.filter_map(|word| word.parse().ok()).collect();
        Some(Self { link, ports, ips })
    }
}

impl Nodes {
    /// The nodes of `view`. Without a link of its own, this node uses no other's.
    pub fn new(view: &View, link: Option<&LinkSettings>, windows: &mut Windows) -> Self {
        let mut nodes = Self::default();
        for member in view.members.values() {
            let link_info = member.info.extras.get(LINK_INFO_KEY).and_then(|text| LinkInfo::parse(text));
            let internal =
                [Some(member.gossip), member.info.grpc.parse().ok(), link_info.as_ref().map(|info| info.link)];
            nodes.internal.extend(internal.into_iter().flatten().map(canonical_address));
            let server = member.info.extras.get(SERVER_INFO_KEY).and_then(|text| ServerInfo::parse(text));
            let ports = member.info.extras.get(PORTS_KEY).into_iter().flat_map(|text| text.split(' '));
            nodes.ports.extend(ports.filter_map(|port| port.parse::<u16>().ok()));
            nodes.ips.extend(internal.into_iter().flatten().map(|address| canonical(address.ip())));
            nodes.ips.extend(link_info.iter().flat_map(|info| &info.ips));
            // A node publishes its ports only once all are open, and only if it has a TURN server. These are known of all.
            let reached = internal.into_iter().flatten().filter(|address| !address.ip().is_loopback());
            nodes.ports.extend(reached.map(|address| address.port()));
            if let Some(info) = &server {
                nodes.ips.extend(info.ips.iter().flatten());
                nodes.ports.extend([info.udp_port, info.tcp_port].into_iter().chain(info.tls_port));
            }
            if member.run == view.me {
                continue;
            }
            if let Some(info) = server {
                nodes.turn_nodes.insert(member.run.clone());
                nodes.open_servers.extend((!member.info.draining).then_some(info));
            }
            if let (Some(link_info), Some(link)) = (link_info, link) {
                nodes.add_link(&view.me, &member.run, link_info, link, windows);
            }
        }
        prune(windows, |node| view.members.get(node).map(|member| member.run.generation));
        nodes
    }

    fn add_link(&mut self, me: &NodeRun, run: &NodeRun, info: LinkInfo, own: &LinkSettings, windows: &mut Windows) {
        let window = windows.entry(run.clone()).or_default();
        for key in own.secrets.iter().filter_map(|secret| LinkKey::new(secret, run, me)) {
            self.senders.insert(key.id, Sender { run: run.clone(), key, window: window.clone() });
        }
        let key = own.secrets.first().and_then(|secret| LinkKey::new(secret, me, run));
        let Some((link, key)) = destination(own.listen.ip(), info.link).zip(key) else { return };
        let node = Arc::new(LinkedNode { link, key, ports: info.ports });
        for ip in info.ips {
            self.by_ip.entry(ip).or_default().push(node.clone());
        }
        self.by_run.insert(run.clone(), node);
    }

    /// Whether a node has relayed addresses with this IP address.
    pub fn relays_ip(&self, ip: IpAddr) -> bool {
        self.by_ip.contains_key(&ip)
    }

    /// The nodes that may relay `address`: one, unless several share an IP address and ports.
    pub fn relaying(&self, address: SocketAddr) -> impl Iterator<Item = &LinkedNode> {
        let nodes = self.by_ip.get(&address.ip()).into_iter().flatten();
        nodes.map(|node| &**node).filter(move |node| node.ports.contains(&address.port()))
    }

    /// Whether nodes reach each other at `address`, in any of its forms.
    pub fn is_internal(&self, address: SocketAddr) -> bool {
        self.internal.contains(&canonical_address(address))
    }

    /// Whether the machine of a node has this address.
    pub fn has_ip(&self, ip: IpAddr) -> bool {
        self.ips.contains(&ip)
    }

    /// Whether any node listens at this port.
    pub fn has_port(&self, port: u16) -> bool {
        self.ports.contains(&port)
    }

    pub fn linked(&self, run: &NodeRun) -> Option<&LinkedNode> {
        self.by_run.get(run).map(|node| &**node)
    }

    /// A random TURN server that accepts new clients and is `fit`.
    pub fn open_server(&self, fit: impl Fn(&ServerInfo) -> bool) -> Option<&ServerInfo> {
        self.open_servers.iter().filter(|info| fit(info)).choose(&mut rand::rng())
    }

    /// Decrypts a datagram of another node in place.
    pub fn open<'a>(&self, datagram: &'a mut [u8]) -> Result<(&NodeRun, Opened<'a>), Rejected> {
        let sender = self.senders.get(&turn_link::key_id(datagram)?).ok_or(Rejected::Key)?;
        let opened = sender.key.open(datagram)?;
        if sender.window.accept(opened.counter) { Ok((&sender.run, opened)) } else { Err(Rejected::Replayed) }
    }
}

fn canonical_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(canonical(address.ip()), address.port())
}

/// The address to which a socket bound to `own` sends in order to reach `other`, if it can. A socket for all IPv6
/// addresses reaches IPv4 too, in the mapped form.
fn destination(own: IpAddr, other: SocketAddr) -> Option<SocketAddr> {
    match (own, other.ip()) {
        (IpAddr::V6(own), IpAddr::V4(ip)) if own.is_unspecified() => {
            Some(SocketAddr::new(ip.to_ipv6_mapped().into(), other.port()))
        }
        _ => (own.is_ipv4() == other.is_ipv4()).then_some(other),
    }
}

/// This node's [`LinkInfo`] as text, if it has the `public` addresses, and others reach its link at `link`.
pub fn published_link(settings: &TurnSettings, public: [Option<IpAddr>; 2], link: SocketAddr) -> String {
    let ips = public.into_iter().flatten().collect();
    LinkInfo { link, ports: settings.config.ports.clone(), ips }.to_text()
}

/// Publishes the `entries` of this node's TURN server, and again whenever they or the view have `changed`. Calls `update`
/// with each view of the cluster. An entry without a value is not published, or else withdrawn by an empty text, which no
/// release can parse.
pub async fn follow(
    membership: Membership,
    entries: impl Fn(&View) -> [(&'static str, Option<String>); 2],
    changed: &Notify,
    mut update: impl FnMut(&View),
) {
    let mut view = membership.watch();
    let mut published = [None, None];
    loop {
        let current = view.borrow_and_update().clone();
        for ((key, value), published) in entries(&current).into_iter().zip(&mut published) {
            if value != *published
                && let Err(error) = membership.publish(key, value.as_deref().unwrap_or_default()).await
            {
                return tracing::warn!(%error, key, "could not publish this node's TURN server to the cluster: it stays alone");
            }
            *published = value;
        }
        update(&current);
        tokio::select! {
            () = changed.notified() => {}
            next = view.changed() => if next.is_err() { return },
        }
    }
}

/// Drops the windows of runs that a later one has replaced, which never return. Beyond [`MAX_WINDOWS`] it drops those of
/// all runs that are not live. `live` returns the live generation of a node.
fn prune(windows: &mut Windows, live: impl Fn(&NodeId) -> Option<Generation>) {
    windows.retain(|run, _| live(&run.node) <= Some(run.generation));
    if windows.len() > MAX_WINDOWS {
        windows.retain(|run, _| live(&run.node) == Some(run.generation));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_window_outlasts_a_pause_of_its_node_but_not_a_restart() {
        let run = |node: &str, generation| NodeRun { node: node.parse().unwrap(), generation: Generation(generation) };
        let runs = [run("paused", 1), run("restarted", 1), run("restarted", 2)];
        let mut windows: Windows = runs.iter().map(|run| (run.clone(), Arc::default())).collect();
        prune(&mut windows, |node| (node.as_str() == "restarted").then_some(Generation(2)));
        assert_eq!(runs.map(|run| windows.contains_key(&run)), [true, false, true]);
    }

    #[test]
    fn published_links_are_read_also_with_words_of_later_releases() {
        let link_info = LinkInfo {
            link: "[fd00::1]:7403".parse().unwrap(),
            ports: 49_152..=65_535,
            ips: vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()],
        };
        let text = "[fd00::1]:7403 49152-65535 192.0.2.1 2001:db8::1";
        assert_eq!(link_info.to_text(), text);
        assert_eq!(LinkInfo::parse(&format!("{text} mtu=1400")).as_ref(), Some(&link_info));
        assert_eq!(LinkInfo::parse(text), Some(link_info));
        for bad in ["", "10.0.0.1:7403", "10.0.0.1 1-2", "relay:7403 1-2", "10.0.0.1:7403 1-70000", "10.0.0.1:7403 1"] {
            assert_eq!(LinkInfo::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_socket_reaches_its_own_family_and_one_for_all_addresses_both() {
        let sent_to = |own: &str, other: &str| {
            destination(own.parse().unwrap(), other.parse().unwrap()).map(|address| address.to_string())
        };
        let (v4, v6) = ("10.0.0.1:1", "[fd00::1]:1");
        assert_eq!(sent_to("0.0.0.0", v4).as_deref(), Some(v4));
        assert_eq!(sent_to("::", v6).as_deref(), Some(v6));
        assert_eq!(sent_to("::", v4).as_deref(), Some("[::ffff:10.0.0.1]:1"));
        assert_eq!((sent_to("0.0.0.0", v6), sent_to("fd00::2", v4)), (None, None));
    }
}
