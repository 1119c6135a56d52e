//! Authentication between the nodes of a cluster: all others are refused and counted.

use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use waystation::security::cluster_secret::ClusterSecret;
use waystation::security::tls::ClusterTls;

use crate::support::cluster::{SECRET, all_meet, live_nodes_are};
use crate::support::metrics::metric_is;
use crate::support::process::OWN_SEED;
use crate::support::release::{CURRENT, released};
use crate::support::socket::connect;
use crate::support::{ELSEWHERE, Process, TestAgent, TestNode, TestVault, envelope, in_time};

const ANOTHER_SECRET: &[u8] = b"a secret of somebody else's nodes";

/// Has a node that finds no cluster serve alone soon, and not after 15 seconds.
const ALONE_AFTER_ONE_SECOND: (&str, &str) = ("RELAY_JOIN_TIMEOUT_SECS", "1");

/// Address of the port for other nodes.
fn grpc(node: &TestNode) -> std::net::SocketAddr {
    let view = node.node().membership.view();
    view.members[&view.me.node].info.grpc.parse().unwrap()
}

#[tokio::test]
async fn a_node_with_another_secret_never_joins() {
    let node = TestNode::start(&[SECRET]).await;
    let another = ("RELAY_CLUSTER_SECRET", std::str::from_utf8(ANOTHER_SECRET).unwrap());
    let stranger = node.join(&[another, ALONE_AFTER_ONE_SECOND]).await;
    metric_is(node.public, r#"waystation_gossip_rejected_total{reason="seal"}"#, |n| n > 3.0).await;
    for node in [&node, &stranger] {
        assert_eq!(node.node().membership.view().members.len(), 1);
    }
    let _vault = TestVault::registered(node.public, "vault_demo01", 7).await;
    let mut agent = TestAgent::connect(stranger.public).await;
    agent.send_frame("request", envelope("vault_demo01", "req_1")).await;
    agent.expect_error("RELAY_VAULT_NOT_CONNECTED", "Vault vault_demo01 is not connected").await;
}

#[tokio::test]
async fn a_node_with_the_secret_in_a_file_joins() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    std::fs::write(&file, format!("{}\n", SECRET.1)).unwrap();
    let node = TestNode::start(&[SECRET]).await;
    let other = node.join(&[("RELAY_CLUSTER_SECRET_FILE", file.to_str().unwrap())]).await;
    all_meet(&[node, other]).await;
}

#[tokio::test]
async fn a_caller_with_another_secret_is_refused() {
    const REFUSED: &str = r#"waystation_peer_rejected_total{reason="tls"}"#;
    let node = TestNode::start(&[SECRET]).await;
    let secret = ClusterSecret::from_text(ANOTHER_SECRET).unwrap();
    let me = &node.node().cluster.me.node;
    let tls = ClusterTls::new(&secret, &"waystation".parse().unwrap(), &"stranger".parse().unwrap()).unwrap();
    let connector = tokio_rustls::TlsConnector::from(tls.client);
    let tcp = connect(grpc(&node), None).await;
    let refused = in_time("a handshake", connector.connect(ClusterTls::server_name(me).unwrap(), tcp)).await;
    assert!(refused.is_err(), "the node proved a secret that it does not have");
    metric_is(node.public, REFUSED, |n| n == 1.0).await;

    let mut plain = TcpStream::connect(grpc(&node)).await.unwrap();
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    // There may be a TLS alert before the end.
    in_time("the end", plain.read_to_end(&mut Vec::new())).await.ok();
    metric_is(node.public, REFUSED, |n| n == 2.0).await;
}

#[tokio::test]
async fn idle_connections_of_one_address_do_not_keep_other_nodes_from_connecting() {
    /// As many as there may be handshakes at once.
    const IDLE: usize = 64;
    let node = TestNode::start(&[SECRET]).await;
    let idle = join_all((0..IDLE).map(|_| connect(grpc(&node), Some(ELSEWHERE)))).await;
    metric_is(node.public, r#"waystation_peer_rejected_total{reason="connections"}"#, |n| n > 0.0).await;
    let other = node.join(&[SECRET]).await;
    all_meet(&[node, other]).await;
    drop(idle);
}

#[tokio::test]
async fn a_node_of_another_cluster_never_joins() {
    let node = TestNode::start(&[]).await;
    let stranger = TestNode::named("stranger", "another", &node.gossip().to_string(), &[ALONE_AFTER_ONE_SECOND]).await;
    metric_is(node.public, r#"waystation_gossip_rejected_total{reason="cluster_id"}"#, |n| n > 3.0).await;
    for node in [&node, &stranger] {
        assert_eq!(node.node().membership.view().members.len(), 1);
    }
}

async fn assert_gives_way(mut process: Process) {
    let mut log = String::new();
    while let Some(line) = process.log_line().await {
        log += &line;
    }
    assert_eq!(process.ended().await.code(), Some(64), "{log}");
    assert!(log.contains("another process at") && log.contains("give each node an id of its own"), "{log}");
}

async fn a_clone_ends_and_the_original_stays(binary: &str) {
    let other = Process::start_binary(binary, &[OWN_SEED]).await;
    let twin = [("RELAY_NODE_ID", "twin"), ("RELAY_CLUSTER_SEEDS", &other.gossip.to_string())];
    let original = Process::start_binary(binary, &twin).await;
    assert_gives_way(Process::launch_with_log(&twin)).await;
    TestVault::registered(original.public, "vault_demo01", 7).await;
    live_nodes_are(vec![other.public, original.public], 2).await;
}

#[tokio::test]
async fn a_clone_ends_and_logs_the_reason() {
    a_clone_ends_and_the_original_stays(CURRENT).await;
}

#[ignore = "needs the last release"]
#[tokio::test]
async fn a_clone_leaves_a_node_of_the_last_release_alone() {
    a_clone_ends_and_the_original_stays(&released()).await;
}

#[tokio::test]
async fn a_node_that_was_replaced_while_it_was_frozen_ends_when_it_wakes() {
    let other = Process::start(&[OWN_SEED]).await;
    let twin = [("RELAY_NODE_ID", "twin"), ("RELAY_CLUSTER_SEEDS", &other.gossip.to_string())];
    let frozen = Process::start_with_log(&twin).await;
    frozen.sigstop();
    let replacement = Process::start(&twin).await;
    frozen.sigcont();
    assert_gives_way(frozen).await;
    TestVault::registered(replacement.public, "vault_demo01", 7).await;
}
