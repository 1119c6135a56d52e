//! `waystation demo`: starts three nodes on loopback and sends a request from one node to another.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::signal::unix::{SignalKind, signal};

use crate::bench::client::{AgentClient, ConnectOptions, VaultClient};
use crate::bench::frames::Head;
use crate::bench::identity::VaultIdentity;
use crate::bench::target::RelayUrl;
use crate::config::Config;
use crate::node::Node;

/// Size of the cluster.
const NODES: usize = 3;

/// Time-out for each step.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs a three-node cluster on loopback, and checks that a vault on one node answers an agent on another. With `once`
/// it then exits; otherwise the cluster runs until the process is told to stop.
///
/// # Errors
/// The step that failed.
pub async fn demo(once: bool) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut nodes = Vec::new();
    for number in 1..=NODES {
        let node = start(number, nodes.first()).await.with_context(|| format!("node {number} did not start"))?;
        say!("node {number} serves clients on {}", node.public);
        nodes.push(node);
    }
    for node in &nodes {
        let mut view = node.membership.watch();
        let complete = view.wait_for(|view| view.members.len() == NODES);
        tokio::time::timeout(ANSWER_TIMEOUT, complete).await.context("the nodes did not find each other")??;
    }
    say!("the {NODES} nodes see each other");
    tokio::time::timeout(ANSWER_TIMEOUT, round_trip(&nodes)).await.context("no round trip in time")??;
    if !once {
        say!("the cluster stays up; point a vault at ws://{}/ws and an agent at", nodes[0].public);
        say!("ws://{}/ws-client, and press Ctrl+C to stop", nodes[1].public);
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    for node in nodes.into_iter().rev() {
        node.stop().await;
    }
    Ok(())
}

async fn start(number: usize, seed: Option<&Node>) -> anyhow::Result<Node> {
    let id = format!("demo-{number}");
    let seeds = seed.map(|seed| seed.membership.gossip_address().to_string()).unwrap_or_default();
    let config = Config::from_pairs([
        ("RELAY_NODE_ID", id.as_str()),
        ("RELAY_CLUSTER_ID", "waystation-demo"),
        ("RELAY_CLUSTER_SEEDS", seeds.as_str()),
        ("RELAY_STORAGE_BACKEND", "memory"),
        ("RELAY_LISTEN_ADDR", "127.0.0.1:0"),
        ("RELAY_GRPC_ADDR", "127.0.0.1:0"),
        ("RELAY_GOSSIP_ADDR", "127.0.0.1:0"),
        ("RELAY_ADMIN_ADDR", "127.0.0.1:0"),
        ("RELAY_P2P_ENABLED", "false"),
        ("RELAY_TURN_ENABLED", "false"),
    ])?;
    Ok(Node::start(&config).await?)
}

/// Registers a vault at the first node and sends it a request from an agent at the second.
async fn round_trip(nodes: &[Node]) -> anyhow::Result<()> {
    let [first, second, ..] = nodes else { bail!("two nodes are needed") };
    let (at_first, at_second): (RelayUrl, RelayUrl) =
        (format!("ws://{}", first.public).parse()?, format!("ws://{}", second.public).parse()?);
    let identity = VaultIdentity::random("vault_demo01")?;
    let mut vault = VaultClient::connect(&at_first, &identity, ConnectOptions::BUSY).await?;
    say!("vault {} has registered at node 1 (signed, Ed25519)", identity.vault_id());
    let mut agent = AgentClient::connect(&at_second, ConnectOptions::BUSY).await?;
    say!("an agent has connected to node 2");

    let begun = Instant::now();
    agent.request(identity.vault_id(), "req_demo", "aGVsbG8=").await?;
    let request = vault.next().await?;
    say!("node 1 → vault   {request}");
    vault.respond("req_demo", "d29ybGQ=").await?;
    loop {
        let frame = agent.next().await?;
        say!("node 2 → agent   {frame}");
        match Head::read(&frame).map(|head| head.kind) {
            Some("response") => break,
            Some("ack") => {}
            _ => bail!("that is no answer"),
        }
    }
    say!("a vault on node 1 answered an agent on node 2 in {:.1} ms", begun.elapsed().as_secs_f64() * 1e3);
    vault.close().await;
    agent.close().await;
    Ok(())
}
