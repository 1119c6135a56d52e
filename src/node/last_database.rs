//! The file in which a node remembers its database, so that its next start notices if the settings lead to a different
//! one, or to none.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{StartError, settings};
use waystation_cluster::Cluster;
use waystation_config::{Config, StorageBackend};
use waystation_domain::ids::StoreId;
use waystation_platform::directory::Directory;
use waystation_platform::file;
use waystation_store::data_dir::LAST_DATABASE;
use waystation_store::{LastUse, PostgresStore, Tenant};

/// Most bytes that are read of the file.
const MAX_FILE_BYTES: u64 = 4096;

/// How long a node that leaves its database waits for gossip from a node of that database, and the time between two
/// checks. A node without seeds has to be found by the others.
const GOSSIP_TIME: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(50);

/// Returns the node's cluster and its last use of a database, by which the store decides whether the node may open it.
pub fn tenant(config: &Config) -> Result<Tenant, StartError> {
    let (secret, cluster) = (settings::cluster_secret(config)?, &config.cluster.cluster_id);
    let secrets = [Some(&secret), secret.secondary()].into_iter().flatten();
    let fingerprints = secrets.map(|secret| secret.fingerprint(cluster)).collect::<Result<_, _>>()?;
    let last_use = match read(config) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot read {LAST_DATABASE} in the data directory: starting as a new node would");
            None
        }
        last_use => last_use.ok(),
    };
    Ok(Tenant { cluster: cluster.to_string(), fingerprints, last_use })
}

fn read(config: &Config) -> io::Result<LastUse> {
    Ok(serde_json::from_slice(&file::read_up_to(&config.data_dir.join(LAST_DATABASE), MAX_FILE_BYTES)?)?)
}

/// The database of a node's last run, which its settings no longer select.
pub struct LeftDatabase {
    data_dir: Directory,
    /// `None` if the file is damaged.
    store: Option<StoreId>,
}

impl LeftDatabase {
    /// Returns `None` unless the node now keeps its data on its own disk, and was not evacuated from its database.
    pub fn find(config: &Config) -> Option<Self> {
        let is_on_disk = config.storage == StorageBackend::RocksDb && config.postgres.is_none();
        (is_on_disk && config.data_dir.join(LAST_DATABASE).exists()).then(|| Self {
            data_dir: config.data_dir.clone(),
            store: read(config).ok().and_then(|last_use| last_use.store_id.parse().ok()),
        })
    }

    /// Waits until the node has copied the key bindings while another node serves the database's blobs, and then
    /// deletes the file. Call this before the node may declare its empty store complete.
    ///
    /// # Errors
    /// [`StartError::LeftDatabase`] if no node uses the database.
    pub async fn leave(&self, cluster: &Cluster) -> Result<(), StartError> {
        tracing::info!("this node has used a database, and serves from its disk only while another node uses that one");
        cluster.claims.distrust().await;
        let mut deadline = Instant::now() + GOSSIP_TIME;
        while Instant::now() < deadline {
            if self.store.as_ref().is_some_and(|store| cluster.nodes().node_of(store).is_some()) {
                if !cluster.claims.is_new().await {
                    release(self.data_dir.clone()).await;
                    return Ok(());
                }
                deadline = Instant::now() + GOSSIP_TIME;
            }
            sleep(INTERVAL).await;
        }
        Err(StartError::LeftDatabase { file: self.data_dir.join(LAST_DATABASE) })
    }
}

/// Deletes the file of a node that has been evacuated, or has left its database to others. Such a node may use any
/// store, because it leaves no data behind that only it could reach.
pub async fn release(data_dir: Directory) {
    let remove = move || data_dir.check().and_then(|()| std::fs::remove_file(data_dir.path().join(LAST_DATABASE)));
    if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {LAST_DATABASE} in the data directory: check the disk");
    }
}

/// Rewrites the file whenever the store or its term changes.
pub async fn remember(database: Arc<PostgresStore>, data_dir: Directory) {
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
pub async fn save(database: &PostgresStore, data_dir: Directory) -> Option<LastUse> {
    let (_, last_use) = database.copy_state().borrow().clone()?;
    let bytes = serde_json::to_vec(&last_use);
    let write = move || data_dir.write_private(LAST_DATABASE, &format!(".{LAST_DATABASE}"), &bytes?);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, "cannot write {LAST_DATABASE} in the data directory: check the disk");
    }
    Some(last_use)
}
