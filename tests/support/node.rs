//! A node in this process, on threads of its own, so that it can die as a process would.

use std::collections::BTreeMap;
use std::iter;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures::future::join_all;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use waystation::config::{Config, Sources};
use waystation::node::{Node, StartError};

use super::backends::Store;
use super::clock::{Clock, NodeThread, STOPPABLE_CLOCK};
use super::cluster::{all_catch_up, all_meet};
use super::launch::ANY_PORTS;
use super::process::lacks_secret;
use super::tls::choose_provider;
use super::{DEFAULTS, LONG_TIMEOUT, as_settings, until, within};

/// Numbers nodes and clusters, so that no node joins the cluster of another test that used its port before.
static NEXT: AtomicUsize = AtomicUsize::new(1);

/// Number of threads on which a node reads its mailboxes from disk: Tokio's default.
const READERS: usize = 512;

/// Longest wait for the threads of a dropped node. Only those that a test has blocked take so long.
const DROP_TIMEOUT: Duration = Duration::from_secs(2);

/// The limits that are raised for a node in this process, besides those in [`DEFAULTS`].
const LIMITS: &[(&str, &str)] = &[
    ("RELAY_RATE_LIMIT", "1000000"),
    ("RELAY_RECOVERY_RATE_LIMIT", "1000000"),
    ("RELAY_ADDRESS_MAX_CONNECTIONS", "10000"),
];

/// A node that serves on loopback until it is dropped, which kills it.
pub struct TestNode {
    /// Where clients reach it.
    pub public: SocketAddr,
    settings: BTreeMap<String, String>,
    node: Option<Node>,
    runtime: Option<Arc<Runtime>>,
    thread: Option<NodeThread>,
    _folder: Option<TempDir>,
}

impl TestNode {
    /// A node of a cluster of its own; `settings` win over [`DEFAULTS`].
    pub async fn start(settings: &[(&str, &str)]) -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let cluster = format!("cluster-{number}");
        Self::named(&format!("node-{number}"), &cluster, "", settings).await
    }

    /// Like [`TestNode::start`], but no time passes at the node unless the test allows it.
    pub async fn with_stopped_clock(settings: &[(&str, &str)]) -> (Self, Clock) {
        let node = Self::start(&[settings, &[STOPPABLE_CLOCK]].concat()).await;
        let clock = node.stop_clock().await;
        (node, clock)
    }

    /// `count` nodes of one cluster, each with `settings`, that all see each other and are linked.
    pub async fn cluster(count: usize, settings: &[(&str, &str)]) -> Vec<Self> {
        Self::start(settings).await.joined_by(count - 1, settings).await
    }

    /// This node and `count` more, each with `settings`, that all see each other and are linked. They join at once,
    /// because each waits until it has met the others.
    pub async fn joined_by(self, count: usize, settings: &[(&str, &str)]) -> Vec<Self> {
        let others = join_all((0..count).map(|_| self.join(settings))).await;
        let nodes: Vec<_> = iter::once(self).chain(others).collect();
        all_meet(&nodes).await;
        all_catch_up(&nodes).await;
        nodes
    }

    /// Starts one more node of this node's cluster. Does not wait until the others see it.
    pub async fn join(&self, settings: &[(&str, &str)]) -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let seed = self.gossip().to_string();
        Self::named(&format!("node-{number}"), &self.settings["RELAY_CLUSTER_ID"], &seed, settings).await
    }

    /// One more node of this node's cluster, with its settings and these changes.
    pub async fn twin(&self, changes: &[(&str, &str)]) -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let (node, seed) = (format!("node-{number}"), self.gossip().to_string());
        let own = ["RELAY_NODE_ID", "RELAY_CLUSTER_ID", "RELAY_CLUSTER_SEEDS"];
        let settings = self.settings.iter().filter(|(name, _)| !own.contains(&name.as_str()));
        let settings: Vec<_> = settings.map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let settings = [&settings, changes].concat();
        Self::named(&node, &self.settings["RELAY_CLUSTER_ID"], &seed, &settings).await
    }

    /// A node with all of these as they are.
    pub async fn named(node: &str, cluster: &str, seeds: &str, settings: &[(&str, &str)]) -> Self {
        let named = [("RELAY_NODE_ID", node), ("RELAY_CLUSTER_ID", cluster), ("RELAY_CLUSTER_SEEDS", seeds)];
        let given = [ANY_PORTS, DEFAULTS, LIMITS, &named, settings].concat();
        let store = Store::new(&given);
        let settings = given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let (runtime, thread) = if given.contains(&STOPPABLE_CLOCK) {
            let (runtime, thread) = NodeThread::start();
            (runtime, Some(thread))
        } else {
            (Arc::new(Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()), None)
        };
        let is_unsealed = lacks_secret(&given);
        let mut all: BTreeMap<_, _> = given.into_iter().chain(as_settings(&store.settings)).collect();
        let seeds = if is_unsealed { all.remove("RELAY_CLUSTER_SEEDS") } else { None };
        choose_provider();
        let environment = all.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        let mut config = Config::load(&Sources::new(None, environment, BTreeMap::new())).unwrap();
        // No setting lets nodes meet without a secret, but their links then need no TLS, and tests can read them. A
        // node that is to meet a `Process` needs the secret.
        config.cluster.is_lone = false;
        config.cluster.seeds.extend(seeds.into_iter().flat_map(|seeds| seeds.split(',')).map(str::to_owned));
        let starting = runtime.spawn(async move { Node::start(&config).await });
        let node =
            within(LONG_TIMEOUT, "a node starts", starting).await.unwrap().unwrap_or_else(|error: StartError| {
                panic!("the node did not start: {error}");
            });
        Self { public: node.public, settings, node: Some(node), runtime: Some(runtime), thread, _folder: store.folder }
    }

    /// The node itself.
    pub fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    /// Stops the clock of a node that has the setting [`STOPPABLE_CLOCK`].
    pub async fn stop_clock(&self) -> Clock {
        Clock::stop(self.runtime.as_ref().unwrap().handle()).await
    }

    /// Counts the blobs in its store. The metric of a shared store follows each change up to a second later.
    pub fn count_blobs(&self) -> u64 {
        let (mailbox, (count, counted)) = (self.node().mailbox.clone(), mpsc::channel());
        self.runtime.as_ref().unwrap().spawn(async move { count.send(mailbox.blobs().await) });
        counted.recv_timeout(LONG_TIMEOUT).unwrap().unwrap()
    }

    /// Where other nodes gossip with it.
    pub fn gossip(&self) -> SocketAddr {
        self.node().membership.gossip_address()
    }

    /// Blocks all traffic between this node and `other`.
    pub fn block(&self, other: &Self) {
        self.node().cut.block(other.gossip());
        other.node().cut.block(self.gossip());
    }

    /// Undoes [`TestNode::block`].
    pub fn unblock(&self, other: &Self) {
        self.node().cut.unblock(other.gossip());
        other.node().cut.unblock(self.gossip());
    }

    /// Keeps the node from reading its mailboxes, as a disk that hangs does, until the result is dropped. Other threads
    /// still read and write single records.
    pub fn block_reads(&self) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        let released = Arc::new(Mutex::new(released));
        for _ in 0..READERS {
            let released = released.clone();
            // An error means that the sender has been dropped.
            let reader = move || released.lock().unwrap().recv().unwrap_or_default();
            self.runtime.as_ref().unwrap().spawn_blocking(reader);
        }
        release
    }

    /// Waits until this node sees `count` live nodes, itself included.
    pub async fn view_is(&self, count: usize) {
        let mut view = self.node().membership.watch();
        let seen = view.wait_for(|view| view.members.len() == count);
        let what = format!("a view of {count} nodes");
        within(LONG_TIMEOUT, &what, async { seen.await.map(|_| ()) }).await.unwrap();
    }

    /// Waits until this node has `count` links to others.
    pub async fn links_are(&self, count: usize) {
        let links = &self.node().metrics.cluster.links_up;
        until(&format!("{count} links are up"), || links.get() == i64::try_from(count).unwrap()).await;
    }

    /// Waits until this node carries `count` WebSockets.
    pub async fn websockets_are(&self, count: i64) {
        let open = &self.node().metrics.edge.websockets;
        until(&format!("{count} WebSockets are open"), || open.get() == count).await;
    }

    /// Kills the node. Its sockets close like those of a dead process.
    pub fn kill(self) {
        drop(self);
    }

    /// Drains and stops the node, as SIGTERM does. It runs on the node's own threads, so a test can spawn it and go on.
    pub async fn drain(mut self) {
        let node = self.node.take().unwrap();
        let work = async move {
            node.drain().await;
            node.stop().await;
        };
        self.runtime.as_ref().unwrap().spawn(work).await.unwrap();
    }

    /// Stops the node without a drain, and waits until all its threads have ended. Returns the tasks that did not stop
    /// in time.
    pub async fn stop(mut self) -> Vec<&'static str> {
        let late = self.runtime.as_ref().unwrap().spawn(self.node.take().unwrap().stop()).await.unwrap();
        let runtime = self.take_runtime().unwrap();
        // Open connections of clients keep the store open.
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(LONG_TIMEOUT)).await.unwrap();
        late
    }

    fn take_runtime(&mut self) -> Option<Runtime> {
        if let Some(thread) = self.thread.take() {
            thread.end();
        }
        Arc::into_inner(self.runtime.take()?)
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        // A store that is still closing when the process exits would use RocksDB's static data after its destructors.
        // Tokio refuses to wait for one runtime inside another, hence the thread.
        if let Some(runtime) = self.take_runtime() {
            drop(std::thread::spawn(move || runtime.shutdown_timeout(DROP_TIMEOUT)).join());
        }
        // The parts of a node refer to each other, and would keep its store and its files open until all tests end.
        if let Some(node) = self.node.take() {
            node.cluster.clear();
        }
    }
}
