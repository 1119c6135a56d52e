//! Nodes in processes of their own, which tests stop, kill and start again.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;

use super::UNLIMITED;
use super::live_nodes::LiveNodes;

use crate::support::cluster::live_nodes_are;
use crate::support::metrics::metric_is;
use crate::support::{Process, RestartableNode, as_settings};

/// Nodes that run at the start.
const NODES: usize = 3;

/// A cluster whose nodes are killed and started again.
pub struct Victims {
    pub nodes: Vec<RestartableNode>,
    processes: Vec<Option<Process>>,
    pub live: LiveNodes,
    /// Settings that win over those of the nodes.
    settings: Vec<(&'static str, String)>,
}

impl Victims {
    pub async fn start(settings: &[(&'static str, &str)]) -> Self {
        Self::with_spares(0, settings).await
    }

    /// Three nodes that run, and `spares` more that have never run.
    pub async fn with_spares(spares: usize, settings: &[(&'static str, &str)]) -> Self {
        let nodes = RestartableNode::cluster_of(NODES + spares, UNLIMITED);
        let started = join_all(nodes[..NODES].iter().map(|node| node.start_with(settings))).await;
        let processes = started.into_iter().map(Some).chain((0..spares).map(|_| None)).collect();
        let settings = settings.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let this = Self { live: LiveNodes::new(nodes.len()), nodes, processes, settings };
        for node in 0..NODES {
            this.live.add(node, this.address(node));
        }
        this.all_meet().await;
        this
    }

    fn address(&self, node: usize) -> SocketAddr {
        self.processes[node].as_ref().unwrap().public
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.processes[node].is_some()
    }

    /// The addresses of the nodes that run.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.processes.iter().flatten().map(|process| process.public).collect()
    }

    pub async fn all_meet(&self) {
        let nodes = u32::try_from(self.addresses().len()).unwrap();
        live_nodes_are(self.addresses(), nodes).await;
        for address in self.addresses() {
            metric_is(address, "waystation_links_up", |links| links == f64::from(nodes - 1)).await;
        }
    }

    pub async fn kill(&mut self, node: usize) {
        let mut process = self.processes[node].take().unwrap();
        self.live.remove(node);
        process.sigkill();
        process.ended().await;
    }

    /// Drains a node, which keeps its blobs.
    pub async fn stop(&mut self, node: usize) {
        let mut process = self.processes[node].take().unwrap();
        self.live.remove(node);
        process.sigterm();
        assert!(process.ended().await.success());
    }

    /// Starts a node, for the first time or again. Every other time, it is killed once more while it recovers.
    pub async fn bring_back(&mut self, node: usize, rng: &mut StdRng) {
        let settings = as_settings(&self.settings);
        if rng.random() {
            let after = Duration::from_millis(rng.random_range(0..200));
            Process::start_and_kill(&[self.nodes[node].settings(), settings.clone()].concat(), after).await;
        }
        self.processes[node] = Some(self.nodes[node].start_with(&settings).await);
        self.live.add(node, self.address(node));
    }
}
