//! A cluster of processes on loopback that run all services.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use libp2p::Multiaddr;
use waystation_bench::process::usage;

use crate::calls::server::SECRET;
use crate::servers::{Server, free_port, local};

/// Time for which requests wait for a vault that has left. It is short, so that the frames at its end count for the
/// operation that has caused them.
pub const GRACE: Duration = Duration::from_secs(1);

/// The first relayed port of TURN, and how many each node has.
const FIRST_RELAYED: usize = 10_000;
const RELAYED_PORTS: usize = 50;

/// Nodes that start at the same moment.
const WAVE: usize = 10;

/// Time for which the CPU time of the nodes is measured after each wave.
const SAMPLE: Duration = Duration::from_secs(3);

/// The age at which a node first sweeps its store and asks all others for their clocks, and the longest time that such
/// a sweep or a measurement takes.
const FIRST_SWEEP: Duration = Duration::from_secs(300);
const SWEEP_MARGIN: Duration = Duration::from_secs(60);

const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The settings of all nodes. No limit of a rate is reached.
const SETTINGS: [(&str, &str); 13] = [
    ("RELAY_CLUSTER_SECRET", "a secret that only these nodes know"),
    ("RELAY_LOG_LEVEL", "error"),
    ("RELAY_RATE_LIMIT", "10000000"),
    ("RELAY_RECOVERY_RATE_LIMIT", "10000000"),
    ("RELAY_ADDRESS_RATE_LIMIT", "100000000"),
    ("RELAY_P2P_ADDRESS_RATE_LIMIT", "100000000"),
    ("RELAY_P2P_PEER_MAX_REGISTRATIONS", "1000000"),
    ("RELAY_TURN_ADDRESS_RATE_LIMIT", "100000000"),
    ("RELAY_TURN_SECRET", SECRET),
    ("RELAY_TURN_LISTEN_IPS", "127.0.0.1"),
    ("RELAY_TURN_PUBLIC_IP", "127.0.0.1"),
    // Connections and allocations need open files.
    ("RELAY_MAX_CONNECTIONS", "1000"),
    ("RELAY_P2P_MAX_CONNECTIONS", "1000"),
];

pub struct Node {
    pub server: Server,
    /// Where libp2p peers reach it.
    pub p2p: Multiaddr,
    /// Where TURN clients reach it.
    pub turn: SocketAddr,
}

/// Nodes that are killed when this is dropped.
#[derive(Default)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// The gossip port of the first node.
    seed: Option<u16>,
    /// When each node was started.
    starts: Vec<Instant>,
}

impl Cluster {
    /// Starts the nodes in waves, and waits after each until all have settled.
    pub fn start(binary: &Path, count: usize) -> anyhow::Result<Self> {
        let mut cluster = Self::default();
        for first in (0..count).step_by(WAVE) {
            let starts = (first..count.min(first + WAVE)).map(|number| cluster.prepare_node(binary, number));
            let (starts, begun) = (starts.collect::<anyhow::Result<Vec<_>>>()?, Instant::now());
            let threads: Vec<_> = starts.into_iter().map(thread::spawn).collect();
            // All threads are joined before an error is returned, so that no node is left running.
            let nodes: Vec<_> = threads.into_iter().map(thread::JoinHandle::join).collect();
            for node in nodes {
                cluster.nodes.push(node.ok().context("the start of a node has panicked")??);
            }
            let settled = cluster.await_settled();
            cluster.print_wave(begun.elapsed())?;
            settled?;
        }
        Ok(cluster)
    }

    /// Prints what the nodes use, which shows the resource that ends the growth.
    fn print_wave(&self, waited: Duration) -> anyhow::Result<()> {
        let read = || self.nodes.iter().map(|node| usage(node.server.child.id())).collect::<Result<Vec<_>, _>>();
        let (begun, before) = (Instant::now(), read()?);
        sleep(SAMPLE);
        let (seconds, after, count) = (begun.elapsed().as_secs_f64(), read()?, self.nodes.len());
        let [before_cpu, cpu] = [&before, &after].map(|all| all.iter().map(|one| one.cpu.as_secs_f64()).sum::<f64>());
        println!(
            "{count} nodes after {waited:.1?}: {:.0} of {} links, {cpu:.1} s of CPU so far, now {:.2} cores and {} MiB",
            self.sum("waystation_links_up").unwrap_or(f64::NAN),
            count * (count - 1),
            (cpu - before_cpu) / seconds,
            after.iter().map(|one| one.resident_bytes).sum::<u64>() >> 20,
        );
        Ok(())
    }

    /// Assigns ports to a node, and returns the function that starts it.
    fn prepare_node(
        &mut self,
        binary: &Path,
        number: usize,
    ) -> anyhow::Result<impl FnOnce() -> anyhow::Result<Node> + use<>> {
        let [public, gossip, p2p, turn] = [(); 4].map(|()| free_port());
        let (p2p, relayed) = (format!("/ip4/127.0.0.1/tcp/{p2p}"), FIRST_RELAYED + number * RELAYED_PORTS);
        let own = [
            ("RELAY_GOSSIP_ADDR", local(gossip)),
            ("RELAY_CLUSTER_SEEDS", self.seed.map(local).unwrap_or_default()),
            ("RELAY_VAULT_RECONNECT_GRACE_SECS", GRACE.as_secs().to_string()),
            ("RELAY_P2P_LISTEN", p2p.clone()),
            ("RELAY_TURN_UDP_PORT", turn.to_string()),
            ("RELAY_TURN_TCP_PORT", turn.to_string()),
            ("RELAY_TURN_PORT_RANGE_START", relayed.to_string()),
            ("RELAY_TURN_PORT_RANGE_END", (relayed + RELAYED_PORTS - 1).to_string()),
        ];
        self.seed.get_or_insert(gossip);
        self.starts.push(Instant::now());
        let (binary, p2p, turn) = (binary.to_owned(), p2p.parse()?, (Ipv4Addr::LOCALHOST, turn).into());
        Ok(move || {
            let settings: Vec<_> = own.iter().map(|(name, value)| (*name, value.as_str())).chain(SETTINGS).collect();
            Ok(Node { server: Server::node(&binary, "a node", &settings, public)?, p2p, turn })
        })
    }

    /// Whether all links are up, and no node has to ask others than the owners of a key.
    pub fn is_settled(&self) -> anyhow::Result<bool> {
        for Node { server, .. } in &self.nodes {
            let is_linked = server.metric("waystation_links_up")? == (self.nodes.len() - 1) as f64;
            if !is_linked || server.metric("waystation_cluster_unsettled_nodes")? > 0.0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn await_settled(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        // A node that is still starting may not serve its metrics.
        while !self.is_settled().unwrap_or(false) {
            ensure!(Instant::now() < deadline, "{} nodes have not settled in {SETTLE_TIMEOUT:?}", self.nodes.len());
            sleep(Duration::from_millis(250));
        }
        Ok(())
    }

    /// Waits for the first sweeps of all nodes if one could fall into the next measurement, whose frames it would add
    /// to.
    pub fn avoid_first_sweeps(&self) {
        if let [first, .., last] = self.starts[..]
            && first.elapsed() + SWEEP_MARGIN > FIRST_SWEEP
        {
            sleep((FIRST_SWEEP + SWEEP_MARGIN).saturating_sub(last.elapsed()));
        }
    }

    /// The sum of a metric over all nodes.
    pub fn sum(&self, metric: &str) -> anyhow::Result<f64> {
        self.nodes.iter().map(|node| node.server.metric(metric)).sum()
    }
}
