//! A name stays bound to its key during a partition and while nodes are down, and a single broken link stops no client.
//!
//! All these tests depend on nodes having different stores, so they do not run with a shared database.

use std::fs;
use std::net::{SocketAddr, UdpSocket};

use waystation::cluster::claims::ClaimError;
use waystation::cluster::index::Topic;
use waystation::domain::principal::Principal;

use crate::support::cluster::{heal, kill, split};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::metrics::counter_is;
use crate::support::{TestMailbox, TestNode, TestVault, id, on_disk, registration, until, until_async};

/// This many names make it likely that, for any two nodes out of five, some name has both its owner nodes and the node
/// that bound it among those two.
const NAMES: u8 = 40;

/// The seed of a key that owns no name.
const STRANGER: u8 = 200;

fn vault(seed: u8) -> String {
    format!("vault_{seed}")
}

/// Binds a vault id and a mailbox id to each key, using the nodes in turn. Waits until all stores have the key
/// bindings.
async fn bind_names(nodes: &[TestNode]) {
    for (seed, node) in (1..=NAMES).zip(nodes.iter().cycle()) {
        TestVault::registered(node.public, &vault(seed), seed).await.close().await;
        TestMailbox::proven(node.public, seed).await.close().await;
    }
    all_have_the_bindings(nodes).await;
}

async fn all_have_the_bindings(nodes: &[TestNode]) {
    let names = |seed| [Principal::vault(&vault(seed)), Principal::mailbox_client(&proven_id(seed))];
    for node in nodes {
        for name in (1..=NAMES).flat_map(names) {
            let claims = &node.node().cluster.claims;
            until_async("the store has the binding", async || claims.key_here(&name).await.unwrap().is_some()).await;
        }
        let cluster = &node.node().cluster;
        until("the node has caught up", || cluster.index.is_settled(Topic::Bindings, &cluster.me)).await;
    }
}

async fn strangers_are_refused(address: SocketAddr) {
    let mut sender = TestMailbox::quiet(address, &id('a')).await;
    for seed in 1..=NAMES {
        let mut stranger = TestVault::connect(address).await;
        stranger.send_frame("register", registration(&vault(seed), STRANGER)).await;
        assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
        sender.store(&format!("m{seed}"), &proven_id(seed), b"secret").await;
        assert_eq!(TestMailbox::plain(address, &proven_id(seed)).await.purge().await, 0);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_is_cut_off_gives_no_name_away() {
    let nodes = TestNode::cluster(3, &[]).await;
    bind_names(&nodes).await;
    split(&nodes).await;
    strangers_are_refused(nodes[0].public).await;
    TestVault::registered(nodes[0].public, &vault(1), 1).await;
    TestMailbox::proven(nodes[0].public, 1).await.expect_blob(b"secret").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_has_joined_later_gives_no_name_away_when_all_others_are_down() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    bind_names(&nodes).await;
    nodes.push(nodes[0].join(&[]).await);
    all_have_the_bindings(&nodes).await;
    kill(&mut nodes, 0).await;
    kill(&mut nodes, 0).await;
    strangers_are_refused(nodes[0].public).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_first_node_back_from_a_power_failure_gives_no_name_away() {
    let disk = tempfile::tempdir().unwrap();
    let mut nodes = TestNode::cluster(2, &[]).await;
    nodes.push(nodes[0].join(&on_disk(disk.path())).await);
    bind_names(&nodes).await;
    let seeds = format!("{},{}", nodes[0].gossip(), nodes[1].gossip());
    for node in nodes {
        node.stop().await;
    }
    let settings = [&on_disk(disk.path())[..], &[("RELAY_JOIN_TIMEOUT_SECS", "0")]].concat();
    let first = TestNode::named("first", "power-failure", &seeds, &settings).await;
    strangers_are_refused(first.public).await;
}

#[tokio::test]
async fn a_node_without_data_that_misses_its_seeds_gives_no_name_away_and_says_so() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = silent.local_addr().unwrap().to_string();
    let node = TestNode::named("empty", "misses-its-seeds", &seed, &[("RELAY_JOIN_TIMEOUT_SECS", "0")]).await;
    TestMailbox::proven(node.public, 2).await.store("m", &proven_id(1), b"x").await;
    let mut stranger = TestMailbox::plain(node.public, &proven_id(1)).await;
    let metrics = &node.node().metrics;
    counter_is(|| metrics.mailbox.access_unknown.get(), 1).await;
    stranger.settle().await;
    let is_listed = || metrics.problems.list().iter().any(|problem| problem.kind == "bindings_unknown");
    until("the problem is listed", is_listed).await;
    TestMailbox::proven(node.public, 1).await.expect_blob(b"x").await;
}

#[tokio::test]
async fn a_node_whose_log_was_cut_gives_no_name_away_while_the_others_are_down() {
    let disk = tempfile::tempdir().unwrap();
    let nodes = [TestNode::start(&on_disk(disk.path())).await];
    bind_names(&nodes).await;
    let [node] = nodes;
    node.stop().await;
    let files = fs::read_dir(disk.path().join("store")).unwrap().map(|file| file.unwrap().path());
    for log in files.filter(|path| path.extension().is_some_and(|extension| extension == "log")) {
        let log = fs::File::options().write(true).open(log).unwrap();
        log.set_len(log.metadata().unwrap().len() / 2).unwrap();
    }
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let settings = [&on_disk(disk.path())[..], &[("RELAY_JOIN_TIMEOUT_SECS", "0")]].concat();
    let node = TestNode::named("cut", "log-was-cut", &silent.local_addr().unwrap().to_string(), &settings).await;
    let lost = Principal::vault(&vault(NAMES));
    assert_eq!(node.node().cluster.claims.is_owned(&lost).await, Err(ClaimError::Unavailable));
}

#[tokio::test]
async fn sessions_lose_a_name_that_was_first_bound_in_the_other_half_when_the_split_heals() {
    let nodes = TestNode::cluster(4, &[]).await;
    split(&nodes).await;
    let token = |seed| serde_json::json!({"routing_token": format!("{seed:064x}")});
    let mut strangers = Vec::new();
    for seed in 1..=8 {
        TestMailbox::with(nodes[0].public, &with(proof(seed), token(seed))).await.close().await;
        strangers.push(TestMailbox::plain(nodes[2].public, &proven_id(seed)).await);
        strangers.push(TestMailbox::with(nodes[2].public, &with(proof(STRANGER), token(seed))).await);
    }
    heal(&nodes).await;
    let send_only = &nodes[2].node().metrics.mailbox.send_only;
    counter_is(|| send_only.get(), 16).await;
    let mut sender = TestMailbox::quiet(nodes[2].public, &id('a')).await;
    sender.store("id", &proven_id(1), b"secret").await;
    sender.store("token", &format!("{:064x}", 1), b"secret").await;
    for stranger in &mut strangers[..2] {
        assert_eq!(stranger.purge().await, 0);
    }
    // The strangers' node may have heard of the older key before the other node on its side, so wait for all nodes.
    let name = Principal::mailbox_token(&format!("{:064x}", 1));
    for node in &nodes {
        let key = async || node.node().cluster.claims.key_here(&name).await.unwrap().map(hex::encode);
        until_async("the older key has the token", async || key().await == Some(proven_id(1))).await;
    }
    TestMailbox::with(nodes[3].public, &with(proof(1), token(1))).await.expect_blob(b"secret").await;
}

#[tokio::test]
async fn all_kinds_of_client_are_served_while_a_link_is_cut() {
    let nodes = TestNode::cluster(3, &[]).await;
    let mut sender = TestMailbox::quiet(nodes[0].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    // Gossip still passes through the third node, so the first two nodes stay in each other's view.
    nodes[0].block(&nodes[1]);
    let (links, other) = (&nodes[0].node().cluster.links, &nodes[1].node().cluster.me);
    until("the node counts as silent", || links.is_silent(other)).await;
    for seed in 1..=12 {
        TestVault::registered(nodes[0].public, &vault(seed), seed).await;
        TestMailbox::proven(nodes[0].public, seed).await;
    }
    TestMailbox::plain(nodes[0].public, &id('b')).await.expect_blob(b"x").await;
    assert_eq!(nodes[0].node().metrics.mailbox.access_unknown.get(), 0);
}

#[tokio::test]
async fn only_a_proven_key_reads_a_mailbox_if_the_operator_requires_that() {
    let node = TestNode::start(&[("RELAY_REQUIRE_PROOF", "true")]).await;
    let mut unproven = TestMailbox::plain(node.public, &proven_id(1)).await;
    unproven.store("m", &proven_id(1), b"x").await;
    assert_eq!(unproven.purge().await, 0, "no key has been proven for this name yet");
    TestMailbox::proven(node.public, 1).await.expect_blob(b"x").await;
}
