use std::net::IpAddr;

use tokio::net::UdpSocket;

use super::start::chitchat_config;
use super::*;
use crate::gossip::SealedTransport;
use crate::node_info::NodeInfo;
use crate::partition::Partition;
use crate::proto::PROTOCOL;
use waystation_config::{ClusterConfig, Config};
use waystation_domain::ids::{ClusterId, Generation};
use waystation_domain::placement::KeyHash;
use waystation_observe::metrics::{MemberState, Metrics, Reason};
use waystation_observe::problems::Kind;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::cluster_secret::ClusterSecret;
use waystation_wire::gossip::Sealer;

const SECRET: &[u8] = b"correct horse battery staple";

/// Long, so that a busy machine does not fail a test.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Node {
    membership: Membership,
    metrics: Arc<Metrics>,
    partition: Partition,
    supervisor: Supervisor,
}

/// Settings in which the nodes of a test differ.
struct Plan {
    node: &'static str,
    secret: &'static [u8],
    cluster: &'static str,
    generation: u64,
    seeds: Vec<String>,
    resolver: Resolver,
}

fn plan(node: &'static str, seeds: &[&Node]) -> Plan {
    let seeds = seeds.iter().map(|n| n.membership.gossip_address().to_string()).collect();
    Plan { node, secret: SECRET, cluster: "c", generation: 1, seeds, resolver: Resolver::default() }
}

fn run(node: &str, generation: u64) -> NodeRun {
    NodeRun { node: node.parse().unwrap(), generation: Generation(generation) }
}

fn config(plan: Plan) -> MembershipConfig {
    let set = [("RELAY_CLUSTER_ID", plan.cluster), ("RELAY_GOSSIP_ADDR", "127.0.0.1:0")];
    let cluster = ClusterConfig { seeds: plan.seeds, ..Config::from_pairs(set).unwrap().cluster };
    let me = run(plan.node, plan.generation);
    MembershipConfig { cluster, me, grpc: ([127, 0, 0, 1], 7443).into(), shared_store: None, resolver: plan.resolver }
}

async fn start(plan: Plan) -> Node {
    let secret = plan.secret;
    start_with(config(plan), secret).await
}

async fn start_with(config: MembershipConfig, secret: &[u8]) -> Node {
    let secret = ClusterSecret::from_text(secret).unwrap();
    let (metrics, partition, supervisor) = (Metrics::new(), Partition::default(), Supervisor::new());
    let membership = Membership::start(config, &secret, partition.clone(), metrics.clone(), &supervisor).await.unwrap();
    Node { membership, metrics, partition, supervisor }
}

impl Node {
    /// Waits until `wanted` is true for the view.
    async fn sees(&self, what: &str, wanted: impl Fn(&View) -> bool) {
        let mut watch = self.membership.watch();
        let seen = tokio::time::timeout(TIMEOUT, watch.wait_for(|view| wanted(view))).await;
        assert!(seen.is_ok(), "{} does not see {what}: {:#?}", self.membership.me(), self.membership.view());
    }

    async fn sees_just(&self, nodes: &[&str]) {
        let names = |view: &View| view.members.keys().map(ToString::to_string).collect::<Vec<_>>();
        self.sees(&format!("just {nodes:?}"), |view| names(view) == nodes).await;
    }

    /// Waits until `wanted` is true for this node's metrics.
    async fn counts(&self, what: &str, wanted: impl Fn(&Metrics) -> bool) {
        let looked = async {
            let mut look = tokio::time::interval(Duration::from_millis(10));
            while !wanted(&self.metrics) {
                look.tick().await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT, looked).await.is_ok(), "no {what}: {}", self.metrics.prometheus());
    }

    async fn rejects_gossip_for(&self, reason: &'static str) {
        let rejected = |m: &Metrics| m.cluster.gossip_rejected.get_or_create(&Reason { reason }).get() > 0;
        self.counts(reason, rejected).await;
    }

    async fn counts_members(&self, state: &'static str, number: i64) {
        let counted = |m: &Metrics| m.cluster.members.get_or_create(&MemberState { state }).get() == number;
        self.counts(state, counted).await;
    }

    /// Stops gossip without announcing it.
    fn kill(&self) {
        self.membership.shared.handle.abort();
    }
}

#[tokio::test]
async fn three_nodes_see_one_another_and_their_metadata() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    let c = start(plan("c", &[&a])).await;
    for node in [&a, &b, &c] {
        node.sees_just(&["a", "b", "c"]).await;
        node.counts_members("live", 3).await;
    }
    let owners = |n: &Node| n.membership.view().owners(KeyHash(7)).map(|m| m.run.clone()).collect::<Vec<_>>();
    assert_eq!(owners(&a), owners(&b));

    b.membership.publish("p2p.peer", "12D3").await.unwrap();
    a.sees("the peer id of b", |v| v.members["b"].info.extras.get("p2p.peer").is_some_and(|p| p == "12D3")).await;
    b.membership.set_draining(true).await;
    a.sees("b drain", |v| v.members["b"].info.draining).await;
    a.counts_members("draining", 1).await;
    assert!(a.membership.view().owners(KeyHash(7)).all(|m| m.run != *b.membership.me()));
}

#[tokio::test]
async fn a_node_waits_until_it_has_joined_all_others_or_found_none() {
    let a = start(plan("a", &[])).await;
    a.membership.wait_for_nodes(INTERVAL).await.unwrap();
    let b = start(plan("b", &[&a])).await;
    b.sees_just(&["a", "b"]).await;
    let c = start(plan("c", &[&a])).await;
    c.membership.wait_for_nodes(TIMEOUT).await.unwrap();
    assert_eq!(c.membership.view().members.len(), 3);
}

/// Three pods start before any of them is in the cluster's DNS.
#[tokio::test]
async fn nodes_behind_one_dns_name_form_a_cluster_once_it_resolves() {
    let known: Arc<parking_lot::Mutex<Vec<SocketAddr>>> = Arc::default();
    let named = |node| {
        let known = known.clone();
        let resolver = Resolver::by(move |_| Ok(known.lock().clone()));
        Plan { seeds: vec!["relay-headless:7401".to_owned()], resolver, ..plan(node, &[]) }
    };
    let nodes = [start(named("a")).await, start(named("b")).await, start(named("c")).await];
    let joining = nodes.iter().map(|node| node.membership.wait_for_nodes(TIMEOUT)).collect::<Vec<_>>();
    known.lock().extend(nodes.iter().map(|node| node.membership.gossip_address()));
    futures::future::try_join_all(joining).await.unwrap();
    for node in &nodes {
        assert_eq!(node.membership.view().members.len(), 3, "it has not given up");
    }
}

#[tokio::test]
async fn a_node_whose_seeds_lead_to_itself_alone_serves_without_waiting_for_others() {
    let address: Arc<std::sync::OnceLock<SocketAddr>> = Arc::default();
    let own = address.clone();
    let resolver = Resolver::by(move |_| Ok(own.get().copied().into_iter().collect()));
    let a = start(Plan { seeds: vec!["relay:7401".to_owned()], resolver, ..plan("a", &[]) }).await;
    address.set(a.membership.gossip_address()).unwrap();
    tokio::time::timeout(TIMEOUT, a.membership.wait_for_nodes(TIMEOUT * 10))
        .await
        .expect("the node still waits")
        .unwrap();
}

/// All machines got other addresses, and a name server knows the new ones.
#[tokio::test]
async fn nodes_with_outdated_published_addresses_stay_connected_by_their_seeds() {
    let known: Arc<parking_lot::Mutex<Vec<SocketAddr>>> = Arc::default();
    let moved = |node, old: &str| {
        let known = known.clone();
        let resolver = Resolver::by(move |_| Ok(known.lock().clone()));
        let mut config = config(Plan { seeds: vec!["relay:7401".to_owned()], resolver, ..plan(node, &[]) });
        config.cluster.advertise_host = Some(old.to_owned());
        start_with(config, SECRET)
    };
    let nodes = [moved("a", "127.0.0.8").await, moved("b", "127.0.0.9").await];
    let ports = nodes.iter().map(|node| node.membership.gossip_address().port());
    known.lock().extend(ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port))));
    nodes[0].sees_just(&["a", "b"]).await;
    // Longer than the silence after which a node is dead.
    let mut view = nodes[0].membership.watch();
    let unchanged = async { while tokio::time::timeout(detector::TIMEOUT * 2, view.changed()).await.is_ok() {} };
    assert!(tokio::time::timeout(TIMEOUT, unchanged).await.is_ok(), "the cluster forms and falls apart");
    assert_eq!(nodes[0].membership.view().members.len(), 2);
}

#[tokio::test]
async fn the_others_learn_the_new_address_of_a_machine() {
    let a = start(plan("a", &[])).await;
    let own = Arc::new(parking_lot::Mutex::new(IpAddr::from([127, 0, 0, 1])));
    let source = own.clone();
    let resolver = Resolver::default().with_sources(move |_| Ok(*source.lock()));
    let mut config = config(Plan { resolver, ..plan("b", &[&a]) });
    (config.cluster.gossip, config.grpc) = (([0, 0, 0, 0], 0).into(), ([0, 0, 0, 0], 7443).into());
    let _b = start_with(config, SECRET).await;
    for ip in ["127.0.0.1", "10.0.0.1", "10.0.0.2"] {
        *own.lock() = ip.parse().unwrap();
        // The view of `b` changes, so it checks its address at once.
        a.membership.publish("test", ip).await.unwrap();
        let address = format!("{ip}:7443");
        a.sees(&address, |view| view.members.get("b").is_some_and(|b| b.info.grpc == address)).await;
    }
}

#[tokio::test]
async fn load_is_published_and_does_not_change_the_view() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    a.sees_just(&["a", "b"]).await;
    let mut watch = a.membership.watch();
    watch.mark_unchanged();
    b.membership.follow_load();
    let load = Load { load: 5, storage_used: 6, storage_max: 7 };
    b.membership.report_load(load).await;
    a.counts("load", |_| a.membership.load_of(b.membership.me()) == Some(load)).await;
    assert!(!watch.has_changed().unwrap());
}

#[tokio::test]
async fn a_wrong_secret_is_counted_and_never_seen() {
    let a = start(plan("a", &[])).await;
    let stranger = start(Plan { secret: b"another secret entirely", ..plan("b", &[&a]) }).await;
    a.rejects_gossip_for("seal").await;
    a.sees_just(&["a"]).await;
    stranger.sees_just(&["b"]).await;
}

#[tokio::test]
async fn another_cluster_is_counted_and_never_seen() {
    let a = start(plan("a", &[])).await;
    let stranger = start(Plan { cluster: "d", ..plan("b", &[&a]) }).await;
    a.rejects_gossip_for("cluster_id").await;
    a.sees_just(&["a"]).await;
    stranger.sees_just(&["b"]).await;
}

#[tokio::test]
async fn a_node_of_another_protocol_is_left_out_and_counted_once() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[])).await;
    b.membership.shared.set("protocol", &(PROTOCOL + 1).to_string()).await;
    b.membership.shared.gossip_with(a.membership.gossip_address());
    let rejected = |m: &Metrics| m.cluster.connections_refused.get_or_create(&Reason { reason: "version" }).get();
    a.counts("version", |m| rejected(m) > 0).await;
    let _c = start(plan("c", &[&a])).await;
    a.sees_just(&["a", "c"]).await;
    assert_eq!(rejected(&a.metrics), 1);
    let listed: Vec<_> = a.metrics.problems.list().into_iter().map(|problem| (problem.kind, problem.subject)).collect();
    assert_eq!(listed, [("node_incompatible".to_owned(), "b".to_owned())]);
}

/// Starts a node that announces this version.
async fn start_as(version: &str, node: &'static str) -> Node {
    let started = start(plan(node, &[])).await;
    started.membership.announce_version(version).await;
    started
}

#[tokio::test]
async fn a_node_that_is_too_old_stops_those_that_join_and_is_only_reported_by_the_others() {
    let (a, old) = (start(plan("a", &[])).await, start_as("0.5.0", "old").await);
    old.membership.shared.gossip_with(a.membership.gossip_address());
    a.counts("problem", |metrics| metrics.problems.has(Kind::NodeIncompatible)).await;
    assert!(a.membership.view().others().next().is_none());

    let b = start(plan("b", &[&old])).await;
    let refusal = b.membership.wait_for_nodes(TIMEOUT).await.unwrap_err().to_string();
    assert!(refusal.contains("node old: it runs 0.5.0") && refusal.contains("upgrade to 0.6.0 first"), "{refusal}");

    // Gossip remembers the old run for long after the node has been upgraded.
    old.kill();
    a.counts("end of the problem", |metrics| !metrics.problems.has(Kind::NodeIncompatible)).await;
    let c = start(plan("c", &[&a])).await;
    c.membership.wait_for_nodes(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn a_node_that_is_too_old_to_send_heartbeats_is_refused_too() {
    let a = start(plan("a", &[])).await;
    let info = NodeInfo { version: "0.1.0".into(), ..NodeInfo::new("127.0.0.1:7443".into(), "here".parse().unwrap()) };
    let _old = gossip_of("old", &a, info.to_pairs()).await;
    assert_eq!(a.membership.wait_for_nodes(TIMEOUT).await.unwrap_err().node, "old");
}

/// Runs only the gossip library, as release 0.1 does.
async fn gossip_of(node: &str, seed: &Node, pairs: Vec<(String, String)>) -> ChitchatHandle {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let cluster: ClusterId = "c".parse().unwrap();
    let key = ClusterSecret::from_text(SECRET).unwrap().gossip_key(&cluster).unwrap();
    let sealer = Sealer::new(&key, &cluster).unwrap();
    let (transport, mut port) = SealedTransport::new(Box::new(socket), sealer, Partition::default(), Metrics::new());
    tokio::spawn(async move { while port.recv().await.is_ok() {} });
    let config = chitchat::ChitchatConfig {
        gossip_interval: Duration::from_millis(100),
        seed_nodes: vec![seed.membership.gossip_address().to_string()],
        ..chitchat_config(&cluster, &run(node, 1), address, address)
    };
    chitchat::spawn_chitchat(config, pairs, &transport).await.unwrap()
}

/// Gossip messages end where the datagram is full, so metadata can arrive in parts.
#[tokio::test]
async fn a_node_whose_metadata_arrives_in_two_parts_is_waited_for() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[])).await;
    b.membership.shared.handle.with_chitchat(|chitchat| chitchat.self_node_state().delete("region")).await;
    b.membership.shared.gossip_with(a.membership.gossip_address());
    let mut roster = a.membership.shared.roster.clone();
    let in_part = |roster: &Roster| roster.live.keys().any(|id| &*id.node_id == "b");
    assert!(tokio::time::timeout(TIMEOUT, roster.wait_for(in_part)).await.is_ok());
    // A new node makes `a` check the metadata of all nodes.
    let _c = start(plan("c", &[&a])).await;
    a.sees_just(&["a", "c"]).await;
    b.membership.shared.set("region", "here").await;
    a.sees_just(&["a", "b", "c"]).await;
    assert_eq!(a.metrics.cluster.connections_refused.get_or_create(&Reason { reason: "facts" }).get(), 0);
}

#[tokio::test]
async fn a_killed_node_leaves_the_view_and_reports_its_failure() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    a.sees_just(&["a", "b"]).await;
    b.kill();
    a.sees_just(&["a"]).await;
    a.counts_members("dead", 1).await;
    assert!(b.supervisor.failed().await.starts_with("membership: gossip ended by itself"));
}

#[tokio::test]
async fn a_node_that_stops_announces_it_and_is_not_counted_dead() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    a.sees_just(&["a", "b"]).await;
    b.sees_just(&["a", "b"]).await;
    b.membership.shutdown().await;
    assert!(b.supervisor.running().is_empty());
    a.sees_just(&["a"]).await;
    a.counts_members("dead", 0).await;
}

#[tokio::test]
async fn partitioned_nodes_meet_again_in_the_same_run() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    for node in [&a, &b] {
        node.sees_just(&["a", "b"]).await;
    }
    a.partition.block(b.membership.gossip_address());
    a.sees_just(&["a"]).await;
    b.sees_just(&["b"]).await;
    a.partition.unblock(b.membership.gossip_address());
    for node in [&a, &b] {
        node.sees_just(&["a", "b"]).await;
        assert!(node.membership.view().is_live(a.membership.me()));
        assert!(node.membership.view().is_live(b.membership.me()));
    }
}

#[tokio::test]
async fn a_restarted_node_replaces_its_earlier_run() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    a.sees_just(&["a", "b"]).await;
    b.kill();
    let again = start(Plan { generation: 2, ..plan("b", &[&a]) }).await;
    a.sees("the later run", |view| view.is_live(again.membership.me())).await;
    assert!(!a.membership.view().is_live(b.membership.me()));
}

#[tokio::test]
async fn a_clone_gives_way_and_leaves_no_trace() {
    let a = start(plan("a", &[])).await;
    let original = start(Plan { generation: 5, ..plan("b", &[&a]) }).await;
    a.sees_just(&["a", "b"]).await;
    let mut view = a.membership.watch();
    view.mark_unchanged();
    // The clock of a clone may be behind, too.
    for generation in [9, 5, 1] {
        let clone = start(Plan { generation, ..plan("b", &[&a]) }).await;
        let found = tokio::time::timeout(TIMEOUT, clone.membership.superseded()).await.unwrap();
        assert_eq!((&found.run, found.gossip), (original.membership.me(), original.membership.gossip_address()));
        assert!(clone.membership.shared.is_alone());
        clone.membership.shutdown().await;
    }
    assert!(!view.has_changed().unwrap());
    assert_eq!(a.membership.absent_runs(), []);
    assert_eq!(*original.membership.shared.superseded.borrow(), None);
}

#[tokio::test]
async fn a_clone_of_a_node_that_is_alone_gives_way_too() {
    let original = start(plan("a", &[])).await;
    let clone = start(Plan { generation: 2, ..plan("a", &[&original]) }).await;
    tokio::time::timeout(TIMEOUT, clone.membership.superseded()).await.unwrap();
    assert_eq!(*original.membership.shared.superseded.borrow(), None);
}

#[tokio::test]
async fn a_run_that_was_replaced_while_it_was_cut_off_gives_way() {
    let a = start(plan("a", &[])).await;
    let first = start(plan("b", &[&a])).await;
    first.sees_just(&["a", "b"]).await;
    a.sees_just(&["a", "b"]).await;
    first.partition.block(a.membership.gossip_address());
    a.sees_just(&["a"]).await;
    let second = start(Plan { generation: 2, ..plan("b", &[&a]) }).await;
    first.partition.block(second.membership.gossip_address());
    a.sees("the later run", |view| view.is_live(second.membership.me())).await;
    [&a, &second].iter().for_each(|node| first.partition.unblock(node.membership.gossip_address()));
    let found = tokio::time::timeout(TIMEOUT, first.membership.superseded()).await.unwrap();
    assert_eq!((&found.run, found.gossip), (second.membership.me(), second.membership.gossip_address()));
    assert_eq!(*second.membership.shared.superseded.borrow(), None);
}

#[tokio::test]
async fn the_address_of_a_node_that_has_left_gets_no_gossip() {
    let a = start(plan("a", &[])).await;
    let b = start(plan("b", &[&a])).await;
    a.sees_just(&["a", "b"]).await;
    b.sees_just(&["a", "b"]).await;
    b.membership.shutdown().await;
    a.sees_just(&["a"]).await;
    let vacated = b.membership.gossip_address();
    drop(b);
    let rebound = async {
        loop {
            match UdpSocket::bind(vacated).await {
                Ok(socket) => break socket.into_std().unwrap(),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    let successor = tokio::time::timeout(TIMEOUT, rebound).await.unwrap();
    // The library sends in order, and loopback delivers at once.
    let has_got_gossip = async || {
        let other = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        a.membership.shared.gossip_with(other.local_addr().unwrap());
        other.recv(&mut [0; 2048]).await.unwrap();
        // The nodes of other tests may remember the same port.
        let senders = Vec::from_iter(std::iter::from_fn(|| Some(successor.recv_from(&mut [0; 2048]).ok()?.1)));
        senders.contains(&a.membership.gossip_address())
    };
    // The node may still answer what the other has sent before it left.
    has_got_gossip().await;
    a.membership.shared.gossip_with(vacated);
    assert!(!has_got_gossip().await);
}

#[tokio::test]
async fn a_node_that_has_guessed_its_address_corrects_it_once_the_seeds_resolve() {
    let a = start(plan("a", &[])).await;
    let known: Arc<parking_lot::Mutex<Vec<SocketAddr>>> = Arc::default();
    let records = known.clone();
    // The machine has 10.0.0.1 in the network of the nodes, and no default route.
    let resolver = Resolver::by(move |_| Ok(records.lock().clone())).with_sources(|to| {
        let own = IpAddr::from([10, 0, 0, 1]);
        (to.ip().is_loopback() || to.ip() == own).then_some(own).ok_or(std::io::ErrorKind::NetworkUnreachable.into())
    });
    let mut config = config(Plan { seeds: vec!["relay:7401".to_owned()], resolver, ..plan("b", &[]) });
    (config.cluster.gossip, config.grpc) = (([0, 0, 0, 0], 0).into(), ([0, 0, 0, 0], 7443).into());
    config.cluster.join_timeout = Duration::ZERO;
    let _b = start_with(config, SECRET).await;
    known.lock().push(a.membership.gossip_address());
    a.sees("the right address", |view| view.members.get("b").is_some_and(|b| b.info.grpc == "10.0.0.1:7443")).await;
}

#[tokio::test]
async fn without_a_secret_only_loopback_is_bound() {
    let start = async |listen: SocketAddr| {
        let mut config = config(plan("a", &[]));
        config.cluster.gossip = listen;
        let secret = ClusterSecret::unprotected();
        Membership::start(config, &secret, Partition::default(), Metrics::new(), &Supervisor::new()).await.err()
    };
    assert!(start(([127, 0, 0, 1], 0).into()).await.is_none());
    let refused = start(([0, 0, 0, 0], 0).into()).await;
    assert!(matches!(refused, Some(MembershipError::Unprotected(_))), "{refused:?}");
}

#[tokio::test]
async fn extra_keys_are_bounded() {
    let a = start(plan("a", &[])).await.membership;
    assert_eq!(a.publish("two words", "").await, Err(PublishError::Invalid));
    for n in 0..MAX_EXTRAS {
        a.publish(&n.to_string(), "v").await.unwrap();
    }
    assert_eq!(a.publish("one-more", "v").await, Err(PublishError::TooMany));
    a.publish("0", "changed").await.unwrap();
}
