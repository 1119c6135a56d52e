//! The stamp that identifies a store on disk. By it the cluster notices when a node comes back with a different store,
//! or with an older copy of its store.
//!
//! The stamp is a file in RocksDB's directory. Backups do not include it.

use std::fs;
use std::io;

use serde::{Deserialize, Serialize};

use super::ledger::{Origin, Statement};
use crate::node::stores::StoreFolder;
use waystation_cluster::Cluster;
use waystation_domain::digest;
use waystation_domain::ids::{Generation, NodeId, NodeRun};
use waystation_runtime::simulator;
use waystation_store::Opening;
use waystation_store::backup::FirstStart;

const FILE: &str = "STAMP";

/// The stamp while it is being written. A first start ignores files with this suffix.
const NEW_FILE: &str = "STAMP.dbtmp";

#[derive(Serialize, Deserialize)]
struct Stamp {
    /// The generation of the first run that had the store under this node id.
    store: u64,
    origin: Origin,
    /// The node id and the generation of the last run that had the store.
    node: String,
    run: u64,
}

/// The facts that a starting node has learned from the stamp.
pub struct Stamped {
    pub(super) statement: Statement,
    /// The node id and the run that last used the store, if the node has been renamed since.
    pub(super) former_name: Option<(NodeId, u64)>,
    /// The run that last used the store, unless a release that leaves no stamp has used it since.
    pub last_run: Option<Generation>,
}

/// Stamps the store for this run. Returns `None` if that fails: the cluster then cannot tell which store the node has.
pub async fn renew(folder: Option<StoreFolder>, me: &NodeRun, first_start: FirstStart) -> Option<Stamped> {
    let Some(folder) = folder else {
        return Some(Stamped { statement: Statement::IN_MEMORY, former_name: None, last_run: None });
    };
    let me = me.clone();
    let renewed = simulator::spawn_blocking(move || renew_file(&folder, &me, first_start)).await.ok()?;
    renewed.inspect_err(|error| tracing::warn!(%error, "cannot write {FILE} in the store: check the disk")).ok()
}

/// Returns the id by which clients know the node's store. The node's id would not do, because the node keeps it when its
/// disk is replaced or restored.
pub fn id_for_clients(cluster: &Cluster, stamped: Option<&Stamped>) -> String {
    let since = match stamped.map(|stamped| stamped.statement) {
        _ if cluster.is_store_shared() => 0,
        None | Some(Statement::IN_MEMORY) => cluster.me.generation.0,
        Some(statement) => statement.store,
    };
    hex::encode(&digest(&[cluster.store.as_str().as_bytes(), &since.to_be_bytes()])[..16])
}

fn renew_file(folder: &StoreFolder, me: &NodeRun, first_start: FirstStart) -> io::Result<Stamped> {
    let found =
        fs::read(folder.directory.join(FILE)).ok().and_then(|bytes| serde_json::from_slice::<Stamp>(&bytes).ok());
    let run = me.generation.0;
    let (store, origin, previous_run) = match &found {
        _ if first_start == FirstStart::Whole => (run, Origin::Restored, 0),
        _ if folder.opening == Opening::Created => (run, Origin::Created, 0),
        Some(stamp) if stamp.node == me.node.as_str() => (stamp.store, stamp.origin, stamp.run),
        _ => (run, Origin::Found, 0),
    };
    let stamp = Stamp { store, origin, node: me.node.to_string(), run };
    folder.directory.write_private(FILE, NEW_FILE, &serde_json::to_vec(&stamp)?)?;
    let former = found.filter(|found| found.node != stamp.node);
    Ok(Stamped {
        statement: Statement::new(store, origin, previous_run),
        former_name: former.and_then(|former| Some((former.node.parse().ok()?, former.run))),
        last_run: (previous_run > 0 && folder.opening == Opening::Continued).then_some(Generation(previous_run)),
    })
}
