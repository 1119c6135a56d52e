//! An operator adds a database and retires one, while clients send and read.

use tokio::task::block_in_place;
use waystation::observe::problems::Kind;
use waystation::store::data_dir::LAST_DATABASE;

use super::traffic::{READERS, Traffic};
use super::{Layout, server};
use crate::support::admin::printed;
use crate::support::application::{Application, handshake};
use crate::support::mailbox::proven_id;
use crate::support::problems::{ends, problems};
use crate::support::{TestVault, VAULT, registration, until};

const EVACUATE: &[&str] = &["drain", "--evacuate", "--stay", "--watch"];

/// Starts a cluster on the database `old` and binds some names. Then adds nodes on the database `new` while traffic
/// flows.
async fn grown(old: &str, new: &str) -> (Layout, Traffic) {
    let mut layout = Layout::of(&[old.to_owned()]).await;
    TestVault::registered(layout.node("a1").public, VAULT, 1).await.close().await;
    for seed in READERS {
        layout.reader("a2", seed).await;
    }
    let traffic = Traffic::start(layout.addresses());
    traffic.goes_on().await;
    for name in ["b1", "b2"] {
        layout.start(name, new).await;
        traffic.use_nodes(layout.addresses());
    }
    traffic.goes_on().await;
    (layout, traffic)
}

/// Takes a node out of the load balancer, and evacuates it.
async fn evacuate(layout: &Layout, traffic: &Traffic, name: &str) {
    let (leaving, serving) = (
        layout.node(name),
        layout.nodes.iter().filter(|node| node.node().cluster.nodes().mine().is_some_and(|me| !me.info.draining)),
    );
    traffic.use_nodes(serving.map(|node| node.public).filter(|address| *address != leaving.public).collect());
    printed(leaving.node().admin, EVACUATE).await;
}

/// Checks that the remaining database has all blobs and key bindings of the retired database, and that the cluster
/// reports no gap or problem.
async fn nothing_is_missing(layout: &Layout, traffic: Traffic) {
    traffic.goes_on().await;
    traffic.finish().await;
    let node = layout.node("b1");
    for seed in READERS {
        let mut stranger = Application::open(node.public, handshake(&proven_id(seed))).await;
        assert_eq!(stranger.backlog().await, (vec![], "not_owner".to_owned()));
    }
    let mut stranger = TestVault::connect(node.public).await;
    stranger.send_frame("register", registration(VAULT, 2)).await;
    stranger.expect("error").await;
    layout.backlog_is("b1", 9, &[], "complete").await;
    ends(node, Kind::NodeLost).await;
    assert_eq!(problems(node).await, []);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_is_added_and_the_nodes_of_the_other_move_to_it_one_by_one() {
    let (old, new) = (server(), server());
    let (mut layout, mut traffic) = grown(&old.url(), &new.url()).await;
    let status = printed(layout.node("b2").node().admin, &["status"]).await;
    assert!(
        ["a1, a2", "b1, b2"]
            .iter()
            .all(|nodes| status.replace("waits", "wait").contains(&format!(" wait, nodes {nodes}\n"))),
        "{status}"
    );
    for name in ["a1", "a2"] {
        if name == "a2" {
            traffic.call_late_reader();
        }
        evacuate(&layout, &traffic, name).await;
        layout.stop(name).await;
        layout.start(name, &new.url()).await;
        traffic.use_nodes(layout.addresses());
    }
    assert_eq!(block_in_place(|| old.sql("SELECT count(*) FROM waystation.blobs")), "0");
    block_in_place(|| old.destroy());
    nothing_is_missing(&layout, traffic).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_is_retired_while_its_evacuated_nodes_stay() {
    let (old, new) = (server(), server());
    let (mut layout, mut traffic) = grown(&old.url(), &new.url()).await;
    evacuate(&layout, &traffic, "a1").await;
    traffic.call_late_reader();
    evacuate(&layout, &traffic, "a2").await;
    for name in ["a1", "a2"] {
        layout.stop(name).await;
    }
    block_in_place(|| old.destroy());
    nothing_is_missing(&layout, traffic).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_whose_evacuation_is_undone_is_tied_to_its_database_again() {
    let database = server();
    let layout = Layout::of(&[database.url()]).await;
    let (admin, file) = (layout.node("a1").node().admin, layout.directories["a1"].path().join(LAST_DATABASE));
    until("the node remembers its database", || file.exists()).await;
    printed(admin, EVACUATE).await;
    assert!(!file.exists());
    printed(admin, &["undrain"]).await;
    until("the node remembers it again", || file.exists()).await;
}
