//! Faults of clusters: nodes die, and the network between them breaks.

use std::net::SocketAddr;

use serde_json::Value;
use waystation::cluster::convert;
use waystation::cluster::proto::{BindingQuery, Find, frame::Body, reply};
use waystation::domain::principal::Principal;

use super::metrics::metric_is;
use super::{CHECK_INTERVAL, TIMEOUT, TestNode, TestVault, get, in_time, until_async};

/// Encrypts gossip and links between the nodes of a cluster.
pub const SECRET: (&str, &str) = ("RELAY_CLUSTER_SECRET", "a secret that only these nodes know");

/// Has requests wait for a vault longer than any time-out of a test, so that it does not matter how soon a busy machine
/// repairs a network.
pub const LONG_GRACE: (&str, &str) = ("RELAY_VAULT_RECONNECT_GRACE_SECS", "300");

/// Kills the node with this index, and waits until the others know.
pub async fn kill(nodes: &mut Vec<TestNode>, at: usize) {
    nodes.remove(at).kill();
    for node in &*nodes {
        node.view_is(nodes.len()).await;
    }
}

/// Waits until all nodes see each other and are linked.
pub async fn all_meet(nodes: &[TestNode]) {
    for node in nodes {
        node.view_is(nodes.len()).await;
    }
    for node in nodes {
        node.links_are(nodes.len() - 1).await;
    }
}

/// Waits until each node has the key bindings of its cluster. One that is cut off earlier lets no vault register.
pub async fn all_catch_up(nodes: &[TestNode]) {
    let query = BindingQuery { principal: Some(convert::principal(&Principal::vault("never bound"))) };
    for node in nodes {
        let has_caught_up = async || {
            let answer = node.node().cluster.claims.clone().answer_query(query.clone()).await;
            matches!(answer, Ok(reply::Body::Binding(found)) if !found.is_new)
        };
        until_async("the node has the key bindings", has_caught_up).await;
    }
}

/// Waits until no node asks another about keys for which the index does not list that one.
pub async fn all_settle(nodes: &[TestNode]) {
    for node in nodes {
        let unsettled = &node.node().metrics.cluster.unsettled_nodes;
        super::until("the index is settled", || unsettled.get() == 0).await;
    }
}

/// Splits a list of nodes in the middle.
pub fn halves(nodes: &[TestNode]) -> (&[TestNode], &[TestNode]) {
    nodes.split_at(nodes.len() / 2)
}

/// Blocks all traffic between the two halves, and waits until each takes the other for dead.
pub async fn split(nodes: &[TestNode]) {
    let (left, right) = halves(nodes);
    for (one, other) in pairs(left, right) {
        one.block(other);
    }
    for half in [left, right] {
        for node in half {
            node.view_is(half.len()).await;
        }
    }
}

/// Undoes [`split`], and waits until all nodes are linked again.
pub async fn heal(nodes: &[TestNode]) {
    let (left, right) = halves(nodes);
    for (one, other) in pairs(left, right) {
        one.unblock(other);
    }
    all_meet(nodes).await;
}

fn pairs<'a>(left: &'a [TestNode], right: &'a [TestNode]) -> impl Iterator<Item = (&'a TestNode, &'a TestNode)> {
    left.iter().flat_map(move |one| right.iter().map(move |other| (one, other)))
}

/// Waits until each of these nodes sees `count` live nodes, itself included.
pub async fn live_nodes_are(addresses: impl IntoIterator<Item = SocketAddr>, count: u32) {
    for address in addresses {
        metric_is(address, r#"waystation_cluster_members{state="live"}"#, |live| live == f64::from(count)).await;
    }
}

/// Waits until the other nodes have read all frames that this one has sent them so far. A vault gets its `ack` before
/// the others know of it.
pub async fn others_know(node: &TestNode) {
    // Links keep their order, so a reply means that everything sent before was read.
    let question = Body::Find(Find { vault_id: "no vault".to_owned(), ..Find::default() });
    until_async("the other nodes reply", async || {
        node.node().cluster.ask_all(&question, TIMEOUT).await.iter().all(|(_, reply)| reply.is_ok())
    })
    .await;
}

/// The response to a request, polled at a node until it is there. While another node that may have it is slow to reply,
/// it counts as pending.
pub async fn polled(node: &TestNode, id: &str) -> Value {
    in_time("the response is polled", async {
        loop {
            let reply = get(node.public, &format!("/relay/response/{id}")).await;
            if reply.status != 202 {
                return reply.expect(200);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
    .await
}

/// Ids of the next `count` frames, which must all be requests. They are sorted, because requests that come through
/// several nodes have no order.
pub async fn expect_requests(vault: &mut TestVault, count: usize) -> Vec<String> {
    let mut ids = Vec::new();
    while ids.len() < count {
        let request = vault.expect("request").await;
        ids.push(request["request_id"].as_str().unwrap().to_owned());
    }
    ids.sort();
    ids
}
