//! Operators list federated clusters, and add and remove them.

use tonic::{Code, Streaming};
use waystation::admin::proto::{
    AddPeerRequest, ListPeersRequest, Peer, PeerChange, PeerEvent, PeerState, RemovePeerRequest, WatchPeersRequest,
};
use waystation::admin_client::AdminClient;

use crate::support::admin::{admin, channel, printed, run};
use crate::support::cluster::SECRET;
use crate::support::federation::{
    FEDERATION_SECRET, federated_clusters, federation_settings, is_federated, other_cluster,
};
use crate::support::metrics::metric_is;
use crate::support::{
    LONG_TIMEOUT, Process, TcpProxy, TestMailbox, TestNode, free_address, id, until, until_async, within,
};

async fn clusters(node: &TestNode) -> Vec<Peer> {
    admin(node).await.list_peers(ListPeersRequest {}).await.unwrap().into_inner().peers
}

/// The next event that `wanted` accepts.
async fn event(events: &mut Streaming<PeerEvent>, wanted: impl Fn(PeerChange, &Peer) -> bool) -> Peer {
    within(LONG_TIMEOUT, "a cluster changes", async {
        loop {
            let event = events.message().await.unwrap().unwrap();
            let cluster = event.peer.clone().unwrap();
            if wanted(event.change(), &cluster) {
                return cluster;
            }
        }
    })
    .await
}

#[tokio::test]
async fn clusters_are_listed_with_their_state_and_storage() {
    let settings =
        [FEDERATION_SECRET, ("RELAY_PUBLIC_URL", "wss://relay.example"), ("RELAY_MAX_STORAGE_BYTES", "9000000")];
    let regions = federated_clusters(&[1, 1], &settings).await;
    let node = &regions[0][0];
    let is_known = || {
        let status = other_cluster(node);
        status.round_trip.is_some() && status.capacity.is_some_and(|capacity| capacity.max > 0)
    };
    until("all is known", is_known).await;
    let [cluster] = <[Peer; 1]>::try_from(clusters(node).await).unwrap();
    assert_eq!((cluster.state(), cluster.added), (PeerState::Up, false));
    assert_eq!((cluster.region.as_str(), cluster.public_url.as_str()), ("region-1", "wss://relay.example"));
    assert_eq!((cluster.version.as_str(), cluster.bytes_max), (env!("CARGO_PKG_VERSION"), 9_000_000));
    assert!(
        cluster.since_ms > 0
            && cluster.round_trip_us > 0
            && !cluster.relay_id.is_empty()
            && !cluster.cluster_id.is_empty()
    );
    let table = printed(node.node().admin, &["peers"]).await;
    assert!(table.starts_with("PEER") && table.contains(&cluster.relay_id) && table.contains(&cluster.url), "{table}");
    let json: serde_json::Value =
        serde_json::from_str(&printed(node.node().admin, &["peers", "--json"]).await).unwrap();
    assert_eq!((&json["state"], &json["region"]), (&"up".into(), &"region-1".into()));
}

#[tokio::test]
async fn a_cluster_is_added_and_removed_while_the_node_runs() {
    let called = TestNode::start(&federation_settings("us", "127.0.0.1:0", "")).await;
    let caller = TestNode::start(&federation_settings("eu", "127.0.0.1:0", "")).await;
    let url = format!("http://{}", called.node().federated.unwrap());
    let mut client = admin(&caller).await;
    let mut events = client.watch_peers(WatchPeersRequest {}).await.unwrap().into_inner();
    // Another spelling of the same.
    let spelt = url.replace("http:", "ws:");
    client.add_peer(AddPeerRequest { url: spelt.clone() }).await.unwrap();
    let up = event(&mut events, |_, cluster| cluster.state() == PeerState::Up).await;
    assert_eq!((up.url.as_str(), up.added), (url.as_str(), true));
    let again = client.add_peer(AddPeerRequest { url: url.clone() }).await.unwrap_err();
    assert_eq!(again.code(), Code::AlreadyExists);
    let mut recipient = TestMailbox::plain(caller.public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(called.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    recipient.expect_blob(b"x").await;

    client.remove_peer(RemovePeerRequest { url: url.clone() }).await.unwrap();
    assert_eq!(event(&mut events, |change, _| change == PeerChange::Removed).await.url, url);
    assert!(clusters(&caller).await.is_empty());
    metric_is(called.public, "waystation_federation_callers", |callers| callers == 0.0).await;
    let text = crate::support::get(caller.public, "/metrics?format=prometheus").await.text;
    assert!(!text.contains(&url), "its metrics are removed");
    let gone = client.remove_peer(RemovePeerRequest { url: spelt }).await.unwrap_err();
    assert_eq!(gone.code(), Code::NotFound);

    let address = caller.node().admin;
    assert_eq!(printed(address, &["peers", "add", &url]).await, "added, until the process ends\n");
    is_federated(&caller, 1).await;
    assert_eq!(run(address, &["peers", "add", &url]).await.status.code(), Some(1));
    assert_eq!(printed(address, &["peers", "remove", &url]).await, "removed\n");
    assert_eq!(run(address, &["peers", "remove", &url]).await.status.code(), Some(1));
    assert_eq!(run(address, &["peers", "--watch", "add", &url]).await.status.code(), Some(64));
    assert_eq!(run(address, &["peers", "add", "http://127.0.0.1:74020"]).await.status.code(), Some(1));
    metric_is(caller.public, r#"waystation_admin_calls_total{call="AddPeer"}"#, |calls| calls == 4.0).await;
}

#[tokio::test]
async fn a_cluster_that_calls_itself_has_a_warning_which_is_logged_once() {
    const CLUSTER: &str = "calls-itself";
    let sealed = [federation_settings("eu", "127.0.0.1:0", ""), vec![SECRET]].concat();
    let eu = TestNode::named("eu", CLUSTER, "", &sealed).await;
    let proxy = TcpProxy::start(&[eu.node().federated.unwrap()]).await;
    let (operators, url) = (free_address(), proxy.url());
    let (admin_address, seed) = (operators.to_string(), eu.gossip().to_string());
    let joining = [
        ("RELAY_CLUSTER_ID", CLUSTER),
        ("RELAY_CLUSTER_SEEDS", &*seed),
        ("RELAY_ADMIN_ADDR", &admin_address),
        ("RELAY_LOG_LEVEL", "warn"),
    ];
    let settings = [&federation_settings("us", "127.0.0.1:0", &url)[..], &joining].concat();
    let mut us = Process::start_with_log(&settings).await;
    let mut client = AdminClient::new(channel(operators).await);
    let mut is_warned = async || {
        let clusters = client.list_peers(ListPeersRequest {}).await.unwrap().into_inner().peers;
        clusters[0].state() == PeerState::Up && clusters[0].last_error.contains("this very cluster")
    };
    until_async("the cluster has a warning", &mut is_warned).await;
    proxy.cut();
    let failed = format!(r#"waystation_federation_failed_total{{peer="{url}"}}"#);
    metric_is(us.public, &failed, |failed| failed > 0.0).await;
    until_async("the cluster has a warning on its next link, too", &mut is_warned).await;

    us.sigterm();
    let mut warnings = Vec::new();
    while let Some(line) = us.log_line().await {
        warnings.extend(Some(line).filter(|line| line.contains("this very cluster")));
    }
    assert!(warnings.len() == 1 && warnings[0].contains(&url), "{warnings:?}");
}

#[tokio::test]
async fn a_cluster_is_added_only_if_the_setting_would_accept_it() {
    let open = TestNode::start(&federation_settings("a", "127.0.0.1:0", "")).await;
    let add = async |node: &TestNode, url: &str| {
        let added = admin(node).await.add_peer(AddPeerRequest { url: url.to_owned() }).await;
        added.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    for bad in ["", "relay", "ftp://127.0.0.1:1", "http://127.0.0.1:1/path", "http://127.0.0.1:1,http://127.0.0.1:2"] {
        assert_eq!(add(&open, bad).await, Code::InvalidArgument, "{bad}");
    }
    for refused in ["http://relay.example:1", "https://127.0.0.1:1"] {
        assert_eq!(add(&open, refused).await, Code::FailedPrecondition, "{refused}");
    }
    assert!(clusters(&open).await.is_empty());
    let proven =
        TestNode::start(&[federation_settings("b", "127.0.0.1:0", ""), vec![FEDERATION_SECRET]].concat()).await;
    assert_eq!(add(&proven, "https://127.0.0.1:1").await, Code::Ok);
}

#[tokio::test]
async fn without_federation_clusters_cannot_be_listed_or_changed() {
    let node = TestNode::start(&[]).await;
    let mut client = admin(&node).await;
    let url = "http://127.0.0.1:1".to_owned();
    let codes = [
        client.list_peers(ListPeersRequest {}).await.map(drop).unwrap_err().code(),
        client.watch_peers(WatchPeersRequest {}).await.map(drop).unwrap_err().code(),
        client.add_peer(AddPeerRequest { url: url.clone() }).await.map(drop).unwrap_err().code(),
        client.remove_peer(RemovePeerRequest { url }).await.map(drop).unwrap_err().code(),
    ];
    assert_eq!(codes, [Code::FailedPrecondition; 4]);
}
