//! An operator moves blobs: some to federated clusters, or all blobs of a node that is to leave.

use waystation::admin::proto::{DrainRequest, OffloadNowRequest};

use crate::support::admin::{LONG_DRAIN, admin, printed, run};
use crate::support::cluster::{heal, split};
use crate::support::federation::{federated_clusters, federated_clusters_with, other_cluster};
use crate::support::mailbox::device_message;
use crate::support::metrics::metric_is;
use crate::support::offload::{BODY, STORAGE, ZERO_THRESHOLD, acknowledge, blobs, fill, read};
use crate::support::regions::Regions;
use crate::support::{TestMailbox, TestNode, get, id, in_time, until};

const EVACUATE: DrainRequest = DrainRequest { evacuate: true, ..LONG_DRAIN };

async fn left(node: &TestNode) {
    in_time("the node leaves", node.node().has_left()).await;
}

#[tokio::test]
async fn an_evacuated_node_moves_all_its_blobs_to_the_others() {
    let nodes = TestNode::cluster(3, &[]).await;
    fill(&nodes[0], 0, 6).await;
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    let seen = read(&mut recipient, 6).await;
    let mut device = TestMailbox::device(nodes[0].public, &id('c'), &id('2')).await;
    device.send_message("d", &device_message(&id('c'), &id('2'), &id('1'), 1)).await;
    device.expect_status("d", "Stored").await;
    let status = admin(&nodes[0]).await.drain(EVACUATE).await.unwrap().into_inner().status.unwrap();
    assert!(status.evacuates, "{status:?}");
    left(&nodes[0]).await;
    assert_eq!(blobs(&nodes[0]), 0);
    assert_eq!(nodes[0].node().metrics.offload.blobs_evacuated.get(), 7);
    assert_eq!(blobs(&nodes[1]) + blobs(&nodes[2]), 7);
    // The recipient does not get them again, and its acknowledgments reach the nodes that store them now.
    recipient.settle().await;
    acknowledge(&mut recipient, &seen[..2]).await;
    until("two are acknowledged", || blobs(&nodes[1]) + blobs(&nodes[2]) == 5).await;
    let mut elsewhere = TestMailbox::plain(nodes[2].public, &id('b')).await;
    assert_eq!(read(&mut elsewhere, 4).await, seen[2..]);
    // A purge reaches the messages between devices.
    let mut client = TestMailbox::plain(nodes[1].public, &id('c')).await;
    client.purge_everywhere(0, 1).await;
}

#[tokio::test]
async fn an_evacuation_without_a_target_reports_the_remaining_blobs_and_ends() {
    let node = TestNode::start(&[("RELAY_DRAIN_TIMEOUT_SECS", "10")]).await;
    fill(&node, 0, 2).await;
    let address = node.node().admin;
    let watched = tokio::spawn(async move { run(address, &["drain", "--evacuate"]).await });
    let output = watched.await.unwrap();
    left(&node).await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let output = String::from_utf8(output.stdout).unwrap();
    assert!(output.contains("the node has left service") && output.contains("2 blobs stay"), "{output}");
}

/// An orchestrator would start it again if it ended, and it would store new blobs.
#[tokio::test]
async fn an_evacuated_node_that_stays_up_answers_probes_until_it_is_stopped() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    fill(&nodes[0], 0, 6).await;
    let output = printed(nodes[0].node().admin, &["drain", "--evacuate", "--stay"]).await;
    assert_eq!(output, "the node is out of service and stays up\n");
    assert_eq!((blobs(&nodes[0]), blobs(&nodes[1])), (0, 6));
    let public = nodes[0].public;
    assert_eq!(get(public, "/health").await.expect(200)["status"], "draining");
    assert_eq!(get(public, "/ready").await.status, 503);
    metric_is(public, "waystation_draining", |draining| draining == 1.0).await;
    metric_is(public, "waystation_drain_start_timestamp_seconds", |since| since > 0.0).await;
    let status = printed(nodes[0].node().admin, &["drain-status"]).await;
    assert!(status.contains("with 0 blobs; stays up"), "{status}");
    in_time("the process is told to end", nodes.remove(0).drain()).await;
}

#[tokio::test]
async fn an_incomplete_evacuation_of_a_node_that_stays_up_fails_and_may_be_repeated() {
    const COMMAND: [&str; 4] = ["drain", "--evacuate", "--stay", "--watch"];
    let is_repeated_by = async |command: &[&str]| {
        let node = TestNode::start(&[]).await;
        fill(&node, 0, 2).await;
        let output = run(node.node().admin, &COMMAND).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains("2 blobs are still on its disk"), "{output:?}");
        let other = node.join(&[]).await;
        printed(node.node().admin, command).await;
        assert_eq!((blobs(&node), blobs(&other)), (0, 2));
    };
    tokio::join!(is_repeated_by(&COMMAND), is_repeated_by(&["drain", "--evacuate", "--watch"]));
}

#[tokio::test]
async fn the_last_node_of_a_cluster_is_evacuated_to_another_cluster() {
    let regions = federated_clusters(&[1, 1], &[STORAGE]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(us, 0, 3).await;
    admin(us).await.drain(EVACUATE).await.unwrap();
    left(us).await;
    assert_eq!((blobs(us), blobs(eu)), (0, 3));
}

#[tokio::test]
async fn a_dry_run_of_an_offload_reports_the_blobs_that_would_move() {
    let regions = federated_clusters_with(&[1, 1], &[STORAGE], &[vec![], vec![ZERO_THRESHOLD]]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(us, 0, 10).await;
    let address = us.node().admin;
    assert_eq!(printed(address, &["offload", "--dry-run"]).await, "nothing would move\n");
    let other = other_cluster(us).url;
    let rooms = || us.node().cluster.federation.client.get().unwrap().storage_capacities();
    until("there is room for them", || rooms().iter().any(|(_, room)| room.max > 0)).await;
    // This leaves storage for four, so six must move.
    let output = printed(address, &["offload", "--dry-run", "--down-to", "0.041"]).await;
    assert!(output.starts_with("would move 6 blobs, ") && output.contains(&other), "{output}");
    assert_eq!((blobs(us), blobs(eu)), (10, 0));
    let request = OffloadNowRequest { dry_run: false, down_to: Some(0.041) };
    let mut progress = admin(us).await.offload_now(request).await.unwrap().into_inner();
    let mut last = None;
    while let Some(update) = in_time("progress", progress.message()).await.unwrap() {
        last = Some(update);
    }
    let last = last.unwrap();
    assert!(last.done && last.bytes_left == 0, "{last:?}");
    assert_eq!((last.blobs, last.bytes, last.to[0].blobs), (6, 6 * (BODY as u64 + 512), 6));
    assert_eq!((blobs(us), blobs(eu)), (4, 6));
    let refused = run(address, &["offload", "--down-to", "2"]).await;
    assert!(!refused.status.success());
    metric_is(us.public, "waystation_offload_blobs_sent_total", |count| count == 6.0).await;
    let alone = TestNode::start(&[]).await;
    let refused = run(alone.node().admin, &["offload"]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("RELAY_FEDERATION_ENABLED"));
}

/// The other node would take it for lost when it returns with an empty disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_from_its_cluster_does_not_close_its_region() {
    const COMMAND: [&str; 4] = ["drain", "--evacuate", "--stay", "--watch"];
    let regions = Regions::start(&[2, 1], &[]).await;
    let (nodes, leaving) = (&regions[0], regions[0][1].node());
    fill(&nodes[1], 0, 2).await;
    split(nodes).await;
    until("the other node is missed", || !leaving.cluster.roll.now().absent.is_empty()).await;
    assert_eq!(run(leaving.admin, &COMMAND).await.status.code(), Some(1));
    heal(nodes).await;
    printed(leaving.admin, &COMMAND).await;
    assert_eq!((blobs(&nodes[0]), blobs(&regions[1][0])), (2, 0));
}
