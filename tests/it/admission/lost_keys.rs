//! A node without a key for tokens serves no store and no cluster that has required them, unless the operator says so.

use super::{SECRET, verdict};
use crate::support::admin::printed;
use crate::support::backends::{is_store_shared, on_both_backends};
use crate::support::cluster::live_nodes_are;
use crate::support::release::released;
use crate::support::{Process, TestNode, free_address, on_disk};

pub(super) const WAIVED: (&str, &str) = ("RELAY_AUTH_SERVICES", "none");
const CLUSTER_SECRET: (&str, &str) = ("RELAY_CLUSTER_SECRET", "a secret that only these nodes know");

/// Checks that a node stops for good, and says why.
pub(super) async fn stops(mut node: Process, reason: &str) {
    let line = node.logged("this node has no key for tokens").await;
    assert!(line.contains(reason) && line.contains("RELAY_AUTH_SERVICES=none"), "{line}");
    assert_eq!(node.ended().await.code(), Some(64));
}

/// Starts a node, checks its answer to a stranger, and kills it.
async fn answers(settings: &[(&str, &str)], expected: &str) {
    let mut node = Process::start(settings).await;
    assert_eq!(verdict(node.public, "guess").await, expected);
    node.sigkill();
    node.ended().await;
}

on_both_backends! {
    #[tokio::test]
    async fn a_store_remembers_that_it_has_required_tokens_until_they_are_waived() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let before = [&on_disk(first.path())[..], &[CLUSTER_SECRET]].concat();
        // A database remembers it for new nodes too.
        let folder = if is_store_shared() { second.path() } else { first.path() };
        let after = [&on_disk(folder)[..], &[CLUSTER_SECRET]].concat();
        answers(&before, "Stored").await;
        answers(&[&before[..], &[SECRET]].concat(), "token_malformed").await;
        for _ in 0..2 {
            stops(Process::launch_with_log(&after), "has required them").await;
        }
        answers(&[&after[..], &[WAIVED]].concat(), "Stored").await;
        answers(&after, "Stored").await;
    }
}

#[tokio::test]
async fn so_does_a_backup() {
    let (folder, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let own = [SECRET, ("RELAY_BACKUP_DIR", backups.path().to_str().unwrap())];
    let node = TestNode::start(&[&on_disk(folder.path())[..], &own].concat()).await;
    printed(node.node().admin, &["backup", "nightly"]).await;
    stops(Process::launch_with_log(&on_disk(&backups.path().join("nightly"))), "data directory").await;
}

#[tokio::test]
async fn a_node_without_a_key_joins_a_cluster_that_requires_tokens_only_on_purpose() {
    let closed = TestNode::named("closed", "lost-key", "", &[SECRET, CLUSTER_SECRET]).await;
    let seed = closed.gossip().to_string();
    let joining = [("RELAY_CLUSTER_ID", "lost-key"), ("RELAY_CLUSTER_SEEDS", &seed), CLUSTER_SECRET];
    stops(Process::launch_with_log(&joining), "the node closed of its cluster").await;
    answers(&[&joining[..], &[WAIVED]].concat(), "Stored").await;
    Process::start(&[&joining[..], &[("RELAY_SERVICES", "turn")]].concat()).await;
}

#[tokio::test]
async fn one_that_has_started_while_the_others_were_down_stops_when_they_return() {
    let (folder, gossip) = (tempfile::tempdir().unwrap(), free_address().to_string());
    let settings = [&on_disk(folder.path())[..], &[SECRET, CLUSTER_SECRET]].concat();
    TestNode::named("closed", "late-key", "", &settings).await.stop().await;
    let own = [("RELAY_CLUSTER_ID", "late-key"), ("RELAY_GOSSIP_ADDR", &gossip), CLUSTER_SECRET];
    let keyless = Process::start_with_log(&own).await;
    let _closed = TestNode::named("closed", "late-key", &gossip, &settings).await;
    stops(keyless, "the node closed of its cluster").await;
}

#[tokio::test]
async fn open_nodes_go_on_while_admission_is_turned_on_node_by_node() {
    let mut open = Process::start_with_log(&[("RELAY_CLUSTER_ID", "rolling-key"), CLUSTER_SECRET]).await;
    let seed = open.gossip.to_string();
    let closed = TestNode::named("closed", "rolling-key", &seed, &[SECRET, CLUSTER_SECRET]).await;
    // The open node has read the first one's settings by the time that a second has joined.
    let later = closed.twin(&[]).await;
    live_nodes_are(vec![open.public, closed.public, later.public], 3).await;
    assert_eq!(verdict(open.public, "guess").await, "Stored");
    open.sigterm();
    assert!(open.ended().await.success());
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn the_last_release_keeps_such_a_node_out_too_and_opens_a_store_that_remembers() {
    let (folder, cluster) = (tempfile::tempdir().unwrap(), ("RELAY_CLUSTER_ID", "released-key"));
    let closed = [&on_disk(folder.path())[..], &[SECRET, CLUSTER_SECRET, cluster]].concat();
    answers(&closed, "token_malformed").await;
    let old = Process::start_binary(&released(), &closed).await;
    let joining = [cluster, CLUSTER_SECRET, ("RELAY_CLUSTER_SEEDS", &old.gossip.to_string())];
    stops(Process::launch_with_log(&joining), "of its cluster").await;
}
