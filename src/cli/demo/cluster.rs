//! The nodes of the demo. They run in this process, on loopback, and keep nothing on disk.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::TryFutureExt;
use tokio::sync::watch;

use super::session::Entrance;
use crate::node::Node;
use waystation_config::{Config, PeerUrl};
use waystation_crypto::noise::StaticKey;

/// Size of the cluster.
pub const NODES: usize = 3;

const FREE_PORT: &str = "127.0.0.1:0";

/// The ports of every node, in the order of [`addresses`].
const PORTS: [&str; 4] = ["RELAY_LISTEN_ADDR", "RELAY_ADMIN_ADDR", "RELAY_GOSSIP_ADDR", "RELAY_FEDERATION_ADDR"];

/// Settings of every node. The demo's clients send more than the default rates allow.
const COMMON: [(&str, &str); 5] = [
    ("RELAY_CLUSTER_ID", "waystation-demo"),
    ("RELAY_STORAGE_BACKEND", "memory"),
    ("RELAY_GRPC_ADDR", FREE_PORT),
    ("RELAY_VAULT_RATE_LIMIT", "6000"),
    ("RELAY_RATE_LIMIT", "6000"),
];

/// Settings of a node that runs all services.
const ALL_SERVICES: [(&str, &str); 5] = [
    ("RELAY_FEDERATION_ENABLED", "true"),
    ("RELAY_P2P_LISTEN", "/ip4/127.0.0.1/tcp/0"),
    ("RELAY_TURN_LISTEN_IPS", "127.0.0.1"),
    ("RELAY_TURN_PUBLIC_IP", "127.0.0.1"),
    ("RELAY_TURN_ALLOWED_PEERS", "127.0.0.1"),
];

const NO_PEERS_OR_CALLS: [(&str, &str); 2] = [("RELAY_P2P_ENABLED", "false"), ("RELAY_TURN_ENABLED", "false")];

type Settings = BTreeMap<&'static str, String>;

pub struct DemoCluster {
    has_all_services: bool,
    cluster_secret: String,
    turn_secret: String,
    /// The private Noise key, which both regions share.
    noise_key: [u8; 32],
    /// The running nodes by number.
    nodes: BTreeMap<usize, Node>,
    /// The addresses of each node that has run. It gets them again, because the reader was told them.
    addresses: BTreeMap<usize, Settings>,
    /// The only node of the second region.
    remote: Option<Node>,
    entrances: watch::Sender<BTreeMap<usize, Entrance>>,
}

impl DemoCluster {
    /// Returns a cluster without nodes. Without `has_all_services`, they will serve vaults and mailboxes only.
    pub fn new(has_all_services: bool) -> Self {
        Self {
            has_all_services,
            cluster_secret: hex::encode(rand::random::<[u8; 16]>()),
            turn_secret: hex::encode(rand::random::<[u8; 16]>()),
            noise_key: rand::random(),
            nodes: BTreeMap::new(),
            addresses: BTreeMap::new(),
            remote: None,
            entrances: watch::Sender::default(),
        }
    }

    /// Returns the running nodes by number, and their changes.
    pub fn entrances(&self) -> watch::Receiver<BTreeMap<usize, Entrance>> {
        self.entrances.subscribe()
    }

    /// Starts the node with this number, which joins those that run.
    pub async fn start(&mut self, number: usize) -> anyhow::Result<Entrance> {
        let mut settings = settings(&format!("demo-{number}"), "eu", self.noise_key)?;
        let seeds: Vec<_> = self.nodes.values().map(|node| node.membership.gossip_address().to_string()).collect();
        settings.insert("RELAY_CLUSTER_SEEDS", seeds.join(","));
        settings.insert("RELAY_CLUSTER_SECRET", self.cluster_secret.clone());
        if self.has_all_services {
            settings.extend(owned(ALL_SERVICES));
            settings.insert("RELAY_TURN_SECRET", self.turn_secret.clone());
        } else {
            settings.extend(owned(NO_PEERS_OR_CALLS));
        }
        let mut as_before = settings.clone();
        as_before.extend(self.addresses.get(&number).cloned().unwrap_or_default());
        // Another program may have taken one of its former ports, or the one that was just found for TURN.
        let node = start(&as_before).or_else(|_| start(&settings)).await?;
        if let Some(remote) = &self.remote {
            federate(&node, remote)?;
        }
        let entrance = Entrance {
            clients: node.public,
            admin: node.admin,
            p2p: node.p2p.as_ref().and_then(|p2p| p2p.listening.first().cloned()),
            turn: node
                .turn
                .as_ref()
                .map(|turn| ((Ipv4Addr::LOCALHOST, turn.udp_port).into(), self.turn_secret.clone())),
        };
        self.addresses.insert(number, addresses(&node));
        self.nodes.insert(number, node);
        self.entrances.send_modify(|entrances| drop(entrances.insert(number, entrance.clone())));
        Ok(entrance)
    }

    /// Waits until all nodes see each other.
    pub async fn meet(&self) -> anyhow::Result<()> {
        for node in self.nodes.values() {
            node.membership.watch().wait_for(|view| view.members.len() == NODES).await?;
        }
        Ok(())
    }

    /// Starts a second region of one node, and federates the two. Returns that node's client port and admin port.
    pub async fn add_region(&mut self) -> anyhow::Result<(SocketAddr, SocketAddr)> {
        let mut settings = settings("demo-us", "us", self.noise_key)?;
        settings.extend(owned(NO_PEERS_OR_CALLS));
        settings.insert("RELAY_FEDERATION_ENABLED", "true".to_owned());
        let remote = self.remote.insert(start(&settings).await?);
        self.nodes.values().try_for_each(|node| federate(node, remote))?;
        self.nodes.values().take(1).try_for_each(|node| federate(remote, node))?;
        Ok((remote.public, remote.admin))
    }

    /// Stops a node as a crash would. Returns false if it was not running.
    pub async fn stop(&mut self, number: usize) -> bool {
        let Some(node) = self.nodes.remove(&number) else { return false };
        self.entrances.send_modify(|entrances| drop(entrances.remove(&number)));
        // A node that stops says so in gossip, which one that crashes cannot.
        self.nodes.values().for_each(|other| node.cut.block(other.membership.gossip_address()));
        node.abort().await;
        true
    }

    pub async fn stop_all(self) {
        for node in self.remote.into_iter().chain(self.nodes.into_values().rev()) {
            node.stop().await;
        }
    }
}

fn settings(id: &str, region: &str, noise_key: [u8; 32]) -> anyhow::Result<Settings> {
    let noise_key = URL_SAFE_NO_PAD.encode(StaticKey::from_private(noise_key)?.to_bytes());
    let names = [("RELAY_NODE_ID", id), ("RELAY_REGION", region), ("RELAY_NOISE_STATIC_KEY", noise_key.as_str())];
    Ok(owned(COMMON).chain(owned(PORTS.map(|port| (port, FREE_PORT)))).chain(owned(names)).collect())
}

fn owned<const N: usize>(pairs: [(&'static str, &str); N]) -> impl Iterator<Item = (&'static str, String)> {
    pairs.into_iter().map(|(name, value)| (name, value.to_owned()))
}

fn addresses(node: &Node) -> Settings {
    let addresses = [Some(node.public), Some(node.admin), Some(node.membership.gossip_address()), node.federated];
    PORTS.into_iter().zip(addresses).filter_map(|(port, address)| Some((port, address?.to_string()))).collect()
}

async fn start(settings: &Settings) -> anyhow::Result<Node> {
    let mut settings = settings.clone();
    if settings.contains_key("RELAY_TURN_SECRET") {
        let port = free_turn_port()?.to_string();
        settings.extend(owned([("RELAY_TURN_UDP_PORT", &port), ("RELAY_TURN_TCP_PORT", &port)]));
    }
    let config = Config::from_pairs(settings.iter().map(|(name, value)| (*name, value.as_str())))?;
    Ok(Node::start(&config).await?)
}

/// Has `caller` link to the cluster of `called`.
fn federate(caller: &Node, called: &Node) -> anyhow::Result<()> {
    let url = called.federated.and_then(|address| PeerUrl::parse(&format!("http://{address}")));
    let (federation, url) = caller.federation.as_ref().zip(url).context("federation is not enabled")?;
    Ok(federation.add(&url)?)
}

/// Returns a port that is free for UDP and TCP. The settings of TURN have no port 0.
fn free_turn_port() -> anyhow::Result<u16> {
    let free = || -> std::io::Result<SocketAddr> {
        UdpSocket::bind(TcpListener::bind(FREE_PORT)?.local_addr()?)?.local_addr()
    };
    Ok(free().or_else(|_| free()).context("no port is free for TURN")?.port())
}
