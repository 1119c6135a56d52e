//! Rendezvous in clusters so large that a node has only some of the registrations.

use libp2p::PeerId;

use crate::support::cluster::{all_meet, kill};
use crate::support::p2p::{P2P, all_have_their_shares, connected, relay, relay_id, reserved, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, until, until_async};

/// A registration is at four nodes at most.
const NODES: usize = 6;

/// So many that every node owns some, and lacks some.
const NAMESPACES: [&str; 16] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];

async fn cluster(settings: &[(&str, &str)]) -> Vec<TestNode> {
    let nodes = TestNode::cluster(NODES, &with(settings)).await;
    all_have_their_shares(&nodes).await;
    nodes
}

async fn registered_everywhere(node: &TestNode) -> TestPeer {
    let peer = reserved(node).await;
    for namespace in NAMESPACES {
        peer.register(relay_id(node), namespace, None).await.unwrap();
    }
    peer
}

/// Repeats discoveries at each node until they find exactly these peers in every namespace.
async fn all_find(nodes: &[TestNode], expected: &[PeerId]) {
    for node in nodes {
        let peer = connected(node).await;
        for namespace in NAMESPACES {
            until_async("the peers are found", async || {
                peer.discover(relay_id(node), Some(namespace), None, None).await.is_ok_and(|(ids, _)| ids == expected)
            })
            .await;
        }
    }
}

fn registrations(node: &TestNode) -> usize {
    usize::try_from(node.node().metrics.p2p.registrations.get()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn registrations_are_found_at_every_node_and_outlive_their_first_nodes() {
    let mut nodes = TestNode::cluster(2, P2P).await;
    let peer = registered_everywhere(&nodes[0]).await;
    all_find(&nodes, &[peer.id]).await;

    // New owners may not have fetched their shares yet, and no discovery misses a peer meanwhile.
    while nodes.len() < NODES {
        nodes.push(nodes[0].twin(&[]).await);
        let asks = connected(&nodes[0]).await;
        for namespace in NAMESPACES {
            assert_eq!(asks.discover(relay_id(&nodes[0]), Some(namespace), None, None).await.unwrap().0, [peer.id]);
        }
    }
    all_meet(&nodes).await;
    for _ in 0..2 {
        all_have_their_shares(&nodes).await;
        kill(&mut nodes, 0).await;
    }
    all_find(&nodes, &[peer.id]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_peer_that_unregisters_at_another_node_stays_away_when_owners_die() {
    let mut nodes = cluster(&[]).await;
    let (stays, leaves) = (registered_everywhere(&nodes[0]).await, registered_everywhere(&nodes[0]).await);
    leaves.dial(&relay(&nodes[1]), relay_id(&nodes[1])).await.unwrap();
    for namespace in NAMESPACES {
        leaves.unregister(relay_id(&nodes[1]), namespace);
        until_async("the peer is gone", async || {
            let found = stays.discover(relay_id(&nodes[0]), Some(namespace), None, None).await;
            found.is_ok_and(|(ids, _)| ids == [stays.id])
        })
        .await;
    }
    nodes.drain(2..).for_each(TestNode::kill);
    all_meet(&nodes).await;
    all_find(&nodes, &[stays.id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_a_namespace_and_of_a_peer_hold_at_every_node() {
    let limits = [("RELAY_P2P_NAMESPACE_MAX_REGISTRATIONS", "1"), ("RELAY_P2P_PEER_MAX_REGISTRATIONS", "1")];
    let nodes = cluster(&limits).await;
    let first = reserved(&nodes[0]).await;
    first.register(relay_id(&nodes[0]), "x", None).await.unwrap();
    let copies = || nodes.iter().map(registrations).sum::<usize>();
    until("its owners have the registration", || copies() >= 2).await;
    for node in &nodes[1..] {
        let (second, at) = (reserved(node).await, relay_id(node));
        assert!(second.register(at, "x", None).await.unwrap_err().contains("Unavailable"));
        first.dial(&relay(node), at).await.unwrap();
        assert!(first.register(at, "y", None).await.unwrap_err().contains("Unavailable"));
    }
    for node in &nodes {
        first.register(relay_id(node), "x", None).await.expect("a peer may always renew");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_lists_all_namespaces_gets_the_earlier_and_the_later_registrations() {
    let nodes = cluster(&[]).await;
    let _earlier = registered_everywhere(&nodes[0]).await;
    let lists = nodes[0].twin(&[("RELAY_P2P_LIST_ALL_NAMESPACES", "true")]).await;
    let _later = registered_everywhere(&nodes[1]).await;
    let asks = connected(&lists).await;
    until_async("all are listed", async || {
        asks.discover(relay_id(&lists), None, None, None).await.unwrap().0.len() == 2 * NAMESPACES.len()
    })
    .await;
}
