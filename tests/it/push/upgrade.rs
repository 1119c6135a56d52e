//! Web Push in a mixed cluster, in which a node of the last release is not set up to send pushes itself.

use super::Setup;
use crate::support::cluster::{SECRET, live_nodes_are};
use crate::support::release::released;
use crate::support::{Process, TestNode};

#[tokio::test]
#[ignore = "needs the last release"]
async fn a_node_without_web_push_keeps_a_subscription_for_the_others() {
    let mut setup = Setup::new().await;
    let old = Process::start_binary(&released(), &[("RELAY_CLUSTER_ID", "mixed-push"), SECRET]).await;
    let join = async |name: &str, setup: &Setup| {
        let node = TestNode::named(name, "mixed-push", &old.gossip.to_string(), &setup.with(&[SECRET])).await;
        live_nodes_are(vec![old.public, node.public], 2).await;
        node.links_are(1).await;
        node
    };
    let first = join("first", &setup).await;
    let key = setup.subscribe(&first, 1).await;
    assert_eq!(setup.wake(&first, 1).await, key);
    first.kill();
    live_nodes_are(vec![old.public], 1).await;

    let second = join("second", &setup).await;
    assert_eq!(setup.wake(&second, 1).await, key);
}
