//! A rolling restart of three nodes, while vaults and agents use them: no accepted request fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::CancellationToken;

use crate::support::cluster::live_nodes_are;
use crate::support::metrics::metrics_sum_to;
use crate::support::vault_load::{Balancer, Tally, VAULTS, Vaults, agents, vault};
use crate::support::{LONG_TIMEOUT, RestartableNode, until, within};

const AGENTS: usize = 6;

#[tokio::test]
#[ignore = "slow"]
async fn a_rolling_restart_loses_no_accepted_request() {
    let nodes = RestartableNode::cluster(&[]);
    let mut processes = RestartableNode::start_all(&nodes).await;
    let addresses: Vec<_> = processes.iter().map(|process| process.public).collect();
    live_nodes_are(addresses.clone(), 3).await;

    let (balancer, tally, stop) = (Balancer::new(&addresses), Arc::new(Tally::default()), CancellationToken::new());
    let vaults: Vec<_> = (0..VAULTS).map(|n| tokio::spawn(vault(n, balancer.clone()))).collect();
    metrics_sum_to(&addresses, "waystation_vault_sockets", VAULTS as f64).await;
    let of_cluster = Vaults { first: 0, are_remote: false };
    let agents = agents(("agent", AGENTS), of_cluster, &balancer, &tally, &stop);
    let progress = async |what: &str| {
        let before = tally.answered.load(Ordering::Relaxed);
        until(what, || tally.answered.load(Ordering::Relaxed) > before + 50).await;
    };
    progress("requests are answered at the start").await;
    for (node, process) in nodes.iter().zip(&mut processes) {
        process.sigterm();
        assert!(process.ended().await.success());
        progress("requests are answered while a node is away").await;
        *process = node.start().await;
        live_nodes_are(addresses.clone(), 3).await;
        progress("requests are answered while it is back").await;
    }
    stop.cancel();
    for agent in agents {
        within(LONG_TIMEOUT, "an agent has all its answers", agent).await.unwrap().unwrap();
    }
    assert!(tally.connections.load(Ordering::Relaxed) > AGENTS, "no client was disconnected: this tests nothing");
    for vault in vaults {
        vault.abort();
    }
}
