//! Writes a history into the stores that its arguments name. It is an example, because `cargo install --git` refuses a
//! repository with a second binary.

use anyhow::Context;
use clap::Parser;

use waystation_history::{History, Store};

/// Writes the stores of an application that has had many users for a week. No node may be using them.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    history: History,
    /// The stores of one cluster, as NODE_ID=DATA_DIRECTORY or NODE_ID=POSTGRES_URL with commas between them.
    #[arg(required = true)]
    clusters: Vec<String>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (arguments, mut clusters) = (Arguments::parse(), Vec::new());
    for cluster in &arguments.clusters {
        let mut stores = Vec::new();
        for store in cluster.split(',') {
            let (node, place) = store.split_once('=').with_context(|| format!("{store} lacks a node's id"))?;
            stores.push(match place.starts_with("postgres://") {
                true => Store::in_database(node, place).await?,
                false => Store::in_directory(node, place.as_ref())?,
            });
        }
        clusters.push(stores);
    }
    arguments.history.write(&clusters).await
}
