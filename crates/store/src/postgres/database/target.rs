//! The database and schema that the configuration names: migrates them, and checks that this node can use them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::call::query;
use super::copy::{Instance, ObservedStore, Ownership};
use super::failure::{Failure, GRANT, Kind, REASSIGN};
use super::status::Report;
use crate::postgres::connect::{Connection, Connector};
use crate::postgres::schema::{OWNER_KEY, TABLES, VERSION, quoted, schema_sql};
use waystation_config::PostgresConfig;

/// The oldest PostgreSQL that the SQL is written for, as `server_version_num` has it.
const MIN_SERVER_VERSION: i32 = 150_000;

/// The time for which the server may be silent during a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// The time for a migration, including the wait for another node that runs it.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The checks are statements and not functions of the schema, so that a role which may not upgrade it has them too.
const COPY: &str = include_str!("../sql/checks/copy.sql");
const SERVER: &str = include_str!("../sql/checks/server.sql");
const SESSIONS: &str = include_str!("../sql/checks/sessions.sql");
const SUMMARY: &str = include_str!("../sql/checks/summary.sql");
const SYSTEM: &str = "SELECT system_identifier FROM pg_control_system()";

/// The name of a file of the log begins with its timeline. The control file has that only after the next checkpoint.
const TIMELINE: &str = "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint";

/// The commit does not wait for a standby: a server that was just promoted may have none, and must be read all the same.
const WRITE_OWNERSHIP: &str = "INSERT INTO {schema}.records AS r (key, value) \
    SELECT $1, $2 WHERE set_config('synchronous_commit', 'local', true) IS NOT NULL \
    ON CONFLICT (key) DO UPDATE SET value = excluded.value WHERE r.value = $3 RETURNING 1";

pub(super) struct Target {
    pub(super) connector: Connector,
    pub(super) name: String,
    /// The name of the schema in quotes.
    pub(super) schema: String,
    /// Whether the server has refused to show its sessions. It is asked again after a reconnect.
    hides_sessions: AtomicBool,
}

/// The row of the table `meta`.
struct Meta {
    store_id: String,
    version: i32,
}

impl Target {
    pub(super) fn new(config: &PostgresConfig) -> Result<Self, Failure> {
        let (connector, name) = (Connector::new(config)?, config.schema.clone());
        Ok(Self { connector, schema: quoted(&name), name, hides_sessions: AtomicBool::new(false) })
    }

    /// Makes the schema or brings it up to date, and checks the rights of the role.
    pub(super) async fn prepare(
        &self,
        connection: &Connection,
        found: Option<ObservedStore>,
    ) -> Result<ObservedStore, Failure> {
        check_server_version(connection).await?;
        let found = match found.filter(|found| self.check_schema(found).is_ok()) {
            Some(found) => found,
            None => {
                let sql = schema_sql(&self.name, None);
                let migrated = timeout(MIGRATION_TIMEOUT, connection.client().batch_execute(&sql)).await;
                migrated.map_err(|_| Failure::silent(MIGRATION_TIMEOUT))??;
                tracing::info!(schema = self.name, version = VERSION, "the schema in PostgreSQL is up to date");
                self.look(connection, None).await?
            }
        };
        self.check_schema(&found)?;
        self.check_rights(connection).await?;
        Ok(found)
    }

    /// Checks that the schema needs no migration.
    pub(super) fn check_schema(
        &self,
        ObservedStore { version, search_path, .. }: &ObservedStore,
    ) -> Result<(), Failure> {
        let cause = if *version < VERSION {
            format!("has gone back to version {version}")
        } else if *search_path != self.name {
            format!("was renamed, and its functions still use the tables of {}", search_path.escape_debug())
        } else {
            return Ok(());
        };
        let advice = format!("restart the node, or {GRANT}");
        Err(Failure::new(Kind::Refused, format!("the schema {} {cause}", self.name), &advice))
    }

    /// Describes the store of a server that the node may choose; `None` if the schema is absent or empty.
    pub(super) async fn find(&self, connection: &Connection) -> Result<Option<ObservedStore>, Failure> {
        self.hides_sessions.store(false, Ordering::Relaxed);
        match self.meta(connection).await {
            Err(failure) if failure.kind == Kind::NoSchema => Ok(None),
            meta => self.describe(connection, meta?, None).await.map(Some),
        }
    }

    /// Describes the store. This saves two statements if the server has the `expected` copy.
    pub(super) async fn look(
        &self,
        connection: &Connection,
        expected: Option<&Instance>,
    ) -> Result<ObservedStore, Failure> {
        self.describe(connection, self.meta(connection).await?, expected).await
    }

    async fn describe(
        &self,
        connection: &Connection,
        meta: Meta,
        expected: Option<&Instance>,
    ) -> Result<ObservedStore, Failure> {
        let row = self.row(connection, COPY, &[(&OWNER_KEY.as_bytes(), Type::BYTEA)]).await?;
        let (started, tables) = (row.try_get("started")?, row.try_get("tables")?);
        let mut instance = Instance { started, tables, system: 0, timeline: 0 };
        if let Some(expected) = expected.filter(|expected| expected.is(&instance)) {
            instance = expected.clone();
        } else {
            let number = |row: Option<Row>| row.map_or(Ok(0), |row| row.try_get::<_, i64>(0));
            instance.system = number(self.row_if_allowed(connection, SYSTEM).await?)?;
            instance.timeline = number(self.row_if_allowed(connection, TIMELINE).await?)?.try_into().unwrap_or(0);
        }
        let record: Option<Vec<u8>> = row.try_get("owner")?;
        let ownership = record.as_deref().map(serde_json::from_slice).transpose().map_err(|_| {
            Failure::new(
                Kind::Refused,
                format!("the schema {} has an invalid record of its cluster", self.name),
                REASSIGN,
            )
        })?;
        Ok(ObservedStore {
            store_id: meta.store_id,
            version: meta.version,
            search_path: row.try_get::<_, Option<_>>("search_path")?.unwrap_or_default(),
            instance,
            last_stamp: row.try_get("last_stamp")?,
            clock: row.try_get("clock")?,
            ownership: ownership.unwrap_or_default(),
            record,
        })
    }

    /// Replaces the ownership record, in the database and in `found`. Fails if another node has changed the record
    /// since `found` was read.
    pub(super) async fn write_ownership(
        &self,
        connection: &Connection,
        found: &mut ObservedStore,
        ownership: Ownership,
    ) -> Result<(), Failure> {
        let (key, record) =
            (OWNER_KEY.as_bytes(), serde_json::to_vec(&ownership).map_err(|_| Failure::malformed("owner"))?);
        let arguments = [(&key as _, Type::BYTEA), (&record as _, Type::BYTEA), (&found.record as _, Type::BYTEA)];
        if query(connection, &WRITE_OWNERSHIP.replace("{schema}", &self.schema), &arguments, CHECK_TIMEOUT)
            .await?
            .is_empty()
        {
            return Err(Failure::new(Kind::Conflict, "another node has changed the schema's owner", "try again"));
        }
        (found.ownership, found.record) = (ownership, Some(record));
        Ok(())
    }

    /// Asks for the state of the server. Fails if nothing can be written there.
    pub(super) async fn report(&self, connection: &Connection) -> Result<Report, Failure> {
        let server = self.row(connection, SERVER, &[(&TABLES.to_vec(), Type::TEXT_ARRAY)]).await?;
        let mut sessions = None;
        if !self.hides_sessions.load(Ordering::Relaxed) {
            sessions = self.row_if_allowed(connection, SESSIONS).await?;
            if sessions.is_none() && !self.hides_sessions.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "PostgreSQL hides its sessions, so this node sees neither standbys nor commits that wait for them: \
                     run GRANT EXECUTE ON FUNCTION pg_stat_get_activity, pg_stat_get_wal_senders, \
                     pg_get_replication_slots TO the node's role, and restart the node"
                );
            }
        }
        Report::read(&server, sessions.as_ref())
    }

    /// Runs all checks in one statement. Returns `None` if the server refuses it; the single checks then say why.
    pub(super) async fn summary(&self, connection: &Connection) -> Result<Option<Row>, Failure> {
        let sessions = if self.hides_sessions.load(Ordering::Relaxed) { "SELECT" } else { SESSIONS };
        let copy = COPY.replace("$1", &format!("'{OWNER_KEY}'"));
        let server = SERVER.replace("$1", &format!("ARRAY['{}']", TABLES.join("','")));
        let sql = SUMMARY.replace("{copy}", &copy).replace("{server}", &server).replace("{sessions}", sessions);
        self.row_if_allowed(connection, &sql).await
    }

    async fn row(
        &self,
        connection: &Connection,
        sql: &str,
        arguments: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Row, Failure> {
        let mut rows = query(connection, &sql.replace("{schema}", &self.schema), arguments, CHECK_TIMEOUT).await?;
        rows.pop().ok_or_else(|| Failure::malformed("status"))
    }

    /// Returns `None` if the server refuses the statement, as hardened servers and managed services may.
    async fn row_if_allowed(&self, connection: &Connection, sql: &str) -> Result<Option<Row>, Failure> {
        match self.row(connection, sql, &[]).await {
            Err(failure) if failure.kind.is_transient() => Err(failure),
            row => Ok(row.ok()),
        }
    }

    async fn meta(&self, connection: &Connection) -> Result<Meta, Failure> {
        let sql = format!("SELECT store_id, version, compatible_from FROM {}.meta", self.schema);
        let rows = query(connection, &sql, &[], CHECK_TIMEOUT).await?;
        let row = rows.first().ok_or_else(|| Failure::malformed("table meta"))?;
        let (version, compatible_from): (i32, i32) = (row.try_get(1)?, row.try_get(2)?);
        if compatible_from > VERSION {
            let cause = format!(
                "the schema {} has version {version}, which is too new for this release with version {VERSION}",
                self.name
            );
            return Err(Failure::new(Kind::Refused, cause, "run the release that upgraded it"));
        }
        Ok(Meta { store_id: row.try_get(0)?, version })
    }

    /// Names a missing right now, instead of at the first acknowledgment or sweep that needs it.
    async fn check_rights(&self, connection: &Connection) -> Result<(), Failure> {
        let sql = "SELECT current_user::text, privilege, name \
            FROM unnest($2) name, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege \
            WHERE NOT has_table_privilege($1 || '.' || name, privilege) LIMIT 1";
        let arguments = [(&self.schema as _, Type::TEXT), (&TABLES.to_vec() as _, Type::TEXT_ARRAY)];
        let rows = query(connection, sql, &arguments, CHECK_TIMEOUT).await?;
        let Some(row) = rows.first() else { return Ok(()) };
        let (role, right, table): (&str, &str, &str) = (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        let cause = format!("the role {role} lacks the right {right} on the table {}.{table}", self.name);
        Err(Failure::new(Kind::Refused, cause, GRANT))
    }
}

async fn check_server_version(connection: &Connection) -> Result<(), Failure> {
    let rows = query(connection, "SELECT current_setting('server_version_num')::integer", &[], CHECK_TIMEOUT).await?;
    let version: i32 = rows.first().ok_or_else(|| Failure::malformed("version"))?.try_get(0)?;
    if version < MIN_SERVER_VERSION {
        let cause = format!("the server has version {}", version / 10_000);
        return Err(Failure::new(Kind::Refused, cause, "use PostgreSQL 15 or later"));
    }
    Ok(())
}
