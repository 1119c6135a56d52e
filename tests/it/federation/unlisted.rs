//! A region misses the regions that hold its mail, until it lists them again or the operator dismisses them.

use tempfile::TempDir;
use waystation::observe::problems::Kind;

use crate::support::admin::{printed, run};
use crate::support::application::{Application, handshake};
use crate::support::federation::{federated_clusters, federation_settings, is_federated, other_cluster};
use crate::support::offload::{fill, knows_of};
use crate::support::problems::{ends, listed};
use crate::support::{TestNode, id, on_disk, until_async};

async fn backlog(node: &TestNode) -> (usize, String) {
    let (blobs, end) = Application::open(node.public, handshake(&id('b'))).await.backlog().await;
    (blobs.len(), end)
}

async fn backlog_becomes(node: &TestNode, blobs: usize, end: &str) {
    let expected = (blobs, end.to_owned());
    until_async(&format!("the backlog is {expected:?}"), async || backlog(node).await == expected).await;
}

async fn offload_two_blobs(from: &TestNode, to: &TestNode) {
    fill(from, 0, 2).await;
    knows_of(from, to).await;
    printed(from.node().admin, &["offload", "--down-to", "0"]).await;
}

async fn is_not_dismissed(node: &TestNode, url: &str, reason: &str) {
    let output = run(node.node().admin, &["dismiss", url]).await;
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
}

#[tokio::test]
async fn a_restart_without_the_region_or_without_federation_misses_its_mail_from_the_first_moment() {
    let us = TestNode::start(&federation_settings("us", "127.0.0.1:0", "")).await;
    let url = format!("http://{}", us.node().federated.unwrap());
    let data = TempDir::new().unwrap();
    let without_peers = federation_settings("eu", "127.0.0.1:0", "");
    let start = async |more: &[(&str, &str)]| {
        TestNode::named("eu", "unlisted", "", &[&on_disk(data.path())[..], more].concat()).await
    };
    let eu = start(&without_peers).await;
    printed(eu.node().admin, &["peers", "add", &url]).await;
    is_federated(&eu, 1).await;
    offload_two_blobs(&eu, &us).await;
    eu.stop().await;

    let eu = start(&without_peers).await;
    assert_eq!(backlog(&eu).await, (0, "unavailable".to_owned()));
    printed(eu.node().admin, &["peers", "add", &url]).await;
    backlog_becomes(&eu, 2, "complete").await;
    eu.stop().await;

    let eu = start(&[]).await;
    assert_eq!(backlog(&eu).await, (0, "unavailable".to_owned()));
    assert_eq!(printed(eu.node().admin, &["dismiss", &url]).await, format!("dismissed region {url}\n"));
    eu.stop().await;
    assert_eq!(backlog(&start(&[]).await).await, (0, "complete".to_owned()));
}

#[tokio::test]
async fn every_node_misses_a_removed_region_until_it_is_dismissed_at_any() {
    let regions = federated_clusters(&[2, 1], &[("RELAY_REBALANCING", "false")]).await;
    let [holder, other] = &regions[0][..] else { unreachable!() };
    let url = other_cluster(holder).url;
    offload_two_blobs(holder, &regions[1][0]).await;

    printed(other.node().admin, &["peers", "remove", &url]).await;
    assert_eq!(listed(other, Kind::RegionLost).await.subject, url);
    assert_eq!(backlog(other).await, (0, "unavailable".to_owned()));
    let erasure = run(other.node().admin, &["erase", &id('c'), "--ignore-not-found"]).await;
    assert_eq!(erasure.status.code(), Some(1), "{erasure:?}");
    is_not_dismissed(other, &url, "still lists").await;

    printed(holder.node().admin, &["peers", "remove", &url]).await;
    backlog_becomes(holder, 0, "unavailable").await;
    printed(other.node().admin, &["dismiss", &url]).await;
    for node in [holder, other] {
        backlog_becomes(node, 0, "complete").await;
        ends(node, Kind::RegionLost).await;
    }
    is_not_dismissed(other, &url, "no live node has offloaded").await;

    printed(other.node().admin, &["peers", "add", &url]).await;
    backlog_becomes(other, 2, "complete").await;
}
