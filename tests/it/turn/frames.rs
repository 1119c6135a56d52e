//! Allocations take the same few frames, however many nodes a cluster has.

use futures::future::join_all;
use tokio::net::UdpSocket;
use waystation::security::turn_password::turn_password;

use crate::support::cluster::{SECRET, all_meet, others_know};
use crate::support::frames::{Cost, FrameBudget};
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};
use crate::support::{ELSEWHERE, TestNode, until};

/// The user is listed, looked up and removed, and the address is listed and removed. Each takes a frame and its reply.
const COST: Cost = &[("IndexUpdate", 10)];

const ALLOCATIONS: usize = 12;

async fn cluster(ports: &[TurnPorts], more: &[(&str, &str)]) -> Vec<TestNode> {
    let settings = [&[SECRET, TURN_SECRET][..], more].concat();
    let first = TestNode::start(&ports[0].with(&settings)).await;
    let mut nodes = join_all(ports[1..].iter().map(async |ports| first.join(&ports.with(&settings)).await)).await;
    nodes.insert(0, first);
    all_meet(&nodes).await;
    let knows_all = |node: &TestNode| {
        let view = node.node().cluster.nodes();
        let has_servers = view.members.values().all(|member| member.info.extras.contains_key("turn.server"));
        has_servers && node.node().metrics.cluster.unsettled_nodes.get() == 0
    };
    until("the nodes know all TURN servers, and are settled", || nodes.iter().all(knows_all)).await;
    nodes
}

async fn client(ports: &TurnPorts, user: usize) -> TurnClient {
    // The credentials expire in the year 2100.
    let username = format!("4102444800:user-{user}");
    TurnClient::with(ports.clients, &username, &turn_password(TURN_SECRET.1.as_bytes(), &username)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_allocation_takes_a_few_frames_with_three_nodes_and_with_eight() {
    for count in [3, 8] {
        let ports: Vec<_> = (0..count).map(|_| TurnPorts::new()).collect();
        let nodes = cluster(&ports, &[]).await;
        let mut budget = FrameBudget::of(&nodes).await;
        for user in 0..ALLOCATIONS {
            let mut client = client(&ports[user % count], user).await;
            client.allocate().await.unwrap();
            client.end().await.unwrap();
            let is_empty = |node: &TestNode| node.node().metrics.cluster.index_entries.get() == 0;
            until("the allocation has left the index", || nodes.iter().all(is_empty)).await;
            budget.charge("an allocation", 1, COST);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_finds_the_allocations_of_a_user_and_a_client_also_after_another_has_died() {
    let mut ports: Vec<_> = (0..5).map(|_| TurnPorts::new()).collect();
    let mut nodes = cluster(&ports, &[("RELAY_TURN_USER_MAX_ALLOCATIONS", "1")]).await;
    let peer = UdpSocket::bind((ELSEWHERE, 0)).await.unwrap();
    let mut moving = client(&ports[0], 0).await;
    let relayed = moving.allocate().await.unwrap();
    others_know(&nodes[0]).await;
    while nodes.len() > 2 {
        for at in &ports[1..] {
            assert_eq!(client(at, 0).await.allocate().await, Err(486));
            moving.turn_to(at.clients).await;
            moving.permit(peer.local_addr().unwrap()).await.unwrap();
            assert_eq!(moving.reaches(&peer).await, relayed);
        }
        drop((nodes.pop(), ports.pop()));
        all_meet(&nodes).await;
    }
}
