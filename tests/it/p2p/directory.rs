//! The directory of Dusk: peers register a name at one node, and others find them at any node.

use libp2p::{Multiaddr, PeerId};

use crate::support::dusk::{DIRECTORY, Found, Request, Response};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, all_know, connected, relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, on_disk, until, until_async};

/// Rates that no test reaches by accident.
const FREE: &[(&str, &str)] = &[("RELAY_P2P_PEER_RATE_LIMIT", "1000000"), ("RELAY_P2P_ADDRESS_RATE_LIMIT", "1000000")];

/// Repeats a search until it finds exactly these names, in this order.
async fn found(peer: &TestPeer, at: PeerId, query: &str, expected: &[&str]) -> Vec<Found> {
    let mut found = Vec::new();
    until_async("the others are found", async || {
        found = peer.search(at, query).await;
        found.iter().map(|found| found.display_name.as_str()).eq(expected.iter().copied())
    })
    .await;
    found
}

fn refused(node: &TestNode, reason: &'static str) -> u64 {
    count(&node.node().metrics.p2p.directory_refused, reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_registered_at_one_node_is_found_and_reached_at_another() {
    let nodes = TestNode::cluster(2, &with(FREE)).await;
    all_know(&nodes).await;
    let (here, there) = (relay_id(&nodes[0]), relay_id(&nodes[1]));
    let (ann, asks) = (TestPeer::start(), connected(&nodes[1]).await);
    ann.reserve(&relay(&nodes[0])).await.unwrap();
    // The client may know the relay by another address than the relay itself.
    let relay_addr = format!("/dns4/relay.example/tcp/4001/p2p/{here}/p2p-circuit/p2p/{}", ann.id);
    let register = Request::Register { display_name: " Ann ", relay_addr: &relay_addr };
    assert_eq!(ann.directory(here, &register).await, Response::Ok);
    let ann_there = found(&asks, there, "AN", &["Ann"]).await.remove(0);
    assert_eq!(ann_there.peer_id, ann.id.to_string());
    assert_eq!(ann_there.relay_addr, format!("{}/p2p-circuit/p2p/{}", relay(&nodes[1]), ann.id));
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert!((now - 60..=now).contains(&ann_there.last_seen), "{ann_there:?}");
    asks.dial(&ann_there.relay_addr.parse().unwrap(), ann.id).await.unwrap();
    assert!(asks.echoed(ann.id, 1000).await);
    assert_eq!(asks.names(there, &ann.id.to_string()).await, ["Ann"], "by its id");
    assert!(asks.search(there, "").await.is_empty() && asks.search(there, "%").await.is_empty());
    assert_eq!(ann.directory(here, &Request::Remove).await, Response::Ok);
    found(&asks, there, "ann", &[]).await;
    assert_eq!(ann.directory(here, &Request::Remove).await, Response::Ok, "there is nothing left");
}

#[tokio::test(flavor = "multi_thread")]
async fn profiles_survive_the_death_of_their_node_and_reach_a_later_one() {
    let mut nodes = TestNode::cluster(2, &with(FREE)).await;
    let (ann, asks) = (connected(&nodes[0]).await, connected(&nodes[1]).await);
    ann.register_name(relay_id(&nodes[0]), "Ann").await;
    found(&asks, relay_id(&nodes[1]), "ann", &["Ann"]).await;
    nodes.remove(0).kill();
    let late = nodes[0].twin(&[]).await;
    found(&connected(&late).await, relay_id(&late), "ann", &["Ann"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn profiles_and_tombstones_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let durable = with(&on_disk(dir.path()));
    let node = TestNode::start(&durable).await;
    let id = relay_id(&node);
    let (ann, hanna) = (connected(&node).await, connected(&node).await);
    assert_eq!(ann.register_name(id, "Ann").await, Response::Ok);
    assert_eq!(hanna.register_name(id, "Hanna").await, Response::Ok);
    assert_eq!(hanna.directory(id, &Request::Remove).await, Response::Ok);
    let before = ann.search(id, "ann").await;
    node.stop().await;
    let node = TestNode::start(&durable).await;
    let after = connected(&node).await.search(id, "ann").await;
    assert_eq!((after.len(), &after[0].display_name), (1, &"Ann".to_owned()), "{after:?}");
    assert_eq!(after[0].last_seen, before[0].last_seen);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_expires_unless_it_is_renewed() {
    let node = TestNode::start(&with(&[FREE, &[("RELAY_P2P_DIRECTORY_TTL_SECS", "2")]].concat())).await;
    let (stays, goes, at) = (connected(&node).await, connected(&node).await, relay_id(&node));
    assert_eq!(goes.register_name(at, "Ann 1").await, Response::Ok);
    until_async("the other has ended", async || {
        assert_eq!(stays.register_name(at, "Ann 2").await, Response::Ok);
        stays.names(at, "ann").await == ["Ann 2"]
    })
    .await;
    until_async("this one has ended as well", async || stays.names(at, "ann").await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_name_is_refused_with_its_reason() {
    let node = TestNode::start(P2P).await;
    let (peer, at) = (connected(&node).await, relay_id(&node));
    let longest = "\u{1f319}".repeat(64);
    for (name, reason, expected) in [
        ("", "name_length", "1-64 characters"),
        (" \n", "name_length", "1-64 characters"),
        (&*"n".repeat(65), "name_length", "1-64 characters"),
        ("a\u{1b}[2J", "name_control", "control characters"),
    ] {
        let before = refused(&node, reason);
        let Response::Error(error) = peer.register_name(at, name).await else { panic!("{name:?} was taken") };
        assert!(error.contains(expected), "{error}");
        counter_is(|| refused(&node, reason), before + 1).await;
    }
    assert!(peer.search(at, &peer.id.to_string()).await.is_empty(), "nothing is kept");
    assert_eq!(peer.register_name(at, &longest).await, Response::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_has_no_address_that_its_peer_made_up() {
    let listed = PeerId::random();
    let there = format!("/ip4/192.0.2.7/tcp/4001/p2p/{listed}");
    let node = TestNode::start(&with(&[("DUSK_PEER_RELAYS", there.as_str())])).await;
    let (peer, at, victim) = (connected(&node).await, relay_id(&node), PeerId::random());
    let evil = "/ip4/198.51.100.66/tcp/1";
    let id = peer.id;
    for relay_addr in [
        evil.to_owned(),
        format!("{evil}/p2p/{id}"),
        format!("{evil}/p2p/{at}"),
        format!("{evil}/p2p/{}/p2p-circuit/p2p/{id}", PeerId::random()),
        format!("{evil}/p2p/{at}/p2p-circuit/p2p/{victim}"),
        format!("{evil}/p2p/{victim}/p2p-circuit/p2p/{at}/p2p-circuit/p2p/{id}"),
        "no address".into(),
    ] {
        let register = Request::Register { display_name: "Eve", relay_addr: &relay_addr };
        let Response::Error(error) = peer.directory(at, &register).await else { panic!("{relay_addr} was taken") };
        assert!(error.contains("relay_addr"), "{error}");
    }
    counter_is(|| refused(&node, "relay_addr"), 7).await;
    assert!(peer.search(at, "eve").await.is_empty(), "nothing is kept");
    for (through, expected) in [(at, relay(&node).to_string()), (listed, there)] {
        let relay_addr = format!("{evil}/p2p/{through}/p2p-circuit/p2p/{id}");
        let register = Request::Register { display_name: "Eve", relay_addr: &relay_addr };
        assert_eq!(peer.directory(at, &register).await, Response::Ok);
        let found = peer.search(at, "eve").await;
        assert_eq!(found[0].relay_addr, format!("{expected}/p2p-circuit/p2p/{id}"));
        assert!(found[0].relay_addr.parse::<Multiaddr>().is_ok());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn results_are_sorted_by_time_and_repeated_profiles_keep_theirs() {
    let node = TestNode::start(P2P).await;
    let (first, second, at) = (connected(&node).await, connected(&node).await, relay_id(&node));
    first.register_name(at, "Ann 1").await;
    second.register_name(at, "Ann 2").await;
    assert_eq!(first.register_name(at, "Ann 1").await, Response::Ok);
    assert_eq!(first.names(at, "ann").await, ["Ann 2", "Ann 1"]);
    assert_eq!(first.register_name(at, "Ann 3").await, Response::Ok);
    assert_eq!(first.names(at, "ann").await, ["Ann 3", "Ann 2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_for_profiles_is_bounded_and_renewals_are_accepted() {
    // One address may use an eighth of it.
    let node = TestNode::start(&with(&[("RELAY_P2P_DIRECTORY_BYTES", "32768")])).await;
    let at = relay_id(&node);
    let mut taken = Vec::new();
    for _ in 0..8 {
        let peer = connected(&node).await;
        match peer.register_name(at, "Ann").await {
            Response::Ok => taken.push(peer),
            Response::Error(error) => assert!(error.contains("no more profiles"), "{error}"),
            other => panic!("{other:?}"),
        }
    }
    assert!((2..8).contains(&taken.len()), "{}", taken.len());
    counter_is(|| refused(&node, "address_full"), 8 - taken.len() as u64).await;
    assert_eq!(taken[0].register_name(at, "Bob").await, Response::Ok);
    let profiles = &node.node().metrics.p2p.profiles;
    until("they are counted", || profiles.get() == i64::try_from(taken.len()).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_an_unknown_peer_leaves_a_tombstone() {
    let node = TestNode::start(P2P).await;
    let (peer, at) = (connected(&node).await, relay_id(&node));
    assert_eq!(peer.directory(at, &Request::Remove).await, Response::Ok);
    let profiles = &node.node().metrics.p2p.profiles;
    until("it is counted", || profiles.get() == 1).await;
    assert_eq!(peer.register_name(at, "Ann").await, Response::Ok);
    assert_eq!(peer.names(at, "ann").await, ["Ann"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_share_of_an_address_is_enforced_at_all_nodes() {
    let settings = [("RELAY_P2P_DIRECTORY_BYTES", "16384")];
    let nodes = TestNode::cluster(2, &with(&[&settings[..], FREE].concat())).await;
    let (here, there) = (connected(&nodes[0]).await, connected(&nodes[1]).await);
    assert_eq!(here.register_name(relay_id(&nodes[0]), "Ann").await, Response::Ok);
    found(&there, relay_id(&nodes[1]), "ann", &["Ann"]).await;
    assert!(matches!(there.register_name(relay_id(&nodes[1]), "Bob").await, Response::Error(_)));
    counter_is(|| refused(&nodes[1], "address_full"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_have_a_rate_limit_for_each_peer_and_address() {
    let node =
        TestNode::start(&with(&[("RELAY_P2P_PEER_RATE_LIMIT", "2"), ("RELAY_P2P_ADDRESS_RATE_LIMIT", "5")])).await;
    let (first, second, third, at) =
        (connected(&node).await, connected(&node).await, connected(&node).await, relay_id(&node));
    let limited = async |peer: &TestPeer| {
        let answer = peer.directory(at, &Request::Search { query: "x" }).await;
        matches!(&answer, Response::Error(error) if error.contains("too many"))
    };
    assert!(!limited(&first).await && !limited(&first).await && limited(&first).await);
    counter_is(|| refused(&node, "peer_rate"), 1).await;
    assert!(!limited(&second).await && !limited(&second).await);
    assert!(!limited(&third).await && limited(&third).await);
    counter_is(|| refused(&node, "address_rate"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_gets_no_answer() {
    let node = TestNode::start(P2P).await;
    let (peer, at) = (connected(&node).await, relay_id(&node));
    let long = [&[0x79, 0x28, 0x00][..], &[b'R'; 0x2800]].concat();
    let bad: [&[u8]; 5] = [&[], &[0xff], b"\x62Ok", b"\x66Remove\x00", &long];
    for request in bad {
        assert!(peer.request(at, DIRECTORY, request).await.is_empty(), "{request:x?}");
    }
    counter_is(|| count(&node.node().metrics.p2p.streams_refused, "malformed"), 5).await;
    assert_eq!(peer.request(at, DIRECTORY, b"\x66Remove").await, b"\x62Ok");
}
