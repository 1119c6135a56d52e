//! Measures the cost of many key bindings: the memory and disk space on a node, and the time that a new node needs to
//! catch up.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use waystation::bench::process::usage;
use waystation::crypto::ed25519::SigningKey;
use waystation::store::RocksStore;
use waystation::store::data_dir::STORE;

use super::cluster::{Cluster, Node};
use super::mailbox;
use crate::bindings::{describe, fill};

const TIMEOUT: Duration = Duration::from_secs(600);

/// The pause between two client visits to the existing nodes.
const PAUSE: Duration = Duration::from_millis(10);

/// Starts two nodes with `count` bindings, lets a third node join while they serve clients, and prints the results.
pub async fn measure(binary: &Path, count: usize) -> anyhow::Result<()> {
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    fill(directories[0].path(), count).await?;
    let mut cluster = Cluster::default();
    for directory in &directories[..2] {
        cluster.add_node(binary, Some(directory.path()))?;
    }
    cluster.await_settled()?;
    let quiet_until = Instant::now() + Duration::from_secs(2);
    let quiet = visit_until(&cluster.nodes, || Ok(Instant::now() > quiet_until)).await?;

    let begun = Instant::now();
    cluster.add_node(binary, Some(directories[2].path()))?;
    let mut most_memory = [0; 3];
    let has_all = || {
        ensure!(begun.elapsed() < TIMEOUT, "the new node has not caught up in {TIMEOUT:?}");
        for (most, node) in most_memory.iter_mut().zip(&cluster.nodes) {
            *most = usage(node.server.child.id())?.resident_bytes.max(*most);
        }
        // The new node serves no metrics before it has joined. Its count also includes the visitors' bindings.
        Ok(cluster.is_settled().unwrap_or(false) && received(&cluster.nodes[2])? >= count as f64)
    };
    let busy = visit_until(&cluster.nodes[..2], has_all).await?;
    println!("{count} bindings. A new node has caught up, and all have settled, after {:.1?}.", begun.elapsed());
    println!("  most memory of the three nodes, MiB: {:?}", most_memory.map(|bytes| bytes >> 20));
    println!("  first visits to the others before: {}; meanwhile: {}", describe(quiet), describe(busy));

    // Reopening the store flushes RocksDB's write-ahead log into tables, which are the files that should be measured.
    drop(cluster);
    let store = directories[2].path().join(STORE);
    drop(RocksStore::open(&store)?);
    let sizes = fs::read_dir(store)?.map(|entry| Ok(entry?.metadata()?.len()));
    let bytes = sizes.sum::<anyhow::Result<u64>>()?;
    println!("  store of the new node: {} MiB, {} bytes for each binding", bytes >> 20, bytes / count as u64);
    Ok(())
}

fn received(node: &Node) -> anyhow::Result<f64> {
    node.server.metric("waystation_bindings_received_total")
}

/// Connects clients with new keys to these nodes in turn, until `is_done`. Returns the duration of each visit.
async fn visit_until(
    nodes: &[Node],
    mut is_done: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<Vec<Duration>> {
    let mut times = Vec::new();
    // `is_done` is called only after every tenth visit, because reading the metrics costs the nodes more than a visit.
    while times.is_empty() || times.len() % 10 != 0 || !is_done()? {
        let key = SigningKey::from_seed(&rand::random()).ok().context("cannot make a key")?;
        let begun = Instant::now();
        mailbox::visit(&nodes[times.len() % nodes.len()], Some(&key)).await?;
        times.push(begun.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    Ok(times)
}
