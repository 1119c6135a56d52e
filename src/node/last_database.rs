//! The file in which a node remembers its database, so that its next start notices if the URL leads to a different one.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{StartError, settings};
use waystation_config::{Config, StorageBackend};
use waystation_platform::file;
use waystation_store::data_dir::LAST_DATABASE;
use waystation_store::{LastUse, PostgresStore, Tenant};

/// Most bytes that are read of the file.
const MAX_FILE_BYTES: u64 = 4096;

/// Returns the node's cluster and its last use of a database, by which the store decides whether the node may open it.
pub fn tenant(config: &Config) -> Result<Tenant, StartError> {
    let (secret, cluster) = (settings::cluster_secret(config)?, &config.cluster.cluster_id);
    let secrets = [Some(&secret), secret.secondary()].into_iter().flatten();
    let fingerprints = secrets.map(|secret| secret.fingerprint(cluster)).collect::<Result<_, _>>()?;
    let read = file::read_up_to(&config.data_dir.join(LAST_DATABASE), MAX_FILE_BYTES);
    let last_use = match read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot read {LAST_DATABASE} in the data directory: starting as a new node would");
            None
        }
        last_use => last_use.ok(),
    };
    Ok(Tenant { cluster: cluster.to_string(), fingerprints, last_use })
}

/// Deletes the file if the node now keeps its data on its own disk, so that it may later move into any database.
pub fn forget(config: &Config) {
    if config.storage == StorageBackend::RocksDb {
        // Most nodes have no such file.
        std::fs::remove_file(config.data_dir.join(LAST_DATABASE)).ok();
    }
}

/// Deletes the file of a node that has been evacuated. Such a node may use any database, because it leaves no data
/// behind that only it could reach.
pub async fn release(data_dir: PathBuf) {
    let remove = move || std::fs::remove_file(data_dir.join(LAST_DATABASE));
    if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {LAST_DATABASE} in the data directory: check the disk");
    }
}

/// Rewrites the file whenever the store or its term changes.
pub async fn remember(database: Arc<PostgresStore>, data_dir: PathBuf) {
    let (mut copy_state, mut kept) = (database.copy_state(), None::<LastUse>);
    while copy_state
        .wait_for(|copy_state| copy_state.as_ref().map(|(_, last_use)| last_use) != kept.as_ref())
        .await
        .is_ok()
    {
        kept = save(&database, data_dir.clone()).await;
    }
}

/// Writes the file and returns its contents; `None` if the node has not chosen a copy of its store yet.
pub async fn save(database: &PostgresStore, data_dir: PathBuf) -> Option<LastUse> {
    let (_, last_use) = database.copy_state().borrow().clone()?;
    let bytes = serde_json::to_vec(&last_use);
    let write = move || file::write_private(&data_dir, LAST_DATABASE, &format!(".{LAST_DATABASE}"), &bytes?);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, "cannot write {LAST_DATABASE} in the data directory: check the disk");
    }
    Some(last_use)
}
