//! Clusters that are federated with each other, each in a region of its own.

use std::net::SocketAddr;

use futures::future::join_all;
use waystation::cluster::federation_api::Caller;
use waystation::federation::ClusterStatus;

use super::metrics::metric_is;
use super::{TcpProxy, TestNode, free_port, until, until_async};

/// Proves clusters to each other.
pub const FEDERATION_SECRET: (&str, &str) = ("RELAY_FEDERATION_SECRET", "a secret that only these clusters know");

/// The first link that another cluster opens to a node.
pub const FIRST_CALLER: Caller = Caller(1);

/// Has a cluster call no other one.
pub const NO_PEERS: (&str, &str) = ("RELAY_FEDERATION_PEERS", "");

/// Has a cluster serve those that it does not list, and only those that it lists.
pub const ANY_CALLER: (&str, &str) = ("RELAY_FEDERATION_CALLERS", "*");
pub const ONLY_LISTED: (&str, &str) = (ANY_CALLER.0, "");

/// Lets a cluster bind names although it has heard none of the clusters that it lists.
pub const NO_CATCH_UP: (&str, &str) = ("RELAY_FEDERATION_CATCH_UP", "false");

/// Starts clusters of these sizes, all with `settings`, that call each other and are linked.
pub async fn federated_clusters(sizes: &[usize], settings: &[(&str, &str)]) -> Vec<Vec<TestNode>> {
    federated_clusters_with(sizes, settings, &vec![Vec::new(); sizes.len()]).await
}

/// The same with further settings for each cluster.
pub async fn federated_clusters_with(
    sizes: &[usize],
    settings: &[(&str, &str)],
    each: &[Vec<(&str, &str)>],
) -> Vec<Vec<TestNode>> {
    let addresses: Vec<_> = sizes.iter().map(|_| format!("127.0.0.1:{}", free_port())).collect();
    let urls: Vec<_> = addresses.iter().map(|address| format!("http://{address}")).collect();
    let clusters = join_all(sizes.iter().zip(each).enumerate().map(async |(number, (size, own))| {
        start_cluster(number, &addresses[number], &urls, *size, &[settings, own].concat()).await
    }));
    let clusters = clusters.await;
    for (nodes, own) in clusters.iter().zip(each) {
        let calls = own.iter().all(|(name, _)| *name != NO_PEERS.0);
        for node in nodes {
            is_federated(node, if calls { sizes.len() - 1 } else { 0 }).await;
        }
    }
    have_caught_up(&clusters).await;
    clusters
}

/// Two linked clusters of one node each, both with `settings`, and each with its own.
pub async fn two_clusters(settings: &[(&str, &str)], each: [&[(&str, &str)]; 2]) -> (TestNode, TestNode) {
    let mut clusters = federated_clusters_with(&[1, 1], settings, &each.map(<[_]>::to_vec)).await;
    (clusters.remove(0).remove(0), clusters.remove(0).remove(0))
}

/// Starts clusters that call each other through proxies, each of which leads to the first node of its cluster.
pub async fn federated_clusters_by_proxy(
    sizes: &[usize],
    settings: &[(&str, &str)],
) -> (Vec<Vec<TestNode>>, Vec<TcpProxy>) {
    let proxies = join_all(sizes.iter().map(|_| TcpProxy::start(&[]))).await;
    let urls: Vec<_> = proxies.iter().map(TcpProxy::url).collect();
    let clusters = join_all(sizes.iter().enumerate().map(async |(number, size)| {
        let address = format!("127.0.0.1:{}", free_port());
        proxies[number].forward_to(&[address.parse().unwrap()]);
        start_cluster(number, &address, &urls, *size, settings).await
    }));
    let clusters = clusters.await;
    for node in clusters.iter().flatten() {
        is_federated(node, sizes.len() - 1).await;
    }
    have_caught_up(&clusters).await;
    (clusters, proxies)
}

/// Waits until all nodes can tell that a name is free. A link is up a moment before its region has been heard, and
/// clients are told to try again meanwhile.
async fn have_caught_up(clusters: &[Vec<TestNode>]) {
    for node in clusters.iter().flatten() {
        until_async("the region has caught up", async || !node.node().cluster.claims.is_new().await).await;
    }
}

/// Starts a cluster whose first node is called at `address`. It calls the others of `urls`, of which its own is one.
async fn start_cluster(
    number: usize,
    address: &str,
    urls: &[String],
    size: usize,
    settings: &[(&str, &str)],
) -> Vec<TestNode> {
    let others = urls.iter().enumerate().filter(|(other, _)| *other != number);
    let others: Vec<_> = others.map(|(_, url)| url.as_str()).collect();
    let (region, others) = (format!("region-{number}"), others.join(","));
    let callers = if settings.contains(&NO_PEERS) { ANY_CALLER } else { ONLY_LISTED };
    let settings_at = |address| [&federation_settings(&region, address, &others), &[callers][..], settings].concat();
    let first = TestNode::start(&settings_at(address)).await;
    first.joined_by(size - 1, &settings_at("127.0.0.1:0")).await
}

/// Settings of a node in `region` that other clusters call at `address`, and that calls `clusters`. It serves
/// any caller, because many tests link clusters in one direction only.
pub fn federation_settings<'a>(region: &'a str, address: &'a str, clusters: &'a str) -> Vec<(&'static str, &'a str)> {
    vec![
        ("RELAY_FEDERATION_ENABLED", "true"),
        ("RELAY_REGION", region),
        ("RELAY_FEDERATION_ADDR", address),
        ("RELAY_FEDERATION_PEERS", clusters),
        ANY_CALLER,
        ("RELAY_FEDERATION_CAPACITY_INTERVAL", "1"),
    ]
}

/// Status of the only federated cluster of a node.
pub fn other_cluster(node: &TestNode) -> ClusterStatus {
    node.node().federation.as_ref().unwrap().clusters().remove(0)
}

/// Waits until a node is linked to `count` federated clusters.
pub async fn is_federated(node: &TestNode, count: usize) {
    let federation = node.node().federation.as_ref().unwrap();
    let linked = || federation.clusters().iter().filter(|cluster| cluster.up).count();
    until(&format!("{count} federated clusters are linked"), || linked() == count).await;
}

/// Waits until the node at `address` is linked to the federated cluster at `url`, or no longer is.
pub async fn federation_link_is(address: SocketAddr, url: &str, up: bool) {
    let name = format!(r#"waystation_federation_up{{peer="{url}"}}"#);
    metric_is(address, &name, |value| value == f64::from(u8::from(up))).await;
}
