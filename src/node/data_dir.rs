//! Opens and checks the data directory at a start, logs what in it the operator would not expect, and stops the node if
//! another directory takes its place.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::private_files;
use waystation_config::{Config, StorageBackend};
use waystation_domain::ids::NodeId;
use waystation_platform::directory::Directory;
use waystation_platform::{file, time};
use waystation_runtime::simulator;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::backup::{self, BackupError, FirstStart, REPLACED};
use waystation_store::data_dir::{LAST_NODE_ID, NODE_ID, P2P_KEY, RELAY_ID, STORE};
use waystation_store::{RocksStore, StoreError};

/// Most bytes that are read of a file with a node id.
const MAX_ID_BYTES: u64 = 256;

/// Interval at which the node checks that it still has its directory. Each write checks that too.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Opens the data directory, so that all writes of this run reach the same one. If that fails, so does the first write,
/// which gives the better advice.
pub fn open(config: &mut Config) {
    if config.storage == StorageBackend::RocksDb
        && let Ok(opened) = config.data_dir.open()
    {
        config.data_dir = opened;
    }
}

/// Stops the node once the name of the data directory, or of the store in it, leads to another directory or to none. If
/// it went on, it would store blobs where its next start does not find them.
pub fn watch(config: &Config, store: Arc<RocksStore>, supervisor: &Supervisor) {
    let (data_dir, stop) = (config.data_dir.clone(), supervisor.token());
    supervisor.spawn("data directory", async move {
        loop {
            let (data_dir, store) = (data_dir.clone(), store.clone());
            let check = move || store.check_directory().map_err(std::io::Error::other).and_then(|()| data_dir.check());
            let checking = async {
                time::next_tick(CHECK_INTERVAL).await;
                tokio::task::spawn_blocking(check).await
            };
            match stop.run_until_cancelled(checking).await {
                None => return Ok(()),
                Some(Ok(Err(error))) => return Err(error),
                Some(_) => {}
            }
        }
    });
}

/// Refuses a data directory whose names and sizes show that it is not what the operator has meant. Call it before
/// anything is written there: a new id would hide that the file with the old one is missing.
///
/// # Errors
/// [`BackupError`].
pub fn check(config: &Config) -> Result<(), BackupError> {
    match config.storage {
        StorageBackend::RocksDb => backup::check_data_dir(&config.data_dir, &config.admin.backups),
        StorageBackend::Memory => Ok(()),
    }
}

/// Does the rest before the store is opened. It reads all of a restored backup, so the ports are open meanwhile.
/// Returns whether the directory is such a backup.
///
/// # Errors
/// [`BackupError`].
pub async fn prepare(config: &Config, node: &NodeId) -> Result<FirstStart, BackupError> {
    if config.storage == StorageBackend::Memory {
        return Ok(FirstStart::NoList);
    }
    let data_dir = config.data_dir.clone();
    let backups = config.admin.backups.clone();
    let node = node.clone();
    let preparing = simulator::spawn_blocking(move || {
        private_files::restrict(&data_dir, &backups);
        let first_start = backup::accept_copy(data_dir.path()).map_err(|error| with_name(error, &data_dir))?;
        match first_start {
            FirstStart::NoList => {}
            FirstStart::Whole => tracing::warn!(
                "starting from a backup whose files all match their checksums: blobs that the node has got since the \
                 backup are gone, unless the store that the restore has replaced still has them"
            ),
            FirstStart::UsedSince => {
                tracing::warn!("deleted the list of a backup's files from the data directory: the store is newer");
            }
        }
        log_other_stores(&data_dir, &backups);
        note_node_id(&data_dir, &node);
        Ok::<_, BackupError>(first_start)
    });
    preparing.await.map_err(|_| StoreError::Stopped)?
}

/// Makes an error show the path that the operator knows.
fn with_name(mut error: BackupError, data_dir: &Directory) -> BackupError {
    if let BackupError::NotWhole { path, .. } | BackupError::File { path, .. } = &mut error {
        *path = data_dir.name_in(&path.to_string_lossy()).into();
    }
    error
}

/// Names the stores in the data directory that the node does not open. Backups, and the files that a restore has
/// replaced, are expected there unless the node is about to begin with an empty store.
fn log_other_stores(data_dir: &Path, backups: &Path) {
    let is_new = !data_dir.join(STORE).read_dir().is_ok_and(|mut files| files.next().is_some());
    let is_replaced = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(REPLACED));
    let found = backup::stores_in(data_dir, (!is_new).then_some(backups));
    for path in found.iter().filter(|path| is_new || !is_replaced(path)) {
        let which = if is_new { "a new, empty store" } else { "its own store" };
        tracing::warn!(
            path = %path.display(),
            "the data directory holds another store, and the node starts on {which}: to use the other, stop the node \
             and run `waystation restore BACKUP`"
        );
    }
}

/// Warns if the directory was last used under another node id, as a cloned volume is, and records the present one.
fn note_node_id(data_dir: &Directory, node: &NodeId) {
    let read = |name| {
        let bytes = file::read_up_to(&data_dir.join(name), MAX_ID_BYTES).ok()?;
        str::from_utf8(&bytes).ok()?.trim().parse::<NodeId>().ok()
    };
    let recorded = read(LAST_NODE_ID);
    if recorded.as_ref() == Some(node) {
        return;
    }
    let kept: Vec<_> = [P2P_KEY, RELAY_ID].into_iter().filter(|name| data_dir.join(name).exists()).collect();
    // Earlier releases kept only an id that they had made themselves.
    if let Some(last) = recorded.or_else(|| read(NODE_ID)).filter(|last| last != node && !kept.is_empty()) {
        tracing::warn!(
            %last, %node, files = ?kept,
            "the data directory was last used by another node, whose libp2p peer id and relay id this node keeps: if \
             it is a copy and that node still runs, stop this one and delete these files, so that it gets its own"
        );
    }
    if let Err(error) = data_dir.write_private(LAST_NODE_ID, ".last_node_id", node.as_str().as_bytes()) {
        tracing::warn!(%error, "cannot write {LAST_NODE_ID} in the data directory: check the disk");
    }
}
