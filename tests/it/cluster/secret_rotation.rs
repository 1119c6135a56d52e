//! Secrets are replaced node by node while clients use the relay: no request fails, and no blob is lost. In the end,
//! nodes with the old secret are refused.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::join_all;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_tungstenite::tungstenite::Message;
use tokio_util::sync::CancellationToken;
use waystation::bench::client::AgentClient;
use waystation::bench::frames::{Head, error_of};
use waystation::client::socket::ConnectOptions;
use waystation::crypto::noise::{Initiator, KEY_BYTES};
use waystation::wire::vauchi::frame::NOISE_MAGIC;

use crate::support::cluster::{SECRET, live_nodes_are};
use crate::support::federation::{FEDERATION_SECRET, federation_link_is, federation_settings};
use crate::support::metrics::{metric, metric_is, metrics_sum_to};
use crate::support::vault_load::{Balancer, vault};
use crate::support::{LONG_TIMEOUT, Process, RestartableNode, Socket, TcpProxy, TestMailbox, TestNode, get, within};

const NEW: &str = "the secret that replaces the one before";

/// Questions that another cluster has not answered in time.
const SILENT: &str = "waystation_federation_silent_total";

/// Number of clients.
const CLIENTS: usize = 2;

/// The least time between the beginnings of two rounds of a client.
const PACE: Duration = Duration::from_millis(200);

/// Settings of a node at each step from `old` to [`NEW`]: it accepts both, then uses the new one, then forgets the old
/// one.
fn steps(first: &'static str, secondary: &'static str, old: &'static str) -> [Vec<(&'static str, &'static str)>; 3] {
    [vec![(first, old), (secondary, NEW)], vec![(first, NEW), (secondary, old)], vec![(first, NEW)]]
}

/// A node that is restarted only once its clients are done.
struct Node {
    address: SocketAddr,
    in_service: Arc<RwLock<()>>,
}

/// The nodes of a cluster, as its clients see them.
struct Cluster {
    nodes: Vec<Node>,
    connections: AtomicUsize,
}

impl Cluster {
    fn of(processes: &[Process]) -> Arc<Self> {
        let node = |process: &Process| Node { address: process.public, in_service: Arc::default() };
        Arc::new(Self { nodes: processes.iter().map(node).collect(), connections: AtomicUsize::new(0) })
    }

    /// Address of the next node that is in service, and a guard that keeps it there.
    fn node(&self) -> (SocketAddr, OwnedRwLockReadGuard<()>) {
        let next = self.connections.fetch_add(1, Ordering::Relaxed) % self.nodes.len();
        let (before, from_next) = self.nodes.split_at(next);
        let mut nodes = from_next.iter().chain(before);
        let in_service = nodes.find_map(|node| Some((node.address, node.in_service.clone().try_read_owned().ok()?)));
        in_service.expect("one node at a time is restarted")
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Sends a request to vault number `vault`, and expects its response.
    async fn request(&self, vault: usize, number: usize) {
        let (address, _guard) = self.node();
        let url = format!("ws://{address}").parse().unwrap();
        let mut agent = AgentClient::connect(&url, ConnectOptions::BUSY).await.unwrap();
        let (id, mut is_accepted) = (format!("req_{vault}_{number}"), false);
        loop {
            agent.request(&format!("vault_{vault}"), &id, "EjRW").await.unwrap();
            let answer = within(LONG_TIMEOUT, &id, async {
                loop {
                    let frame = agent.next().await.unwrap();
                    if Head::read(&frame).unwrap().kind != "ack" {
                        return frame;
                    }
                    is_accepted = true;
                }
            });
            let answer = answer.await;
            if Head::read(&answer).unwrap().kind == "response" {
                return;
            }
            // If another cluster does not answer for 1.5 s, as on a busy machine, its vaults count as not connected.
            let (code, message) = error_of(&answer);
            let silent = metric(address, SILENT).await;
            let is_excused = code == "RELAY_VAULT_NOT_CONNECTED" && !is_accepted && silent > 0.0;
            assert!(is_excused, "{id}: {code}: {message} (accepted: {is_accepted}, silent clusters: {silent})");
            tokio::time::sleep(PACE).await;
        }
    }

    /// Stores a blob in this cluster, and reads it in the cluster `there` without an acknowledgment.
    async fn mail(&self, there: &Self, number: usize) {
        let (recipient, body) = (recipient(number), number.to_be_bytes());
        let (address, _guard) = self.node();
        TestMailbox::plain(address, &format!("{number:0>64x}")).await.store("m", &recipient, &body).await;
        let (address, _guard) = there.node();
        TestMailbox::plain(address, &recipient).await.expect_blob(&body).await;
    }
}

fn recipient(number: usize) -> String {
    format!("b{number:0>63x}")
}

/// Clients that each send a request and a blob, and begin the next round once both have arrived.
struct Load {
    clients: JoinSet<()>,
    rounds: Arc<Rounds>,
    stop: CancellationToken,
}

/// The rounds of all clients.
struct Rounds {
    clusters: Vec<Arc<Cluster>>,
    vaults: usize,
    begun: AtomicUsize,
    done: watch::Sender<usize>,
}

impl Load {
    /// Starts clients of all clusters. They send requests to the vaults, and blobs to clients of the next cluster.
    fn start(clusters: Vec<Arc<Cluster>>, vaults: usize) -> Self {
        let rounds = Arc::new(Rounds { clusters, vaults, begun: AtomicUsize::new(0), done: watch::Sender::new(0) });
        let (mut clients, stop) = (JoinSet::new(), CancellationToken::new());
        for _ in 0..CLIENTS {
            clients.spawn(rounds.clone().run(stop.clone()));
        }
        Self { clients, rounds, stop }
    }

    /// Waits until a round has begun and ended. No client may fail before.
    async fn goes_on(&mut self) {
        let mut done = self.rounds.done.subscribe();
        // The first of them may have begun earlier.
        let enough = *done.borrow() + CLIENTS + 1;
        let going_on = async {
            tokio::select! {
                reached = done.wait_for(|done| *done >= enough) => drop(reached.unwrap()),
                Some(ended) = self.clients.join_next() => ended.unwrap(),
            }
        };
        within(LONG_TIMEOUT, "clients go on", going_on).await;
    }

    /// Waits until the last rounds have ended, and reads all blobs once more. Returns their number.
    async fn end(mut self) -> usize {
        self.stop.cancel();
        while let Some(ended) = within(LONG_TIMEOUT, "a client ends", self.clients.join_next()).await {
            ended.unwrap();
        }
        let Rounds { clusters, done, .. } = &*self.rounds;
        let blobs = *done.borrow();
        for number in 0..blobs {
            let (address, _guard) = clusters[number % clusters.len()].node();
            let mut reader = TestMailbox::plain(address, &recipient(number)).await;
            reader.expect_blob(&number.to_be_bytes()).await;
        }
        blobs
    }
}

impl Rounds {
    /// Runs one client.
    async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut ticks = interval(PACE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let (number, count) = (self.begun.fetch_add(1, Ordering::Relaxed), self.clusters.len());
            let (here, there) = (&self.clusters[number % count], &self.clusters[(number + 1) % count]);
            tokio::join!(here.mail(there, number), here.request(number / 2 % self.vaults, number));
            self.done.send_modify(|done| *done += 1);
        }
    }
}

/// Restarts a node with other settings, once its clients have finished. They go on at the others.
async fn restart(
    load: &mut Load,
    cluster: &Cluster,
    number: usize,
    node: &RestartableNode,
    process: &mut Process,
    settings: &[(&str, &str)],
) {
    let _guard =
        within(LONG_TIMEOUT, "clients have finished with a node", cluster.nodes[number].in_service.write()).await;
    process.sigterm();
    assert!(process.ended().await.success());
    (*process, ()) = tokio::join!(node.start_with(settings), load.goes_on());
    live_nodes_are(cluster.addresses(), u32::try_from(cluster.nodes.len()).unwrap()).await;
    for address in cluster.addresses() {
        metric_is(address, "waystation_links_up", |links| links == (cluster.nodes.len() - 1) as f64).await;
    }
}

/// Starts a Noise handshake with the relay that has this public key.
async fn begin_noise(address: SocketAddr, key: &str) -> Socket {
    let key: [u8; KEY_BYTES] = URL_SAFE_NO_PAD.decode(key).unwrap().try_into().unwrap();
    let (_, start) = Initiator::start(&key).unwrap();
    let mut socket = Socket::open(address, "/", None).await.unwrap();
    socket.send_raw(Message::Binary([&NOISE_MAGIC[..], &start].concat().into())).await;
    socket
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_cluster_secret_is_rolled_out_without_a_failed_request() {
    const USES: &str = r#"waystation_secondary_secret_uses_total{secret="cluster"}"#;
    let nodes = RestartableNode::cluster(&[("RELAY_RATE_LIMIT", "10000000")]);
    let mut processes = RestartableNode::start_all(&nodes).await;
    let cluster = Cluster::of(&processes);
    live_nodes_are(cluster.addresses(), 3).await;
    let vault = tokio::spawn(vault(0, Balancer::new(&cluster.addresses())));
    metrics_sum_to(&cluster.addresses(), "waystation_vault_sockets", 1.0).await;
    let old_key = get(cluster.nodes[0].address, "/pubkey").await.text;

    let mut load = Load::start(vec![cluster.clone()], 1);
    for (step, settings) in steps(SECRET.0, "RELAY_CLUSTER_SECONDARY_SECRET", SECRET.1).iter().enumerate() {
        for (number, (node, process)) in nodes.iter().zip(&mut processes).enumerate() {
            restart(&mut load, &cluster, number, node, process, settings).await;
            if (step, number) == (1, 0) {
                metric_is(process.public, USES, |uses| uses > 0.0).await;
            }
        }
        if step == 1 {
            let answer = begin_noise(processes[0].public, &old_key).await.next_binary().await;
            assert_eq!(&answer[..NOISE_MAGIC.len()], NOISE_MAGIC, "clients may keep the key that they know");
        }
    }
    eprintln!("{} requests answered, and as many blobs stored and read", load.end().await);
    vault.abort();

    begin_noise(processes[0].public, &old_key).await.ended().await;
    assert_ne!(get(processes[0].public, "/pubkey").await.text, old_key);
    assert_eq!(metric(processes[0].public, USES).await, 0.0);
    let seed = nodes[0].setting("RELAY_GOSSIP_ADDR");
    let late = [SECRET, ("RELAY_JOIN_TIMEOUT_SECS", "1")];
    let _late = TestNode::named("late", "waystation", seed, &late).await;
    metric_is(processes[0].public, r#"waystation_gossip_rejected_total{reason="seal"}"#, |count| count > 3.0).await;
    live_nodes_are(cluster.addresses(), 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_federation_secret_is_rolled_out_in_two_clusters_without_a_failed_request() {
    const NODES: usize = 2;
    let (mut regions, mut clusters) = (Vec::new(), Vec::new());
    let proxies = [TcpProxy::start(&[]).await, TcpProxy::start(&[]).await];
    let others = [proxies[1].url(), proxies[0].url()];
    for ((proxy, other), name) in proxies.iter().zip(&others).zip(["us", "eu"]) {
        let settings = [
            ("RELAY_REGION", name),
            ("RELAY_FEDERATION_ENABLED", "true"),
            ("RELAY_FEDERATION_PEERS", other),
            ("RELAY_RATE_LIMIT", "10000000"),
        ];
        let mut nodes = RestartableNode::cluster(&settings);
        nodes.truncate(NODES);
        proxy.forward_to(&nodes.iter().map(RestartableNode::federation_address).collect::<Vec<_>>());
        let processes = join_all(nodes.iter().map(|node| node.start_with(&[FEDERATION_SECRET]))).await;
        clusters.push(Cluster::of(&processes));
        regions.push((nodes, processes));
    }
    let all_linked = async || {
        for (cluster, other) in clusters.iter().zip(&others) {
            for address in cluster.addresses() {
                federation_link_is(address, other, true).await;
            }
        }
    };
    all_linked().await;
    let vaults: Vec<_> = (0..2).map(|n| tokio::spawn(vault(n, Balancer::new(&clusters[n].addresses())))).collect();
    for cluster in &clusters {
        metrics_sum_to(&cluster.addresses(), "waystation_vault_sockets", 1.0).await;
    }

    let mut load = Load::start(clusters.clone(), vaults.len());
    for settings in &steps(FEDERATION_SECRET.0, "RELAY_FEDERATION_SECONDARY_SECRET", FEDERATION_SECRET.1) {
        for ((nodes, processes), cluster) in regions.iter_mut().zip(&clusters) {
            for (number, (node, process)) in nodes.iter().zip(processes).enumerate() {
                restart(&mut load, cluster, number, node, process, settings).await;
                all_linked().await;
            }
        }
    }
    let rounds = load.end().await;
    eprintln!("{rounds} requests answered, and as many blobs stored in one region and read in the other");
    vaults.iter().for_each(tokio::task::JoinHandle::abort);

    let late = [federation_settings("late", "127.0.0.1:0", &others[0]), vec![FEDERATION_SECRET]].concat();
    let _late = TestNode::start(&late).await;
    one_has_counted(&clusters[1].addresses(), r#"waystation_federation_refused_total{reason="tls"}"#).await;
}

/// Waits until one of these nodes has counted something.
async fn one_has_counted(addresses: &[SocketAddr], name: &str) {
    let counted = addresses.iter().map(|address| Box::pin(metric_is(*address, name, |count| count > 0.0)));
    futures::future::select_all(counted).await;
}
