//! Opens the stores that the configuration selects. No module above this one knows which backend it has.

use std::path::PathBuf;
use std::sync::Arc;

use super::{StartError, last_database, open_files};
use waystation_config::{Config, StorageBackend};
use waystation_domain::ids::StoreId;
use waystation_observe::metrics::{Metrics, StoreMetrics};
use waystation_platform::directory::Directory;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::backup::{self, FirstStart};
use waystation_store::data_dir::STORE;
use waystation_store::{
    Durability, Mailboxes, MemoryMailboxes, MemoryRecords, Opening, PostgresStore, Records, RocksOptions, RocksStore,
    StoreError,
};

/// Memory for records when they are not kept on disk, in bytes.
const MEMORY_RECORDS: usize = 256 << 20;

/// The store for records and the one for mailboxes. With RocksDB or PostgreSQL both are one store.
#[derive(Clone)]
pub struct Stores {
    pub records: Arc<dyn Records>,
    pub mailboxes: Arc<dyn Mailboxes>,
    /// The records that no other node shares. Without a database, these are all.
    pub own_records: Arc<dyn Records>,
    /// The store on disk, if there is one. Beside a database it has `own_records` only, and what has yet to move in.
    pub disk: Option<Arc<RocksStore>>,
    /// Where the store on disk is, if there is one.
    pub folder: Option<StoreFolder>,
    /// The database, if there is one.
    pub database: Option<Arc<PostgresStore>>,
    /// The stores that restores have replaced, if the node may have yet to merge them.
    pub replaced: Vec<PathBuf>,
}

/// The folder of a store that outlives the process.
#[derive(Clone)]
pub struct StoreFolder {
    pub directory: Directory,
    /// What the node has found there.
    pub opening: Opening,
}

/// A store that a simulation gives a node in place of RocksDB.
pub struct SimulatedDisk {
    /// Its records.
    pub records: Arc<dyn Records>,
    /// Its blobs.
    pub mailboxes: Arc<dyn Mailboxes>,
    /// Whether the store is new.
    pub opening: Opening,
    /// Whether it is a backup.
    pub first_start: FirstStart,
}

impl Stores {
    pub fn simulated(config: &Config, SimulatedDisk { records, mailboxes, opening, .. }: SimulatedDisk) -> Self {
        let folder = StoreFolder { directory: config.data_dir.clone(), opening };
        let folder = (config.storage == StorageBackend::RocksDb).then_some(folder);
        Self {
            own_records: records.clone(),
            records,
            mailboxes,
            disk: None,
            folder,
            database: None,
            replaced: Vec::new(),
        }
    }

    /// Opens the node's own store on a blocking thread: an upgrade, or a long write-ahead log to replay, may take a
    /// while. Then connects to the database, if there is one.
    pub async fn open(config: &Config, metrics: &Metrics, supervisor: &Supervisor) -> Result<Self, StartError> {
        let opening = tokio::task::spawn_blocking({
            let config = config.clone();
            let metrics = metrics.store.clone();
            move || Self::open_own(&config, &metrics)
        });
        let mut own = opening.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        if own.disk.is_some() {
            own.replaced = backup::unmerged_stores(&config.data_dir)?;
        }
        let Some(postgres) = &config.postgres else { return Ok(own) };
        let tenant = last_database::tenant(config)?;
        let database = Arc::new(PostgresStore::open_for(tenant, postgres, metrics.postgres.clone(), supervisor).await?);
        Ok(Self { records: database.clone(), mailboxes: database.clone(), database: Some(database), ..own })
    }

    fn open_own(config: &Config, metrics: &StoreMetrics) -> Result<Self, StoreError> {
        let (records, mailboxes, disk): (Arc<dyn Records>, Arc<dyn Mailboxes>, _) = match config.storage {
            StorageBackend::Memory => {
                (Arc::new(MemoryRecords::new(MEMORY_RECORDS)), Arc::new(MemoryMailboxes::default()), None)
            }
            StorageBackend::RocksDb => {
                let directory = config.data_dir.find(&config.data_dir.join(STORE));
                let options =
                    RocksOptions { open_files: open_files::store_limit(), ..RocksOptions::from(&config.rocksdb) };
                let store = Arc::new(RocksStore::open_in(&directory, options, metrics.clone())?);
                (store.clone(), store.clone(), Some(store))
            }
        };
        let folder = |disk: &RocksStore| StoreFolder { directory: disk.directory().clone(), opening: disk.opening() };
        let folder = disk.as_deref().map(folder);
        Ok(Self {
            own_records: records.clone(),
            records,
            mailboxes,
            disk,
            folder,
            database: None,
            replaced: Vec::new(),
        })
    }

    /// The id of the store, if nodes share it.
    pub fn shared_id(&self) -> Result<Option<StoreId>, StartError> {
        let id = self.database.as_ref().map(|database| database.id().parse::<StoreId>());
        id.transpose().map_err(|error| StartError::Names(error.to_string()))
    }

    /// The backend, as `RELAY_STORAGE_BACKEND` names it.
    pub fn backend(&self) -> &'static str {
        match (&self.database, &self.disk) {
            (Some(_), _) => "postgres",
            (None, Some(_)) => "rocksdb",
            (None, None) => "memory",
        }
    }

    /// The durability in effect.
    pub fn durability(&self) -> Durability {
        match (&self.database, &self.disk) {
            (Some(database), _) => database.status().borrow().durability,
            (None, Some(_)) => Durability::Local,
            (None, None) => Durability::None,
        }
    }

    /// The store on disk if it has the blobs, or else the reason why the node makes no backups.
    pub fn blobs_on_disk(&self) -> Result<Arc<RocksStore>, &'static str> {
        match (&self.database, &self.disk) {
            (Some(_), _) => Err("this node keeps blobs and records in PostgreSQL: use the backups of the database"),
            (None, Some(disk)) => Ok(disk.clone()),
            (None, None) => Err("this node keeps nothing on disk (RELAY_STORAGE_BACKEND)"),
        }
    }
}
