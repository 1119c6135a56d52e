//! A cluster with a database, as federated clusters see it.

use serde_json::json;

use super::database::Database;
use super::delivery::idle_recipient;
use crate::support::admin::run;
use crate::support::cluster::kill;
use crate::support::federation::{federation_settings, is_federated};
use crate::support::mailbox::proven_id;
use crate::support::metrics::metric_is;
use crate::support::offload::{BODY, STORAGE, acknowledge, fill, read};
use crate::support::{TestMailbox, TestNode, as_settings, id, until};

const ANY_PORT: &str = "127.0.0.1:0";

/// Starts a cluster with the database that calls nobody.
async fn called(database: &Database, count: usize) -> Vec<TestNode> {
    database.cluster(count, &[&federation_settings("called", ANY_PORT, "")[..], &[STORAGE]].concat()).await
}

fn url(node: &TestNode) -> String {
    format!("http://{}", node.node().federated.unwrap())
}

/// Starts a node of another cluster that calls `node`.
async fn caller_of(node: &TestNode, more: &[(&str, &str)]) -> TestNode {
    let caller = TestNode::start(&[&federation_settings("calling", ANY_PORT, &url(node))[..], more].concat()).await;
    is_federated(&caller, 1).await;
    caller
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn another_cluster_gets_the_blobs_of_a_node_that_has_died() {
    let database = Database::new().await;
    let mut nodes = called(&database, 2).await;
    let caller = caller_of(&nodes[0], &[]).await;
    let mut recipient = idle_recipient(&caller, &nodes[1]).await;
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("announced", &id('b'), b"x").await;
    let announced = recipient.expect_blob(b"x").await;
    database.store_in_silence("unannounced", b"y").await;
    kill(&mut nodes, 1).await;
    let unannounced = recipient.expect_blob(b"y").await;
    acknowledge(&mut recipient, &[(0, announced), (0, unannounced)]).await;
    assert_eq!((database.blobs().await, caller.node().metrics.mailbox.tombstones_written.get()), (0, 0));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_database_counts_once_in_the_capacity_of_its_cluster() {
    let database = Database::new().await;
    let nodes = called(&database, 3).await;
    fill(&nodes[0], 0, 2).await;
    let (used, membership) = (2 * (BODY as u64 + 512), &nodes[0].node().membership);
    let has_reported =
        |node: &TestNode| membership.load_of(&node.node().cluster.me).is_some_and(|load| load.storage_used == used);
    until("all nodes have reported their storage", || nodes.iter().all(has_reported)).await;
    let caller = caller_of(&nodes[0], &[]).await;
    let federation = caller.node().cluster.federation.client.get().unwrap();
    until("the capacity is known", || federation.storage_capacities().iter().any(|(_, room)| room.max > 0)).await;
    let (_, capacity) = federation.storage_capacities().remove(0);
    assert_eq!((capacity.used, capacity.max.to_string().as_str()), (used, STORAGE.1));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_blob_is_offloaded_to_a_cluster_with_the_same_store() {
    let database = Database::new().await;
    // The database would refuse a cluster with another id.
    let same_id = ("RELAY_CLUSTER_ID", "twins");
    let settings = [&federation_settings("called", ANY_PORT, "")[..], &[STORAGE, same_id]].concat();
    let nodes = database.cluster(1, &settings).await;
    let caller = caller_of(&nodes[0], &as_settings(&database.of_new_node(&[same_id]))).await;
    fill(&caller, 0, 2).await;
    let federation = caller.node().cluster.federation.client.get().unwrap();
    until("the capacity is known", || federation.storage_capacities().iter().any(|(_, room)| room.max > 0)).await;
    let output = run(caller.node().admin, &["offload", "--down-to", "0"]).await;
    assert!(output.status.code() == Some(1) && output.stdout.starts_with(b"moved 0 blobs"), "{output:?}");
    metric_is(caller.public, r#"waystation_offload_refused_there_total{reason="closed"}"#, |refused| refused >= 2.0)
        .await;
    assert_eq!(read(&mut TestMailbox::plain(caller.public, &id('b')).await, 2).await.len(), 2);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_stranger_in_another_cluster_gets_no_access_while_the_database_with_the_binding_is_away() {
    let database = Database::new().await;
    let nodes = called(&database, 1).await;
    let caller = caller_of(&nodes[0], &[]).await;
    TestMailbox::proven(nodes[0].public, 1).await.close().await;
    TestMailbox::plain(caller.public, &id('a')).await.store("m", &proven_id(1), b"x").await;
    database.goes_away();
    metric_is(nodes[0].public, "waystation_postgres_up", |up| up == 0.0).await;
    let mut stranger = TestMailbox::plain(caller.public, &proven_id(1)).await;
    stranger.send_message("p", &json!({"type": "PurgeRequest"})).await;
    stranger.expect_status("p", "Failed").await;
    database.comes_back();
    until("the stranger may only send", || caller.node().metrics.mailbox.send_only.get() == 1).await;
    stranger.settle().await;
}
