//! Three nodes are rolled from the last release to this version and back, under load, and a node that is older
//! than that is refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::CancellationToken;

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{SECRET, live_nodes_are};
use crate::support::everything::{SETTINGS, everything_is_at, write_through};
use crate::support::mailbox_load::Load;
use crate::support::metrics::metrics_sum_to;
use crate::support::release::{CURRENT, released};
use crate::support::vault_load::{Balancer, Tally, VAULTS, Vaults, agents, vault};
use crate::support::{LONG_TIMEOUT, Process, RestartableNode, TestNode, until, within};

/// The first vault of the load. Lower numbers belong to the names that are stored before.
const FIRST: usize = 100;

#[apply(on_both_backends)]
#[ignore = "needs the last release"]
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_are_rolled_to_this_version_and_back_under_load_and_lose_nothing() {
    let (nodes, released) = (RestartableNode::cluster(SETTINGS), released());
    let start = async |node: &RestartableNode| Process::start_binary(&released, &node.settings()).await;
    let mut running = futures::future::join_all(nodes.iter().map(start)).await;
    let addresses: Vec<_> = running.iter().map(|process| process.public).collect();
    live_nodes_are(addresses.clone(), 3).await;
    for (node, address) in (0..).zip(&addresses) {
        write_through(node, *address).await;
    }

    let (balancer, tally, stop) = (Balancer::new(&addresses), Arc::new(Tally::default()), CancellationToken::new());
    let vaults: Vec<_> = (FIRST..FIRST + VAULTS).map(|n| tokio::spawn(vault(n, balancer.clone()))).collect();
    metrics_sum_to(&addresses, "waystation_vault_sockets", VAULTS as f64).await;
    let agents = agents(("agent", 3), Vaults { first: FIRST, are_remote: false }, &balancer, &tally, &stop);
    let blobs = Load::start(&addresses);
    for binary in [CURRENT, &released] {
        for (node, process) in nodes.iter().zip(&mut running) {
            process.sigterm();
            assert!(process.ended().await.success());
            *process = Process::start_binary(binary, &node.settings()).await;
            live_nodes_are(addresses.clone(), 3).await;
            let before = tally.answered.load(Ordering::Relaxed);
            until("requests are answered", || tally.answered.load(Ordering::Relaxed) > before + 20).await;
            blobs.goes_on().await;
            if binary != released || process.public == addresses[2] {
                everything_is_at(process.public).await;
            }
        }
    }
    stop.cancel();
    for agent in agents {
        within(LONG_TIMEOUT, "an agent has all its answers", agent).await.unwrap().unwrap();
    }
    let (stored, answered) = (blobs.finish().await, tally.answered.load(Ordering::Relaxed));
    println!("{stored} blobs were stored and delivered, and {answered} requests answered");
    vaults.iter().for_each(|vault| vault.abort());
}

#[tokio::test]
async fn a_node_that_meets_one_that_is_too_old_exits_before_it_serves_and_says_what_to_do() {
    let old = TestNode::named("old", "outdated", "", &[SECRET]).await;
    old.node().membership.announce_version("0.5.0").await;
    let seed = old.gossip().to_string();
    let mut new = Process::launch_with_log(&[("RELAY_CLUSTER_ID", "outdated"), ("RELAY_CLUSTER_SEEDS", &seed)]);
    let reason = new.logged("cannot join the cluster of node old: it runs 0.5.0").await;
    assert!(reason.contains("upgrade to 0.6.0 first, or stop all nodes"), "{reason}");
    assert_eq!((new.line().await, new.ended().await.code()), (None, Some(64)));
}
