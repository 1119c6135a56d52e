//! When a node cannot read its store, `waystation admin` and the metrics report its counts as unknown, not as zero.

use std::net::SocketAddr;

use serde_json::Value;
use tokio::task::block_in_place;
use waystation::admin::proto::DrainRequest;

use crate::support::admin::{self, LONG_DRAIN, printed, run};
use crate::support::metrics::metric_is;
use crate::support::postgres::Server;
use crate::support::{TestMailbox, TestNode, get, id, on_disk, until_async};

const COUNTS: [&str; 3] = ["waystation_mailbox_blobs", "waystation_mailbox_bytes", "relay_blobs_stored"];

async fn json(node: &TestNode, arguments: &[&str]) -> Value {
    let output = run(node.node().admin, &[&["--json"], arguments].concat()).await;
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Waits until the node exports exactly `count` of these gauges.
async fn exports(address: SocketAddr, gauges: &[&str], count: usize) {
    until_async(&format!("{count} of {gauges:?} are exported"), async || {
        let text = get(address, "/metrics?format=prometheus").await.text;
        gauges.iter().filter(|gauge| text.contains(&format!("\n{gauge} "))).count() == count
    })
    .await;
}

async fn store_one(node: &TestNode) {
    TestMailbox::plain(node.public, &id('a')).await.store("m", &id('b'), b"blob").await;
    metric_is(node.public, "waystation_mailbox_blobs", |blobs| blobs == 1.0).await;
    exports(node.public, &COUNTS, COUNTS.len()).await;
}

async fn counts_are_unknown(node: &TestNode) {
    exports(node.public, &COUNTS, 0).await;
    let text = printed(node.node().admin, &["status"]).await;
    assert!(text.contains("waiting blobs unknown") && text.contains("stored      unknown of 1.00 GiB"), "{text}");
    let status = json(node, &["status"]).await["node"].take();
    assert!(status["blobs"].is_null() && status["blob_bytes"].is_null(), "{status}");
    assert_eq!(status["blob_bytes_max"], 1 << 30);
    assert_eq!(json(node, &["mailboxes"]).await.get("counted"), Some(&Value::Null));
}

async fn counts_are_back(node: &TestNode) {
    metric_is(node.public, "waystation_mailbox_blobs", |blobs| blobs == 1.0).await;
    until_async("the status has the count", async || json(node, &["status"]).await["node"]["blobs"] == 1).await;
}

#[tokio::test]
async fn counts_are_unknown_while_the_disk_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    store_one(&node).await;
    let blocked = node.block_reads();
    counts_are_unknown(&node).await;
    drop(blocked);
    counts_are_back(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn counts_are_unknown_while_the_database_is_down() {
    const OF_TABLES: [&str; 2] = ["waystation_postgres_dead_rows", "waystation_postgres_oldest_snapshot_seconds"];
    let (folder, server) = (tempfile::tempdir().unwrap(), block_in_place(|| Server::start(&[])));
    let (url, directory) = (server.url(), folder.path().to_str().unwrap());
    let settings = [("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", &url), ("RELAY_DATA_DIR", directory)];
    let node = TestNode::start(&settings).await;
    let admin = node.node().admin;
    store_one(&node).await;
    exports(node.public, &OF_TABLES, OF_TABLES.len()).await;
    let compacted = run(admin, &["compact"]).await;
    assert!(!compacted.status.success() && String::from_utf8_lossy(&compacted.stderr).contains("VACUUM FULL"));

    block_in_place(|| server.stop());
    counts_are_unknown(&node).await;
    exports(node.public, &OF_TABLES, 0).await;
    until_async("the count of mailboxes fails with its cause", async || {
        let output = run(admin, &["mailboxes"]).await;
        output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains("cannot count")
    })
    .await;
    admin::admin(&node).await.drain(DrainRequest { evacuate: true, stay: true, ..LONG_DRAIN }).await.unwrap();
    let drain = printed(admin, &["drain-status"]).await;
    assert!(drain.contains("an unknown number of blobs"), "{drain}");
    assert_eq!(json(&node, &["drain-status"]).await.get("blobs_left"), Some(&Value::Null));

    block_in_place(|| server.restart());
    counts_are_back(&node).await;
    exports(node.public, &OF_TABLES, OF_TABLES.len()).await;
    until_async("the evacuation has counted", async || json(&node, &["drain-status"]).await["blobs_left"] == 1).await;
}
