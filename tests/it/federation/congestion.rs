//! Connections between regions ask for BBR, and pages use several connections where that cannot be counted on.

use std::net::SocketAddr;
use std::process::Command;

use futures::future::try_join_all;
use waystation::cluster::proto::PullRequest;
use waystation::domain::mailbox::MailboxKey;

use crate::support::federation::{FEDERATION_SECRET, federation_settings, is_federated};
use crate::support::own_network::is_in_own_network;
use crate::support::{LONG_TIMEOUT, Process, TcpProxy, TestNode, id, until};

/// Reno is the default in this network, and the kernel refuses anything else for connections to 10.78.0.1.
const NETWORK: &str = "ip address add 10.78.0.1/32 dev lo
    ip route replace local 10.78.0.1 dev lo table local congctl lock reno
    echo reno > /proc/sys/net/ipv4/tcp_congestion_control";

/// How many ends of the connections to this address use BBR, and how many use Reno.
fn ends(address: SocketAddr) -> [usize; 2] {
    let filter = format!("src {address} or dst {address}");
    let listed = Command::new("ss").args(["-Htin", "state", "established", &filter]).output().unwrap().stdout;
    ["bbr", "reno"].map(|name| String::from_utf8_lossy(&listed).split_whitespace().filter(|it| *it == name).count())
}

async fn node(region: &str, address: &str, peers: &str) -> TestNode {
    let more = [FEDERATION_SECRET, ("RELAY_FEDERATION_WEBSOCKET", "true")];
    TestNode::start(&[&federation_settings(region, address, peers)[..], &more].concat()).await
}

/// Starts a region that calls `us` at this address, and reads 30 pages at once.
async fn reader(us: &TestNode, address: SocketAddr) -> TestNode {
    let eu = node("eu", "127.0.0.1:0", &format!("http://{address}")).await;
    is_federated(&eu, 1).await;
    read_pages(&eu, us, 30).await;
    eu
}

async fn read_pages(eu: &TestNode, us: &TestNode, count: usize) {
    let client = eu.node().cluster.federation.client.get().unwrap();
    let (name, mailbox) = (client.linked_clusters().remove(0), MailboxKey::blobs(&id('b')).0.to_vec().into());
    let request = PullRequest { mailbox, blobs: 1, bytes: 1 << 20, ..PullRequest::default() };
    let pages = (0..count).map(|_| client.pull(&name, &us.node().cluster.store, request.clone(), LONG_TIMEOUT));
    try_join_all(pages).await.unwrap();
}

#[tokio::test]
async fn pages_use_the_main_connection_if_no_further_one_can_be_opened() {
    let us = node("us", "127.0.0.1:0", "").await;
    let proxy = TcpProxy::start(&[us.public]).await;
    let eu = node("eu", "127.0.0.1:0", &proxy.url()).await;
    is_federated(&eu, 1).await;
    read_pages(&eu, &us, 1).await;
    proxy.forward_to(&[]);
    read_pages(&eu, &us, 4).await;
}

#[tokio::test]
#[ignore = "needs root and iproute2, to make a network namespace"]
async fn both_ends_of_all_connections_use_bbr_and_only_websockets_are_multiplied() {
    if is_in_own_network(NETWORK) {
        let us = node("us", "127.0.0.1:0", "").await;
        // The link and the small pages have a connection each.
        for (address, for_pages) in [(us.node().federated.unwrap(), 1), (us.public, 24)] {
            let _eu = reader(&us, address).await;
            until("all connections use BBR", || ends(address) == [2 * (2 + for_pages), 0]).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs root and iproute2, to make a network namespace"]
async fn where_the_kernel_refuses_bbr_a_node_warns_and_pages_are_spread() {
    if is_in_own_network(NETWORK) {
        let us = node("us", "10.78.0.1:0", "").await;
        let address = us.node().federated.unwrap();
        let _eu = reader(&us, address).await;
        until("pages have 24 connections", || ends(address) == [0, 2 * (2 + 24)]).await;
        let url = format!("http://{address}");
        let settings =
            [&federation_settings("ap", "127.0.0.1:0", &url)[..], &[FEDERATION_SECRET, ("RELAY_LOG_LEVEL", "warn")]]
                .concat();
        Process::launch_with_log(&settings).logged("net.ipv4.tcp_allowed_congestion_control").await;
    }
}
