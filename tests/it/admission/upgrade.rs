//! Admitted peers in a cluster that still has a node of the last release.

use super::peers::{admitted, guarded};
use crate::support::cluster::{SECRET, live_nodes_are};
use crate::support::p2p::relay;
use crate::support::release::released;
use crate::support::{Process, TestNode};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release"]
async fn an_older_node_keeps_the_admission_of_a_peer_for_the_others() {
    let old = Process::start_binary(&released(), &[("RELAY_CLUSTER_ID", "mixed-peers"), SECRET]).await;
    let join = async |name: &str| {
        let node = TestNode::named(name, "mixed-peers", &old.gossip.to_string(), &guarded(&[SECRET])).await;
        live_nodes_are(vec![old.public, node.public], 2).await;
        node.links_are(1).await;
        node
    };
    let first = join("first").await;
    let peer = admitted(&first, "ann").await;
    first.kill();
    live_nodes_are(vec![old.public], 1).await;
    let second = join("second").await;
    peer.reserve(&relay(&second)).await.unwrap();
}
