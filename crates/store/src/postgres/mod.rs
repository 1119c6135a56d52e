//! The store in PostgreSQL, which all nodes of a cluster share.
//!
//! The rules of the mailboxes are written a second time here, as functions in `sql/`, because a put has to check and
//! change several tables in one round trip. The contract suite keeps both equal.
//!
//! | file | holds |
//! |---|---|
//! | `sql/` | tables and functions, in numbered migrations; the statements of the monitor |
//! | `schema` | joins them into the script that nodes run and a command prints |
//! | `connect` | opens a connection as the URL says |
//! | `database` | queues, batches, retries and outages; the monitor; which cluster and which copy |
//! | `requests` | arguments and answers of the calls that are sent in batches |
//! | `mailboxes`, `records` | implement [`Mailboxes`](super::Mailboxes) and [`Records`](super::Records) |
//! | `sweeps` | sweeps and purges, in steps |
//! | `moves` | the rows of blobs and entries that move between stores |

mod connect;
mod database;
mod mailboxes;
mod moves;
mod records;
mod requests;
mod schema;
mod sweeps;
#[cfg(test)]
mod tests;

use futures::future::BoxFuture;
use tokio::sync::watch;

use self::database::Database;
use self::sweeps::Progress;
use super::StoreError;
use super::clock_check::ClockCheck;
use waystation_config::PostgresConfig;
use waystation_observe::metrics::PostgresMetrics;
use waystation_runtime::supervisor::Supervisor;

pub use connect::{ConnectError, Connection, Connector};
pub use database::{CopyInUse, Durability, LastUse, Neighbours, PostgresStatus, Tenant};
pub use schema::{reassign_sql, schema_sql};

/// Mailboxes and records in one schema of a database. Any number of processes may have it open.
///
/// Dropping it ends its tasks, once they have sent the writes that wait.
pub struct PostgresStore {
    database: Database,
    progress: Progress,
    clock_check: ClockCheck,
}

impl PostgresStore {
    /// Connects, creates or upgrades the schema, and checks that this node can use it. Waits up to 30 seconds for a
    /// database that is down. This is for tests and tools: it does not check which cluster the store belongs to, and
    /// nothing reports a failure of the store's tasks. Nodes call [`Self::open_for`].
    ///
    /// # Errors
    /// [`StoreError::Postgres`], which names the cause in one line.
    pub async fn open(config: &PostgresConfig, metrics: PostgresMetrics) -> Result<Self, StoreError> {
        Ok(Self::of(Database::open(config, None, metrics, &Supervisor::new()).await?))
    }

    /// Opens the store for a node, and records the node's cluster in it. If one of the store's tasks fails,
    /// `supervisor` stops the node.
    ///
    /// # Errors
    /// As [`Self::open`], and if the store belongs to another cluster, or is not the one that the node has used.
    pub fn open_for<'a>(
        tenant: Tenant,
        config: &'a PostgresConfig,
        metrics: PostgresMetrics,
        supervisor: &'a Supervisor,
    ) -> BoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move { Ok(Self::of(Database::open(config, Some(tenant), metrics, supervisor).await?)) })
    }

    fn of(database: Database) -> Self {
        Self { database, progress: Progress::default(), clock_check: ClockCheck::default() }
    }

    /// Watches the state that the node must gossip about its copy of the store, and the state that it must save for its
    /// next run.
    #[must_use]
    pub fn copy_state(&self) -> watch::Receiver<Option<(CopyInUse, LastUse)>> {
        self.database.copy_state()
    }

    /// Whether the node has started on a restored copy of the store, which may lack the latest changes.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.database.is_restored()
    }

    /// Since when the checks, one each second, have found the same usage; `None` if that is unknown.
    #[must_use]
    pub fn unchanged_since(&self) -> Option<tokio::time::Instant> {
        self.database.unchanged_since()
    }

    /// Gives the store the gossip of its other nodes, so that it can refuse a copy that they have abandoned.
    pub fn set_neighbours(&self, neighbours: Neighbours) {
        self.database.set_neighbours(neighbours);
    }

    /// Asks the other hosts of the URL, and returns one that accepts writes to another copy of the store.
    pub async fn other_primary(&self) -> Option<String> {
        self.database.other_primary().await
    }

    /// The id that the database keeps for this store: `pg-` and 16 random hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> &str {
        self.database.store_id()
    }

    /// Why the database cannot be used for writes, and what to do; `None` while it can, and while calls still wait for a
    /// failover.
    #[must_use]
    pub fn outage(&self) -> Option<String> {
        self.database.outage()
    }

    /// The durability in effect, and how often the database has recovered.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<PostgresStatus> {
        self.database.status()
    }
}
