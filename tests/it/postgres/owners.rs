//! A schema belongs to one cluster and refuses other clusters, and a node refuses a store other than the one it used
//! before.

use super::machine::{Machine, blobs, has, kill, store};
use super::manual::reassign;
use crate::support::postgres::Server;

const ID: &str = "RELAY_CLUSTER_ID";
const SECRET: &str = "RELAY_CLUSTER_SECRET";
const SECONDARY: &str = "RELAY_CLUSTER_SECONDARY_SECRET";
const SCHEMA: &str = "RELAY_POSTGRES_SCHEMA";
const OLD: &str = "the first secret of the cluster";
const NEW: &str = "the second secret of the cluster";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn another_cluster_is_refused_whether_or_not_the_owner_runs() {
    let (server, production, staging) = (Server::start(&[]), Machine::new(), Machine::new());
    let url = server.url();
    let node = production.start(&url, &[(SECRET, OLD)]).await;
    store(&node, "kept").await;
    let line = staging.says(&url, &[(ID, "staging"), (SECRET, OLD)], "belongs to the cluster waystation").await;
    assert!(line.contains(SCHEMA) && line.contains("--reassign"), "{line}");
    production.has_chosen(&server).await;
    production.cloned().says(&url, &[(ID, "staging")], "are using the schema waystation").await;
    store(&node, "later").await;
    kill(node).await;
    staging.says(&url, &[(SECRET, NEW)], "the same id and another secret").await;
    staging.says(&url, &[], "the same id and another secret").await;
    has(&Machine::new().start(&url, &[(SECRET, OLD)]).await, &["kept", "later"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_schema_follows_a_secret_that_is_replaced_in_steps() {
    let server = Server::start(&[]);
    let url = server.url();
    let steps = [[OLD, ""], [OLD, NEW], [NEW, OLD], [NEW, ""]];
    let mut before = None;
    for (step, [first, second]) in steps.into_iter().enumerate() {
        // With a new data directory, only the secret can show that the node belongs to the cluster. The node of the
        // previous step is still running.
        let machine = Machine::new();
        let node = machine.start(&url, &[(SECRET, first), (SECONDARY, second)]).await;
        machine.has_chosen(&server).await;
        if let Some((node, _machine)) = before.replace((node, machine)) {
            store(&node, &step.to_string()).await;
        }
    }
    Machine::new().says(&url, &[(SECRET, OLD)], "another secret").await;
    assert_eq!(blobs(&server), "3");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_cluster_changes_its_id_on_its_data_directories_or_by_reassigning() {
    let (server, machine) = (Server::start(&[]), Machine::new());
    let url = server.url();
    let node = machine.start(&url, &[]).await;
    store(&node, "kept").await;
    machine.has_chosen(&server).await;
    kill(node).await;
    let node = machine.start(&url, &[(ID, "second"), (SECRET, NEW)]).await;
    has(&node, &["kept"]).await;
    kill(node).await;

    let diskless = Machine::new();
    diskless.says(&url, &[(ID, "third")], "belongs to the cluster second").await;
    reassign(&url, "waystation");
    has(&diskless.start(&url, &[(ID, "third")]).await, &["kept"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_does_not_restart_on_an_empty_schema_or_another_store_unless_that_is_reassigned() {
    let (server, machine) = (Server::start(&[]), Machine::new());
    let url = server.url();
    let node = machine.start(&url, &[]).await;
    store(&node, "former").await;
    machine.has_chosen(&server).await;
    kill(node).await;
    machine.says(&url, &[(SCHEMA, "typo")], "the schema typo holds no store").await;
    assert_eq!(server.sql("SELECT to_regnamespace('typo')"), "");
    kill(Machine::new().start(&url, &[(SCHEMA, "typo")]).await).await;
    machine.says(&url, &[(SCHEMA, "typo")], "the schema typo holds the store").await;

    reassign(&url, "fresh");
    // In the second iteration, the first node has already claimed the schema.
    for machine in [machine.cloned(), machine] {
        let node = machine.start(&url, &[(SCHEMA, "fresh")]).await;
        store(&node, "new").await;
        has(&node, &["new"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_renamed_schema_keeps_its_blobs_apart_from_a_new_one_with_the_old_name() {
    let (server, machine, other) = (Server::start(&[]), Machine::new(), Machine::new());
    let url = server.url();
    let node = machine.start(&url, &[]).await;
    store(&node, "before").await;
    kill(node).await;
    server.sql("ALTER SCHEMA waystation RENAME TO renamed");
    let _other = other.start(&url, &[(ID, "other")]).await;
    let node = machine.start(&url, &[(SCHEMA, "renamed")]).await;
    store(&node, "after").await;
    has(&node, &["before", "after"]).await;
    assert_eq!(blobs(&server), "0");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn nodes_with_one_id_and_secret_that_are_no_cluster_list_each_other() {
    let (server, first, second) = (Server::start(&[]), Machine::new(), Machine::new());
    let url = server.url();
    let _nodes = tokio::join!(
        first.start(&url, &[("RELAY_NODE_ID", "first")]),
        second.start(&url, &[("RELAY_NODE_ID", "second")])
    );
    let renewed = "SELECT count(*) FROM waystation.records WHERE encode(key, 'escape') LIKE 'lease/node/%'";
    server.wait_for(renewed, "2");
    first.lists("database_shared", "the node second").await;
    second.lists("database_shared", "the node first").await;
}
