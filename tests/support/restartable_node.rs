//! Nodes that keep their ids, ports and disks while their processes are restarted.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};

use futures::future::join_all;
use tempfile::TempDir;

use super::cluster::SECRET;
use super::{Process, as_settings, on_disk};

/// Nodes of most clusters.
const NODES: usize = 3;

/// A node that can be started again as the same.
pub struct RestartableNode {
    settings: Vec<(&'static str, String)>,
    _disk: TempDir,
}

impl RestartableNode {
    /// The three nodes of a cluster, each with `settings`. Their loopback address belongs to this cluster alone, and
    /// their ports are none at which other programs listen on all addresses.
    pub fn cluster(settings: &[(&'static str, &str)]) -> Vec<Self> {
        Self::cluster_of(NODES, settings)
    }

    /// The same with another number of nodes.
    pub fn cluster_of(nodes: usize, settings: &[(&'static str, &str)]) -> Vec<Self> {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let host = format!("127.{}.{high}.{low}", NEXT.fetch_add(1, Ordering::Relaxed));
        let seeds = (0..nodes).map(|n| format!("{host}:{}", 31_510 + n)).collect::<Vec<_>>().join(",");
        let node = |n: usize| {
            let disk = tempfile::tempdir().unwrap();
            let own: [(&'static str, &str); 7] = [
                SECRET,
                ("RELAY_NODE_ID", &format!("node-{n}")),
                ("RELAY_LISTEN_ADDR", &format!("{host}:{}", 31_080 + n)),
                ("RELAY_GRPC_ADDR", &format!("{host}:{}", 31_400 + n)),
                ("RELAY_GOSSIP_ADDR", &format!("{host}:{}", 31_510 + n)),
                ("RELAY_FEDERATION_ADDR", &format!("{host}:{}", 31_600 + n)),
                ("RELAY_CLUSTER_SEEDS", &seeds),
            ];
            let all = [settings, &own, &on_disk(disk.path())].concat();
            Self { settings: all.into_iter().map(|(name, value)| (name, value.to_owned())).collect(), _disk: disk }
        };
        (0..nodes).map(node).collect()
    }

    /// Its settings.
    pub fn settings(&self) -> Vec<(&str, &str)> {
        as_settings(&self.settings)
    }

    /// Value of one of its settings.
    pub fn setting(&self, name: &str) -> &str {
        &self.settings.iter().find(|(given, _)| *given == name).unwrap().1
    }

    /// Where federated clusters call it.
    pub fn federation_address(&self) -> SocketAddr {
        self.setting("RELAY_FEDERATION_ADDR").parse().unwrap()
    }

    /// Starts its process, and waits until it serves.
    pub async fn start(&self) -> Process {
        self.start_with(&[]).await
    }

    /// The same with further `settings`.
    pub async fn start_with(&self, settings: &[(&str, &str)]) -> Process {
        Process::start(&[&self.settings(), settings].concat()).await
    }

    /// Starts all nodes of a cluster at once. One alone would look for the others until its join time-out.
    pub async fn start_all(nodes: &[Self]) -> Vec<Process> {
        join_all(nodes.iter().map(Self::start)).await
    }
}
