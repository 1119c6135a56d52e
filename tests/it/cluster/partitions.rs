//! Nodes that die, stall, or are cut off from each other by a network partition.

use std::time::{Duration, Instant};

use serde_json::json;
use waystation::cluster::links::AskError;
use waystation::cluster::pauses::RETURN_TIMEOUT;
use waystation::cluster::presence::Located;
use waystation::cluster::proto::{MailHolds, frame::Body};
use waystation::domain::principal::Principal;
use waystation::platform::time::now;
use waystation::wire::dcp::time;

use crate::support::cluster::{
    LONG_GRACE, SECRET, all_meet, expect_requests, heal, kill, live_nodes_are, others_know, split,
};
use crate::support::metrics::metric_is;
use crate::support::{
    Process, TestAgent, TestNode, TestVault, VAULT, envelope, exchange, get, in_time, post, until_async,
};

/// A cluster of three nodes that can be stopped by signals.
async fn three_processes() -> [Process; 3] {
    let first = Process::start(&[SECRET, LONG_GRACE]).await;
    let seed = first.gossip.to_string();
    let settings = [SECRET, LONG_GRACE, ("RELAY_CLUSTER_SEEDS", seed.as_str())];
    let (second, third) = tokio::join!(Process::start(&settings), Process::start(&settings));
    live_nodes_are([first.public, second.public, third.public], 3).await;
    [first, second, third]
}

#[tokio::test]
async fn a_killed_node_leaves_the_cluster() {
    let mut nodes = TestNode::cluster(3, &[SECRET]).await;
    kill(&mut nodes, 1).await;
    all_meet(&nodes).await;
}

#[tokio::test]
async fn a_vault_behind_a_broken_link_is_never_reported_absent() {
    let nodes = TestNode::cluster(3, &[]).await;
    let mut vault = TestVault::registered(nodes[1].public, VAULT, 7).await;
    nodes[0].block(&nodes[1]);
    nodes[0].links_are(1).await;
    let mut agent = TestAgent::connect(nodes[0].public).await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    let presence = &nodes[0].node().cluster.presence;
    for located in
        [presence.locate(&Principal::vault(VAULT)).await, presence.locate_anew(&Principal::vault(VAULT)).await]
    {
        assert_ne!(located, Located::Absent);
    }

    nodes[0].unblock(&nodes[1]);
    nodes[0].links_are(2).await;
    nodes[1].links_are(2).await;
    let reply = agent.next().await;
    if reply["type"] == "error" {
        assert_eq!(reply["payload"]["code"], "RELAY_UNAVAILABLE", "{reply}");
    } else {
        assert_eq!(reply["type"], "ack", "{reply}");
        vault.expect_request("req_1").await;
        vault.respond("req_1", "EjRW").await;
        agent.expect_response("req_1").await;
    }
    exchange(&mut agent, &mut vault, "req_2").await;
}

#[tokio::test]
async fn a_request_made_during_a_partition_is_answered_after_it() {
    let nodes = TestNode::cluster(4, &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(nodes[0].public, VAULT, 7).await;
    let mut agents = Vec::new();
    for node in &nodes {
        agents.push(TestAgent::connect(node.public).await);
    }
    // Afterwards every node knows of the vault.
    for (n, agent) in agents.iter_mut().enumerate() {
        exchange(agent, &mut vault, &format!("before_{n}")).await;
    }
    split(&nodes).await;
    exchange(&mut agents[1], &mut vault, "same_half").await;
    for (n, agent) in agents.iter_mut().enumerate().skip(2) {
        agent.ask(VAULT, &format!("split_{n}")).await;
    }
    heal(&nodes).await;
    assert_eq!(expect_requests(&mut vault, 2).await, ["split_2", "split_3"]);
    for id in ["split_2", "split_3"] {
        vault.respond(id, "EjRW").await;
    }
    for (n, agent) in agents.iter_mut().enumerate().skip(2) {
        agent.expect_response(&format!("split_{n}")).await;
        exchange(agent, &mut vault, &format!("after_{n}")).await;
    }
}

/// Polls for the response to `req_1`, and returns the status.
async fn poll(node: &TestNode) -> u16 {
    get(node.public, "/relay/response/req_1").await.status.as_u16()
}

#[tokio::test]
async fn an_agent_keeps_polling_while_a_node_that_may_have_its_request_is_unreachable() {
    let nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(nodes[1].public, VAULT, 7).await;
    let mut agent = TestAgent::connect(nodes[1].public).await;
    // The agent has a socket, so no other node has a copy.
    agent.ask(VAULT, "req_1").await;
    vault.expect_request("req_1").await;

    nodes[0].block(&nodes[1]);
    nodes[0].links_are(1).await;
    assert_eq!(poll(&nodes[0]).await, 202, "the node is silent");
    nodes[0].block(&nodes[2]);
    nodes[0].view_is(1).await;
    assert_eq!(poll(&nodes[0]).await, 202, "the node is lost");

    nodes[0].unblock(&nodes[1]);
    nodes[0].unblock(&nodes[2]);
    all_meet(&nodes).await;
    vault.respond("req_1", "EjRW").await;
    agent.expect_response("req_1").await;
    until_async("the response is polled", async || poll(&nodes[0]).await == 200).await;
}

#[tokio::test]
async fn an_expired_request_is_reported_although_a_node_is_silent() {
    let nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
    let mut vault = TestVault::registered(nodes[2].public, VAULT, 7).await;
    let mut brief = envelope(VAULT, "req_1");
    brief["expires_at"] = json!(time::format(now().plus(Duration::from_secs(10))));
    post(nodes[0].public, "/relay/request", &brief).await.expect(202);
    vault.expect_request("req_1").await;
    nodes[0].block(&nodes[1]);
    nodes[0].links_are(1).await;
    until_async("the request has expired", async || poll(&nodes[0]).await == 404).await;
}

#[tokio::test]
async fn a_node_learns_after_a_partition_that_its_vaults_have_moved() {
    let nodes = TestNode::cluster(3, &[]).await;
    let names: Vec<_> = (0..8).map(|n| format!("vault_{n}")).collect();
    let mut older = Vec::new();
    for name in &names {
        older.push(TestVault::registered(nodes[0].public, name, 7).await);
    }
    for other in &nodes[1..] {
        nodes[0].block(other);
    }
    nodes[0].view_is(1).await;
    for other in &nodes[1..] {
        other.view_is(2).await;
    }
    let mut newer = Vec::new();
    for (n, name) in names.iter().enumerate() {
        newer.push(TestVault::registered(nodes[1 + n % 2].public, name, 7).await);
    }
    for other in &nodes[1..] {
        nodes[0].unblock(other);
    }
    all_meet(&nodes).await;
    for ((name, newer), older) in names.iter().zip(&mut newer).zip(&mut older) {
        let mut agent = TestAgent::connect(nodes[0].public).await;
        in_time("the newer socket is asked", async {
            for n in 0.. {
                let id = format!("req_{n}");
                agent.ask(name, &id).await;
                tokio::select! {
                    _ = newer.expect("request") => return,
                    _ = older.expect("request") => {}
                }
                older.respond(&id, "EjRW").await;
                agent.expect_response(&id).await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn a_node_without_a_link_to_any_other_does_not_report_their_vaults_absent() {
    let nodes = TestNode::cluster(3, &[LONG_GRACE]).await;
    let mut vaults = Vec::new();
    for n in 0..12 {
        let name = format!("vault_{n}");
        vaults.push((TestVault::registered(nodes[1].public, &name, 7).await, name));
    }
    others_know(&nodes[1]).await;
    for other in &nodes[1..] {
        nodes[0].block(other);
    }
    nodes[0].view_is(1).await;
    let mut agent = TestAgent::connect(nodes[0].public).await;
    for (_, name) in &vaults {
        agent.ask(name, &format!("req_{name}")).await;
    }
    for other in &nodes[1..] {
        nodes[0].unblock(other);
    }
    for (vault, name) in &mut vaults {
        let id = format!("req_{name}");
        vault.expect_request(&id).await;
        vault.respond(&id, "EjRW").await;
    }
    for _ in &vaults {
        agent.expect("response").await;
    }
}

#[tokio::test]
async fn a_paused_node_joins_again_and_its_vault_is_reached() {
    let [first, second, third] = three_processes().await;
    let all = [first.public, second.public, third.public];
    let mut vault = TestVault::registered(third.public, VAULT, 7).await;
    let mut agent = TestAgent::connect(first.public).await;
    exchange(&mut agent, &mut vault, "before").await;

    third.sigstop();
    live_nodes_are([first.public, second.public], 2).await;
    agent.ask(VAULT, "meanwhile").await;
    for other in [first.public, second.public] {
        metric_is(other, "waystation_links_up", |links| links == 1.0).await;
    }
    third.sigcont();
    live_nodes_are(all, 3).await;

    vault.expect_request("meanwhile").await;
    vault.respond("meanwhile", "EjRW").await;
    agent.expect_response("meanwhile").await;
    let mut other = TestAgent::connect(second.public).await;
    exchange(&mut other, &mut vault, "after").await;
}

/// The cluster crate tests without a real timer that the node waits for the others, and for how long.
#[tokio::test]
async fn a_paused_node_delivers_nothing_to_the_older_socket_of_a_vault_that_has_moved() {
    let [first, second, third] = three_processes().await;
    let all = [first.public, second.public, third.public];
    let names: Vec<_> = (0..8).map(|n| format!("vault_{n}")).collect();
    let (mut older, mut newer, mut agents) = (Vec::new(), Vec::new(), Vec::new());
    for name in &names {
        older.push(TestVault::registered(third.public, name, 7).await);
        agents.push(TestAgent::connect(third.public).await);
    }

    third.sigstop();
    live_nodes_are([first.public, second.public], 2).await;
    for (n, name) in names.iter().enumerate() {
        newer.push(TestVault::registered(all[n % 2], name, 7).await);
        // The node reads this first when it continues.
        agents[n].send_frame("request", envelope(name, "first")).await;
    }
    let continued = Instant::now();
    third.sigcont();
    for vault in &mut newer {
        vault.expect_request("first").await;
    }
    // A node that hears nothing for so long takes the others for dead, and rightly tries the socket that it has.
    let has_heard_in_time = continued.elapsed() < RETURN_TIMEOUT;
    for ((agent, vault), older) in agents.iter_mut().zip(&mut newer).zip(&mut older) {
        vault.respond("first", "EjRW").await;
        assert_eq!(agent.expect("ack").await["request_id"], "first");
        agent.expect_response("first").await;
        if has_heard_in_time {
            older.expect_nothing().await;
        }
    }
}

#[tokio::test]
async fn a_request_to_a_node_that_dies_fails_at_once() {
    let node = TestNode::named("asker", "a-question", "", &[SECRET]).await;
    let seed = node.gossip().to_string();
    let settings = [("RELAY_NODE_ID", "asked"), ("RELAY_CLUSTER_ID", "a-question"), ("RELAY_CLUSTER_SEEDS", &seed)];
    let asked = Process::start(&settings).await;
    let cluster = &node.node().cluster;
    let asking = loop {
        node.view_is(2).await;
        node.links_are(1).await;
        let Some(run) = cluster.nodes().others().next().map(|other| other.run.clone()) else { continue };
        asked.sigstop();
        let question = Body::MailHolds(MailHolds::default());
        let mut asking = Box::pin(async move { cluster.links.ask(&run, question, Duration::from_secs(3600)).await });
        if futures::poll!(&mut asking).is_pending() {
            break asking;
        }
        // On a busy machine the process has stood still for so long that it is out of the view.
        asked.sigcont();
    };
    asked.sigkill();
    let answer = in_time("the request fails", asking).await;
    assert_eq!(answer, Err(AskError::Broken));
}
