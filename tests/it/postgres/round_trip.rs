//! Three nodes move into a database under load, one after the other, and out again. The last release writes their
//! data directories.

use std::net::SocketAddr;

use super::database::Database;
use crate::support::admin::printed;
use crate::support::cluster::live_nodes_are;
use crate::support::everything::{BLOBS, NAMES, SETTINGS, everything_is_at, write_through};
use crate::support::mailbox_load::Load;
use crate::support::metrics::metric_is;
use crate::support::release::released;
use crate::support::{Process, RestartableNode, free_address, is_open};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL and the last release"]
async fn three_nodes_move_in_and_out_under_load_and_lose_nothing() {
    let (database, nodes) = (Database::new().await, RestartableNode::cluster(SETTINGS));
    let binary = released();
    let start = async |node: &RestartableNode| Process::start_binary(&binary, &node.settings()).await;
    let mut running = futures::future::join_all(nodes.iter().map(start)).await;
    let addresses: Vec<_> = running.iter().map(|process| process.public).collect();
    live_nodes_are(addresses.clone(), 3).await;
    for (node, address) in (0..).zip(&addresses) {
        write_through(node, *address).await;
    }
    let load = Load::start(&addresses);
    let mut restart = async |at: usize, settings: &[(&str, &str)], is_interrupted: bool| {
        running[at].sigterm();
        running[at].ended().await;
        if is_interrupted {
            interrupt(&nodes[at], settings).await;
        }
        running[at] = nodes[at].start_with(settings).await;
        live_nodes_are(addresses.clone(), 3).await;
        load.goes_on().await;
    };

    for at in 0..3 {
        restart(at, &[], false).await;
    }
    let admin = free_address();
    let admin_address = admin.to_string();
    restart(0, &[&database.settings()[..], &[("RELAY_ADMIN_ADDR", &admin_address)]].concat(), false).await;
    restart(1, &database.settings(), true).await;
    everything_is_at(addresses[2]).await;
    restart(2, &database.settings(), false).await;
    everything_is_at(addresses[1]).await;
    assert!(database.blobs().await >= u64::from(3 * (BLOBS + u32::from(NAMES) + 1)));

    restart(2, &[], false).await;
    restart(1, &[], false).await;
    printed(admin, &["drain", "--evacuate", "--stay", "--watch"]).await;
    restart(0, &[], false).await;
    assert_eq!(database.blobs().await, 0);
    everything_is_at(addresses[0]).await;
    let sent = load.finish().await;
    println!(
        "{} blobs, {} names and {} proofs moved in and out; {sent} blobs of the load were stored and delivered",
        3 * (BLOBS + u32::from(NAMES) + 1),
        6 * NAMES,
        3 * NAMES
    );
    drop(running);
}

/// Kills a node that has begun to move in.
async fn interrupt(node: &RestartableNode, settings: &[(&str, &str)]) {
    let settings = [&node.settings(), settings].concat();
    let mut process = Process::launch_with_log(&settings);
    let address: SocketAddr = node.setting("RELAY_LISTEN_ADDR").parse().unwrap();
    is_open(address).await;
    let moved = "waystation_postgres_batch_size_count";
    metric_is(address, moved, |batches| batches > 1.0).await;
    process.sigkill();
    process.ended().await;
}
