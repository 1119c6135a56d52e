//! Links between federated clusters: authentication, what each knows of the other, and how links end.

use serde_json::json;

use crate::support::federation::{
    FEDERATION_SECRET, federated_clusters, federation_settings, is_federated, other_cluster, two_clusters,
};
use crate::support::metrics::metric_is;
use crate::support::tcp_proxy::Connections;
use crate::support::{TcpProxy, TestMailbox, TestNode, free_port, id, until};

#[tokio::test]
async fn linked_clusters_know_the_identity_and_storage_capacity_of_each_other() {
    let settings =
        [FEDERATION_SECRET, ("RELAY_PUBLIC_URL", "wss://relay.example"), ("RELAY_MAX_STORAGE_BYTES", "9000000")];
    let regions = federated_clusters(&[1, 2], &settings).await;
    let federation = regions[0][0].node().federation.clone().unwrap();
    let other = federation.clusters().remove(0);
    assert_eq!((other.region.as_str(), other.public_url.as_str()), ("region-1", "wss://relay.example"));
    assert_eq!(other.version, env!("CARGO_PKG_VERSION"));
    assert!(!other.relay_id.is_empty());
    let capacity = || federation.clusters().remove(0).capacity.unwrap_or_default();
    until("the capacity of both nodes is known", || capacity().max == 18_000_000).await;
    let mut sender = TestMailbox::plain(regions[1][1].public, &id('a')).await;
    sender.store("m", &id('b'), &[0; 1000]).await;
    until("what is stored is known", || capacity().used == 1512).await;
    until("the round trip is known", || federation.clusters().remove(0).round_trip.is_some()).await;
}

#[tokio::test]
async fn an_unauthenticated_cluster_is_refused_and_counted() {
    let port = free_port();
    let (address, url) = (format!("127.0.0.1:{port}"), format!("http://127.0.0.1:{port}"));
    let called = TestNode::start(&[federation_settings("a", &address, ""), vec![FEDERATION_SECRET]].concat()).await;
    let stranger = [
        federation_settings("b", "127.0.0.1:0", &url),
        vec![("RELAY_FEDERATION_SECRET", "another secret, much longer")],
    ];
    let stranger = TestNode::start(&stranger.concat()).await;
    metric_is(called.public, r#"waystation_federation_refused_total{reason="tls"}"#, |count| count > 0.0).await;
    until("it knows why", || other_cluster(&stranger).last_error.is_some()).await;
    assert!(!other_cluster(&stranger).up);
}

#[tokio::test]
async fn a_cluster_that_calls_one_with_its_own_names_gets_an_error_that_names_the_setting() {
    let called = TestNode::named("one", "same-names", "", &federation_settings("a", "127.0.0.1:0", "")).await;
    let url = format!("http://{}", called.node().federated.unwrap());
    let node = TestNode::named("other", "same-names", "", &federation_settings("a", "127.0.0.1:0", &url)).await;
    let knows = || other_cluster(&node).last_error.is_some_and(|error| error.contains("RELAY_REGION"));
    until("it knows why", knows).await;
    assert!(!other_cluster(&node).up);
}

#[tokio::test]
async fn a_stopped_cluster_is_reported_down_and_closes_its_links() {
    let (eu, us) = two_clusters(&[("RELAY_FEDERATION_RELAY_ID", "given")], [&[], &[]]).await;
    let federation = eu.node().federation.clone().unwrap();
    assert_eq!(federation.clusters().remove(0).relay_id, "given");
    us.stop().await;
    until("the link is down", || !federation.clusters().remove(0).up).await;
    metric_is(eu.public, "waystation_federation_callers", |callers| callers == 0.0).await;
}

#[tokio::test]
async fn without_federation_no_port_is_open_for_other_clusters() {
    let node = TestNode::start(&[]).await;
    assert!(node.node().federated.is_none() && node.node().federation.is_none());
    let regions = federated_clusters(&[1, 1], &[]).await;
    is_federated(&regions[0][0], 1).await;
    // A frame of the original relays is no call.
    let mut client = TestMailbox::silent(regions[0][0].public).await;
    client
        .send_message("f", &json!({"type": "PeerHandshake", "relay_id": "x", "version": 1, "listen_addr": "y"}))
        .await;
    client.ended().await;
}

#[tokio::test]
async fn a_link_that_flaps_reconnects_and_leaks_nothing() {
    const CUTS: usize = 6;
    let called = TestNode::start(&federation_settings("us", "127.0.0.1:0", "")).await;
    let proxy = TcpProxy::start(&[called.node().federated.unwrap()]).await;
    let url = proxy.url();
    let caller = TestNode::start(&federation_settings("eu", "127.0.0.1:0", &url)).await;
    let failed = format!(r#"waystation_federation_failed_total{{peer="{url}"}}"#);
    // Two connections for pages are opened with the link.
    let all_are_open = async || until("all connections are open", || proxy.connections().open == 3).await;
    for cuts in 1..=CUTS {
        is_federated(&caller, 1).await;
        metric_is(called.public, "waystation_federation_callers", |callers| callers == 1.0).await;
        all_are_open().await;
        proxy.cut();
        metric_is(caller.public, &failed, |failed| failed == cuts as f64).await;
    }
    is_federated(&caller, 1).await;
    all_are_open().await;
    assert_eq!(proxy.connections(), Connections { open: 3, most: 3 }, "there are never two links");
    metric_is(called.public, "waystation_federation_callers", |callers| callers == 1.0).await;
    for node in [&caller, &called] {
        metric_is(node.public, "waystation_federation_queued_bytes", |bytes| bytes == 0.0).await;
    }
    let mut recipient = TestMailbox::plain(caller.public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(called.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    recipient.expect_blob(b"x").await;
}
