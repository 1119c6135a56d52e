//! A cluster, or one node of it, drains: federated clusters are notified, and reconnect to other nodes.

use serde_json::json;
use tonic::Code;
use waystation::admin::proto::{DrainRequest, UndrainRequest};

use crate::support::admin::{LONG_DRAIN, admin, printed};
use crate::support::application::{Application, handshake};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{federated_clusters, federation_settings, is_federated, other_cluster, two_clusters};
use crate::support::metrics::metric;
use crate::support::{SEED, TcpProxy, TestAgent, TestMailbox, TestNode, TestVault, VAULT, id, until};

/// Sends a request without a response, which a draining node waits for as long as these clients exist.
async fn keep_waiting(node: &TestNode, vault: &str) -> (TestVault, TestAgent) {
    let mut of_vault = TestVault::registered(node.public, vault, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    agent.ask(vault, "req_1").await;
    of_vault.expect_request("req_1").await;
    (of_vault, agent)
}

#[tokio::test]
async fn a_cluster_notifies_others_when_it_drains_and_when_it_serves_again() {
    let regions = federated_clusters(&[2, 1], &[]).await;
    let (us, eu) = (&regions[0], &regions[1][0]);
    let _waited_for = (keep_waiting(&us[0], "vault_demo01").await, keep_waiting(&us[1], "vault_demo02").await);
    let is_draining = || other_cluster(eu).capacity.is_some_and(|capacity| capacity.draining);
    admin(&us[1]).await.drain(LONG_DRAIN).await.unwrap();
    until("the first knows of the second", || us[0].node().membership.view().others().all(|o| o.info.draining)).await;
    assert!(!is_draining(), "one of the cluster serves");
    admin(&us[0]).await.drain(LONG_DRAIN).await.unwrap();
    until("the other cluster is notified", is_draining).await;
    assert!(other_cluster(eu).up, "it may still be asked for what it holds");
    let shown = printed(eu.node().admin, &["peers"]).await;
    assert!(shown.contains(" draining "), "{shown}");
    admin(&us[0]).await.undrain(UndrainRequest {}).await.unwrap();
    until("the other cluster is notified", || !is_draining()).await;
    let twice = admin(&us[0]).await.undrain(UndrainRequest {}).await.unwrap_err();
    assert_eq!(twice.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn a_cluster_that_stops_at_once_reports_its_drain_before_its_links_end() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    us.drain().await;
    until("the link has ended", || !other_cluster(&eu).up).await;
    assert!(other_cluster(&eu).capacity.unwrap().draining);
}

#[tokio::test]
async fn callers_of_a_draining_node_connect_to_another_node_at_once() {
    let us = TestNode::cluster(2, &federation_settings("us", "127.0.0.1:0", "")).await;
    let addresses: Vec<_> = us.iter().map(|node| node.node().federated.unwrap()).collect();
    let proxy = TcpProxy::start(&addresses[..1]).await;
    let url = proxy.url();
    let eu = TestNode::start(&federation_settings("eu", "127.0.0.1:0", &url)).await;
    is_federated(&eu, 1).await;
    let (first, failed) =
        (other_cluster(&eu).relay_id, format!(r#"waystation_federation_failed_total{{peer="{url}"}}"#));
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    recipient.settle().await;

    let _waited_for = keep_waiting(&us[0], VAULT).await;
    proxy.forward_to(&addresses[1..]);
    admin(&us[0]).await.drain(LONG_DRAIN).await.unwrap();
    until("the other node answers", || other_cluster(&eu).up && other_cluster(&eu).relay_id != first).await;
    assert_eq!(metric(eu.public, &failed).await, 0.0, "nothing has failed");
    assert!(!other_cluster(&eu).capacity.is_some_and(|capacity| capacity.draining));
    until("the first has no caller", || us[0].node().metrics.federation.callers.get() == 0).await;
    let mut sender = TestMailbox::plain(us[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    recipient.expect_blob(b"x").await;

    // It still accepts calls as long as it runs.
    proxy.forward_to(&addresses[..1]);
    proxy.cut();
    until("the first answers", || other_cluster(&eu).up && other_cluster(&eu).relay_id == first).await;
    proxy.forward_to(&addresses[1..]);
    let failures = metric(eu.public, &failed).await;
    admin(&us[0]).await.drain(DrainRequest { timeout_secs: Some(0), ..LONG_DRAIN }).await.unwrap();
    until("the other node answers", || other_cluster(&eu).up && other_cluster(&eu).relay_id != first).await;
    assert_eq!(metric(eu.public, &failed).await, failures);
}

#[tokio::test]
async fn later_blobs_wait_while_the_link_to_the_region_with_earlier_ones_is_replaced() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    let federation = FakeFederation::transparent(&eu);
    let mut recipient = TestMailbox::quiet(eu.public, &id('b')).await;
    TestMailbox::plain(us.public, &id('a')).await.store("0", &id('b'), b"first").await;
    recipient.expect_blob(b"first").await;

    federation.set_relinking(true);
    // It is too large to come with its announcement.
    let large = vec![1; 100_000];
    TestMailbox::plain(us.public, &id('a')).await.store("1", &id('b'), &large).await;
    until("it cannot be read", || federation.is_link_awaited()).await;
    TestMailbox::plain(eu.public, &id('a')).await.store("2", &id('b'), b"last").await;
    recipient.settle().await;
    federation.set_relinking(false);
    recipient.expect_blobs(&[large, b"last".to_vec()]).await;
}

#[tokio::test]
async fn a_backlog_is_complete_although_the_link_to_its_region_is_replaced_during_the_search() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    TestMailbox::plain(us.public, &id('a')).await.store("m", &id('b'), b"x").await;
    let federation = FakeFederation::transparent(&eu);
    let mut recipient = Application::open(eu.public, handshake(&id('b'))).await;
    assert_eq!(recipient.backlog().await.0, [b"x"]);

    federation.set_relinking(true);
    recipient.send("c", &json!({"type": "CatchUp"}), b"").await;
    recipient.expect("Pong").await;
    until("the search has failed", || federation.is_link_awaited()).await;
    federation.set_relinking(false);
    assert_eq!(recipient.backlog().await, (vec![], "complete".to_owned()));
}
