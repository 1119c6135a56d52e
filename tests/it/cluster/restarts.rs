//! Nodes are restarted or die while clients like the shipped ones use them: no request fails that a vault could have
//! answered.

use std::time::{Duration, Instant};

use crate::support::cluster::{LONG_GRACE, live_nodes_are};
use crate::support::shipped_clients::{ShippedAgent, ShippedVault};
use crate::support::{
    Process, RestartableNode, SEED, TcpProxy, TestAgent, TestNode, TestVault, VAULT, exchange, free_port, get, in_time,
    until, until_async,
};

/// No request has failed.
fn none_has_failed(agents: &[ShippedAgent]) {
    let failed: Vec<_> = agents.iter().flat_map(ShippedAgent::failed).collect();
    assert_eq!(failed, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn neither_a_rolling_restart_nor_the_death_of_the_vaults_node_fails_a_request() {
    let nodes = RestartableNode::cluster(&[LONG_GRACE]);
    let mut processes = RestartableNode::start_all(&nodes).await;
    let addresses: Vec<_> = processes.iter().map(|process| process.public).collect();
    live_nodes_are(addresses.clone(), 3).await;
    // The proxies do not check whether a node is ready, so a draining one refuses clients.
    let (to_vault, to_agents) = (TcpProxy::start(&addresses).await, TcpProxy::start(&addresses).await);
    let vault = ShippedVault::connect(to_vault.address).await;
    let agents = ["a", "b", "c"].map(|name| ShippedAgent::start(name, to_agents.address));
    for agent in &agents {
        agent.is_answered(5).await;
    }

    for (node, process) in nodes.iter().zip(&mut processes) {
        process.sigterm();
        assert!(process.ended().await.success());
        *process = node.start().await;
        live_nodes_are(addresses.clone(), 3).await;
        for agent in &agents {
            agent.is_answered(5).await;
        }
    }
    none_has_failed(&agents);
    assert!(vault.connections() > 1 && agents.iter().all(|agent| agent.sockets() > 1), "no client was disconnected");
}

#[tokio::test]
async fn requests_wait_for_a_vault_whose_node_was_killed() {
    let nodes = RestartableNode::cluster(&[LONG_GRACE]);
    let processes = RestartableNode::start_all(&nodes).await;
    let addresses: Vec<_> = processes.iter().map(|process| process.public).collect();
    live_nodes_are(addresses.clone(), 3).await;
    // The first connection goes to the first node.
    let proxy = TcpProxy::start(&addresses).await;
    let vault = ShippedVault::connect(proxy.address).await;
    let agents = [0, 1, 2, 3, 4, 5].map(|n| ShippedAgent::start(&format!("agent_{n}"), addresses[1 + n % 2]));
    for agent in &agents {
        agent.is_answered(5).await;
    }
    processes[0].sigkill();
    vault.connects(1).await;
    for agent in &agents {
        // The request that waited for the vault, and a later one.
        agent.is_answered(2).await;
    }
    none_has_failed(&agents);
}

#[tokio::test]
async fn the_vault_of_a_lone_node_reconnects_at_once_after_a_restart() {
    let address = format!("127.0.0.1:{}", free_port());
    let settings = [("RELAY_LISTEN_ADDR", address.as_str())];
    let mut process = Process::start(&settings).await;
    let vault = ShippedVault::connect(process.public).await;
    let agent = ShippedAgent::start("agent", process.public);
    agent.is_answered(5).await;
    let left = Instant::now();
    process.sigterm();
    assert!(process.ended().await.success());
    drop(agent);
    let process = Process::start(&settings).await;
    let away = left.elapsed();
    vault.connects(1).await;
    assert_eq!(vault.refusals(), 0, "a node that waits for a vault lets it in");
    // The vault doubles its delay after each attempt, so it may notice the node after twice the time.
    let absence = vault.longest_absence();
    assert!(absence < 2 * away + Duration::from_secs(10), "{absence:?}, and the node was away for {away:?}");
    ShippedAgent::start("again", process.public).is_answered(5).await;
}

#[tokio::test]
async fn a_lone_draining_node_accepts_the_vault_for_which_requests_wait() {
    let process = Process::start(&[LONG_GRACE]).await;
    let vault = TestVault::registered(process.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(process.public).await;
    vault.close().await;
    agent.ask(VAULT, "req_1").await;
    process.sigterm();
    until_async("the node drains", async || get(process.public, "/ready").await.status == 503).await;
    let mut vault = TestVault::registered(process.public, VAULT, SEED).await;
    vault.expect_request("req_1").await;
    vault.respond("req_1", "EjRW").await;
    agent.expect_response("req_1").await;
    assert_eq!(agent.closed().await.0, 1012);
}

#[tokio::test]
async fn an_agent_with_an_unanswered_request_can_send_others_on_a_draining_node() {
    let mut nodes = TestNode::cluster(2, &[("RELAY_DRAIN_TIMEOUT_SECS", "60")]).await;
    let mut vault = TestVault::registered(nodes[0].public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(nodes[1].public).await;
    // Like a vault whose handler fails, this one never responds.
    agent.ask(VAULT, "unanswered").await;
    vault.expect_request("unanswered").await;
    let leaving = tokio::spawn(nodes.remove(1).drain());
    until("the other node knows", || nodes[0].node().membership.view().others().any(|other| other.info.draining)).await;
    // The node stops reading from the agent's socket after 3 s, for 1 s.
    let begun = Instant::now();
    for number in 0.. {
        exchange(&mut agent, &mut vault, &format!("req_{number}")).await;
        if begun.elapsed() > Duration::from_secs(5) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    vault.respond("unanswered", "EjRW").await;
    agent.expect_response("unanswered").await;
    assert_eq!(agent.closed().await.0, 1012);
    agent.ended().await;
    in_time("the node ends", leaving).await.unwrap();
}
