//! A node of the last release keeps, serves and deletes the attachments in its store.

use super::*;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::live_nodes_are;
use crate::support::metrics::metrics_sum_to;
use crate::support::release::released;
use crate::support::{Process, RestartableNode};

#[apply(on_both_backends)]
#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_read_and_released_after_its_node_was_rolled_back() {
    let nodes = RestartableNode::cluster_of(2, &[("RELAY_CLEANUP_INTERVAL", "1")]);
    let mut running = RestartableNode::start_all(&nodes).await;
    let addresses @ [old, new] = [running[0].public, running[1].public];
    upload(old, 0..3).await;
    ask_as(old, OWNER, &finish(&[BOB, CAROL])).await;
    running[0].sigterm();
    assert!(running[0].ended().await.success());
    running[0] = Process::start_binary(&released(), &nodes[0].settings()).await;
    live_nodes_are(addresses, 2).await;

    ask_as(new, CAROL, &release()).await;
    download(new, 0..3).await;
    download(old, 0..3).await;
    ask_as(new, BOB, &release()).await;
    is_gone(new).await;
    metrics_sum_to(&addresses, "waystation_mailbox_blobs", 0.0).await;
}
