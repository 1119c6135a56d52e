//! The warnings and problems that tell an operator about settings that make libp2p peers fail.

use futures::AsyncWriteExt;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use waystation::config::Config;
use waystation::observe::problems::Kind;

use crate::support::admin::printed;
use crate::support::gossiper::{MESHSUB, subscribing};
use crate::support::p2p::{relay, relay_id, reserved, with};
use crate::support::peer::TestPeer;
use crate::support::problems::{ends, listed};
use crate::support::{Process, TestNode, free_port};

const WARNINGS: (&str, &str) = ("RELAY_LOG_LEVEL", "warn");

async fn warning_about(process: &mut Process, setting: &str) -> String {
    loop {
        let line = process.log_line().await.unwrap();
        if line.contains(setting) {
            return line;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_address_with_two_peer_ids_is_a_problem_while_both_nodes_run_once_a_peer_has_come() {
    const EXTERNAL: &str = "RELAY_P2P_EXTERNAL_ADDRS";
    let own = format!("/ip4/127.0.0.1/tcp/{}", free_port());
    let both = format!("{own},/dns4/relay.example/tcp/443/wss");
    let first = TestNode::start(&with(&[("RELAY_P2P_LISTEN", &own), (EXTERNAL, &both)])).await;
    let second = first.join(&with(&[(EXTERNAL, "/dns/relay.example/tcp/443/tls/ws")])).await;
    let _peer = reserved(&first).await;
    let problem = listed(&first, Kind::PeerIdsDiffer).await;
    assert_eq!(problem.node_ids, [first.node().cluster.me.node.to_string()], "no peer has used the other node");
    assert!(!second.node().metrics.problems.has(Kind::PeerIdsDiffer));
    let status = printed(first.node().admin, &["status"]).await;
    let parts = ["/dns/relay.example/tcp/443", &relay_id(&second).to_base58(), "RELAY_P2P_KEY"];
    assert!(parts.iter().all(|part| status.contains(part)), "{status}");
    second.drain().await;
    ends(&first, Kind::PeerIdsDiffer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_no_reservation_left_for_anybody_says_so() {
    let node = TestNode::start(&with(&[("RELAY_P2P_MAX_RESERVATIONS", "1")])).await;
    let _first = reserved(&node).await;
    TestPeer::start().reserve(&relay(&node)).await.unwrap_err();
    let detail = listed(&node, Kind::LimitReached).await.detail;
    assert!(detail.contains("RELAY_P2P_MAX_RESERVATIONS"), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_external_address_with_the_id_of_another_key_is_logged() {
    let address = format!("/dns4/relay.example/tcp/4001/p2p/{}", PeerId::random());
    let mut node = Process::start_with_log(&with(&[WARNINGS, ("RELAY_P2P_EXTERNAL_ADDRS", &address)])).await;
    assert!(warning_about(&mut node, "RELAY_P2P_KEY_FILE").await.contains(&address));
}

#[test]
fn external_addresses_that_nobody_can_dial_get_a_warning() {
    let warnings = |address| {
        let pairs = [("RELAY_P2P_LISTEN", "/ip4/0.0.0.0/tcp/4001"), ("RELAY_P2P_EXTERNAL_ADDRS", address)];
        Config::from_pairs(pairs).unwrap().notes.iter().filter(|note| note.contains(address)).count()
    };
    for address in [
        "/ip4/0.0.0.0/tcp/4001",
        "/ip4/192.0.2.1/tcp/0",
        "/dns4/relay.example",
        "/dns4/relay.example/udp/4001/quic-v1",
        "/dns4/relay.example/udp/4001/quic-v1/webtransport",
        "/dns4/relay.example/tcp/4001/p2p-circuit",
    ] {
        assert_eq!(warnings(address), 1, "{address}");
    }
    for address in ["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.1/tcp/443/tls/sni/a.example/ws", "/dnsaddr/a.example"] {
        assert_eq!(warnings(address), 0, "{address}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_to_a_topic_that_is_not_forwarded_is_logged_as_text() {
    let mut node = Process::start_with_log(&with(&[WARNINGS])).await;
    let address: Multiaddr = loop {
        let line = node.line().await.unwrap();
        if let Some(address) = line.strip_prefix("relay address: ") {
            break address.parse().unwrap();
        }
    };
    let Some(Protocol::P2p(id)) = address.iter().last() else { panic!("{address}") };
    let peer = TestPeer::start();
    peer.dial(&address, id).await.unwrap();
    let mut stream = peer.open(id, MESHSUB).await;
    stream.write_all(&subscribing("peer\ndiscovery")).await.unwrap();
    stream.flush().await.unwrap();
    let warning = warning_about(&mut node, "RELAY_P2P_GOSSIP_TOPICS").await;
    assert!(warning.contains(r"peer\ndiscovery"), "{warning}");
}
