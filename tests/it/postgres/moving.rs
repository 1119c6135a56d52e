//! Nodes move their data directories into a database, and its last node moves everything out.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;
use waystation::store::data_dir::LAST_DATABASE;

use super::database::Database;
use crate::support::admin::{printed, run};
use crate::support::cluster::{SECRET, all_meet, kill};
use crate::support::mailbox::proven_id;
use crate::support::offload::{STORAGE, acknowledge, fill, numbers, read};
use crate::support::{
    Process, TestMailbox, TestNode, TestVault, VAULT, as_settings, free_address, get, id, is_open, on_disk,
    registration, until, until_async,
};

const EVACUATE: &[&str] = &["drain", "--evacuate", "--stay", "--watch"];

/// A node with a data directory that outlasts it.
struct Mover {
    directory: tempfile::TempDir,
}

impl Mover {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap() }
    }

    fn settings<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        [&on_disk(self.directory.path())[..], &[("RELAY_NODE_ID", "mover"), ("RELAY_CLUSTER_ID", "moving")], more]
            .concat()
    }

    fn last_database(&self) -> PathBuf {
        self.directory.path().join(LAST_DATABASE)
    }

    async fn alone(&self, more: &[(&str, &str)]) -> TestNode {
        TestNode::start(&self.settings(more)).await
    }

    /// Starts the node in the cluster of `nodes`, as their last.
    async fn join(&self, nodes: &mut Vec<TestNode>, more: &[(&str, &str)]) {
        let settings = [&on_disk(self.directory.path())[..], &[("RELAY_NODE_ID", "mover")], more].concat();
        let node = nodes[0].join(&settings).await;
        nodes.push(node);
        all_meet(nodes).await;
    }
}

async fn status(admin: SocketAddr) -> Value {
    serde_json::from_str::<Value>(&printed(admin, &["--json", "status"]).await).unwrap()["node"].take()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_move_shows_its_progress_waits_for_the_database_and_keeps_clients_waiting() {
    let (database, mover) = (Database::new().await, Mover::new());
    let node = mover.alone(&[]).await;
    fill(&node, 0, 3).await;
    node.stop().await;

    let [public, admin, seed] = [(); 3].map(|()| free_address());
    let addresses = [("RELAY_LISTEN_ADDR", public), ("RELAY_ADMIN_ADDR", admin), ("RELAY_CLUSTER_SEEDS", seed)];
    let addresses = addresses.map(|(name, address)| (name, address.to_string()));
    let waits = [("RELAY_JOIN_TIMEOUT_SECS", "300"), ("RELAY_LOG_LEVEL", "info")];
    let more = [&database.settings()[..], &as_settings(&addresses), &waits].concat();
    let mut process = Process::launch_with_log(&mover.settings(&more));
    is_open(admin).await;
    let shown = printed(admin, &["status"]).await;
    assert!(shown.contains("0 records and 0 blobs moved, 3 blobs left"), "{shown}");
    assert!(shown.contains("postgres (pg-") && shown.contains("durability local"), "{shown}");

    // The move begins when the node has found its cluster.
    database.goes_away();
    let _seed = TestNode::named("seed", "moving", "", &[("RELAY_GOSSIP_ADDR", &seed.to_string()), SECRET]).await;
    until_async("the status has the error", async || status(admin).await["store"]["moving_in"]["error"] != "").await;
    assert_eq!(get(public, "/ready").await.status, 503);
    assert_eq!(get(public, "/health").await.status, 200);
    database.comes_back();
    while !process.log_line().await.unwrap().contains("moved the data directory into PostgreSQL") {}
    assert_eq!(numbers(&read(&mut TestMailbox::plain(public, &id('b')).await, 3).await), [0, 1, 2]);
    assert_eq!(status(admin).await["store"]["moving_in"], Value::Null);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn all_blobs_move_in_whatever_the_quota_and_none_stays_to_come_back() {
    let (database, mover) = (Database::new().await, Mover::new());
    let node = mover.alone(&[]).await;
    fill(&node, 0, 120).await;
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    let blobs = read(&mut recipient, 120).await;
    acknowledge(&mut recipient, &blobs[..1]).await;
    node.stop().await;

    for _ in 0..2 {
        let node =
            mover.alone(&[&database.settings()[..], &[STORAGE, ("RELAY_MAX_BLOBS_PER_USER", "10")]].concat()).await;
        // The tombstone has moved too.
        fill(&node, 0, 1).await;
        let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
        assert_eq!(read(&mut recipient, 119).await, blobs[1..], "with their ids, and in their order");
        recipient.settle().await;
        node.stop().await;
    }
    std::fs::remove_file(mover.last_database()).ok();
    assert_eq!(mover.alone(&[]).await.node().mailbox.blobs().await, Ok(0));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_move_that_ended_before_it_deleted_anything_is_repeated_without_copies() {
    let (database, mover, copy) = (Database::new().await, Mover::new(), Mover::new());
    let node = mover.alone(&[]).await;
    fill(&node, 0, 3).await;
    node.stop().await;
    let copied =
        std::process::Command::new("cp").arg("-rT").arg(mover.directory.path()).arg(copy.directory.path()).status();
    assert!(copied.unwrap().success());

    let node = mover.alone(&database.settings()).await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    let blobs = read(&mut recipient, 3).await;
    acknowledge(&mut recipient, &blobs[..1]).await;
    node.stop().await;
    let node = copy.alone(&database.settings()).await;
    assert_eq!(read(&mut TestMailbox::plain(node.public, &id('b')).await, 2).await, blobs[1..]);
    assert_eq!(database.blobs().await, 2);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn what_was_acknowledged_or_purged_while_a_node_was_away_does_not_move_in() {
    let (database, mover) = (Database::new().await, Mover::new());
    let mut nodes = database.cluster(1, &[]).await;
    mover.join(&mut nodes, &[]).await;
    fill(&nodes[1], 0, 2).await;
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("purged", &id('c'), b"x").await;
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    let blobs = read(&mut recipient, 2).await;
    recipient.close().await;
    nodes.remove(1).stop().await;
    nodes[0].view_is(1).await;

    // The second blob comes again, but only after the node is back.
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    acknowledge(&mut recipient, &blobs[..1]).await;
    TestMailbox::plain(nodes[0].public, &id('c')).await.purge().await;
    mover.join(&mut nodes, &database.settings()).await;
    assert_eq!(read(&mut recipient, 1).await, blobs[1..]);
    recipient.settle().await;
    until_async("only that blob is stored", async || nodes[0].node().mailbox.blobs().await == Ok(1)).await;

    // The node says that it has moved in only after its last blob has.
    let (written, mut number) = (|| nodes[0].node().metrics.mailbox.tombstones_written.get(), 0);
    until_async("nobody misses the store of that node any longer", async || {
        number += 1;
        let (before, unknown) = (written(), format!("{}{number:012}", &blobs[0].1[..24]));
        acknowledge(&mut recipient, &[(0, unknown)]).await;
        written() == before
    })
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_older_binding_that_moves_in_takes_the_name_back_from_a_stranger() {
    let (database, mover) = (Database::new().await, Mover::new());
    let node = mover.alone(&[]).await;
    TestVault::registered(node.public, VAULT, 1).await.close().await;
    node.stop().await;
    let mut nodes = database.cluster(1, &[]).await;
    let mut stranger = TestVault::registered(nodes[0].public, VAULT, 2).await;
    mover.join(&mut nodes, &database.settings()).await;
    stranger.expect("error").await;
    TestVault::registered(nodes[0].public, VAULT, 1).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_node_leaves_its_database_only_while_another_node_uses_it() {
    let (database, mover) = (Database::new().await, Mover::new());
    let node = mover.alone(&database.settings()).await;
    TestVault::registered(node.public, VAULT, 1).await.close().await;
    fill(&node, 0, 1).await;
    until("the node remembers its database", || mover.last_database().exists()).await;
    node.stop().await;

    // A node with a disk of its own is no help.
    let other = TestNode::named("other", "moving", "", &[SECRET]).await;
    let seed = other.gossip().to_string();
    let mut process = Process::launch_with_log(&mover.settings(&[("RELAY_CLUSTER_SEEDS", &seed)]));
    while !process.log_line().await.unwrap().contains("no running node of its cluster uses that database") {}
    assert_eq!(process.ended().await.code(), Some(1));
    other.stop().await;

    let staying = database.of_new_node(&[]);
    let staying = TestNode::named("staying", "moving", "", &as_settings(&staying)).await;
    let node = mover.alone(&[("RELAY_CLUSTER_SEEDS", &staying.gossip().to_string())]).await;
    assert_eq!(numbers(&read(&mut TestMailbox::quiet(node.public, &id('b')).await, 1).await), [0]);
    staying.stop().await;
    node.stop().await;
    let node = mover.alone(&[]).await;
    let mut stranger = TestVault::connect(node.public).await;
    stranger.send_frame("register", registration(VAULT, 2)).await;
    assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_evacuation_moves_nothing_while_another_node_of_the_database_is_in_service() {
    let database = Database::new().await;
    let mut nodes = database.cluster(2, &[]).await;
    nodes.push(nodes[0].join(&[]).await);
    all_meet(&nodes).await;
    fill(&nodes[0], 0, 3).await;
    assert_eq!(printed(nodes[0].node().admin, EVACUATE).await, "the node is out of service and stays up\n");
    assert_eq!((database.blobs().await, nodes[0].node().metrics.offload.blobs_evacuated.get()), (3, 0));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_last_node_of_a_database_hands_over_bindings_and_blobs() {
    let database = Database::new().await;
    let mut nodes = database.cluster(1, &[]).await;
    nodes.push(nodes[0].join(&[]).await);
    all_meet(&nodes).await;
    TestMailbox::proven(nodes[0].public, 1).await.close().await;
    TestMailbox::plain(nodes[0].public, &id('a')).await.store("m", &proven_id(1), b"x").await;
    // The database has bindings that were made before its nodes were.
    let earlier = database.cluster(1, &[]).await;
    TestVault::registered(earlier[0].public, VAULT, 1).await.close().await;
    drop(earlier);

    printed(nodes[0].node().admin, EVACUATE).await;
    kill(&mut nodes, 0).await;
    assert_eq!(database.blobs().await, 0);
    let _stranger = TestMailbox::plain(nodes[0].public, &proven_id(1)).await;
    until("the stranger may only send", || nodes[0].node().metrics.mailbox.send_only.get() == 1).await;
    TestMailbox::proven(nodes[0].public, 1).await.expect_blob(b"x").await;
    let mut stranger = TestVault::connect(nodes[0].public).await;
    stranger.send_frame("register", registration(VAULT, 2)).await;
    stranger.expect("error").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_last_node_of_a_database_hands_over_tombstones_and_nonces() {
    let database = Database::new().await;
    let mut nodes = database.cluster(1, &[]).await;
    let recorded = registration(VAULT, 1);
    let mut vault = TestVault::connect(nodes[0].public).await;
    vault.send_frame("register", recorded.clone()).await;
    vault.expect("ack").await;
    vault.close().await;
    fill(&nodes[0], 0, 2).await;
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    let blobs = read(&mut recipient, 2).await;
    acknowledge(&mut recipient, &blobs[..1]).await;
    recipient.close().await;

    nodes.push(nodes[0].join(&[]).await);
    printed(nodes[0].node().admin, EVACUATE).await;
    kill(&mut nodes, 0).await;
    fill(&nodes[0], 0, 1).await;
    assert_eq!(nodes[0].node().mailbox.blobs().await, Ok(1), "the repeat of an acknowledged message is not stored");
    let mut thief = TestVault::connect(nodes[0].public).await;
    thief.send_frame("register", recorded).await;
    thief.expect_error("RELAY_UNAUTHORIZED", "Nonce already used (replay detected)").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_backup_is_refused_because_it_would_lack_the_blobs() {
    let database = Database::new().await;
    let nodes = database.cluster(1, &[]).await;
    let output = run(nodes[0].node().admin, &["backup", "today"]).await;
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("PostgreSQL"), "{output:?}");
}
