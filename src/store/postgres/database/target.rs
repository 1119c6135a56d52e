//! The database and schema that the configuration names: migrates them, and checks that this node can use them.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::types::Type;

use super::call::{Call, query};
use super::failure::{Failure, GRANT, Kind};
use super::status::Report;
use crate::config::PostgresConfig;
use crate::store::postgres::connect::{Connection, Connector};
use crate::store::postgres::schema::{TABLES, VERSION, quoted, schema_sql};

/// The oldest PostgreSQL that the SQL is written for, as `server_version_num` has it.
const MIN_SERVER_VERSION: i32 = 150_000;

/// The time for which the server may be silent during a check.
const PATIENCE: Duration = Duration::from_secs(4);

/// The time for a migration, including the wait for another node that runs it.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Target {
    pub(super) connector: Connector,
    name: String,
    /// The name of the schema in quotes.
    pub(super) schema: String,
}

/// The row of the table `meta`.
struct Meta {
    store_id: String,
    version: i32,
}

impl Target {
    pub(super) fn new(config: &PostgresConfig) -> Result<Self, Failure> {
        Ok(Self { connector: Connector::new(config)?, name: config.schema.clone(), schema: quoted(&config.schema) })
    }

    /// Brings the schema up to date, and checks the rights of the role. Returns the id of the store.
    pub(super) async fn prepare(&self, connection: &Connection) -> Result<String, Failure> {
        check_server_version(connection).await?;
        let meta = match self.meta(connection).await {
            Ok(meta) if meta.version >= VERSION => meta,
            Err(failure) if failure.kind != Kind::NoSchema => return Err(failure),
            Ok(_) | Err(_) => {
                let sql = schema_sql(&self.name, None);
                let migrated = timeout(MIGRATION_TIMEOUT, connection.client().batch_execute(&sql)).await;
                migrated.map_err(|_| Failure::silent(MIGRATION_TIMEOUT))??;
                tracing::info!(schema = self.name, version = VERSION, "the schema in PostgreSQL is up to date");
                self.meta(connection).await?
            }
        };
        self.check_rights(connection).await?;
        Ok(meta.store_id)
    }

    /// Checks that the connection leads to the store with this id, and that this release can use its schema.
    pub(super) async fn verify(&self, connection: &Connection, store_id: &str) -> Result<(), Failure> {
        let (Meta { store_id: found, version }, name) = (self.meta(connection).await?, &self.name);
        if found != store_id {
            let cause = format!("the schema {name} holds the store {found}, and this node began with {store_id}");
            let advice = "connect it to the former database, or restart it to use this one";
            return Err(Failure::new(Kind::Refused, cause, advice));
        }
        if version < VERSION {
            let cause = format!("the schema {name} has gone back to version {version}");
            return Err(Failure::new(Kind::Refused, cause, "restart the node, which upgrades it"));
        }
        Ok(())
    }

    /// Asks for the state of the server. Fails if nothing can be written there.
    pub(super) async fn report(&self, connection: &Connection) -> Result<Report, Failure> {
        let rows = Call::new("status_v1").run(connection, &self.schema, PATIENCE).await?;
        Report::read(rows.first().ok_or_else(|| Failure::malformed("status"))?)
    }

    async fn meta(&self, connection: &Connection) -> Result<Meta, Failure> {
        let sql = format!("SELECT store_id, version, compatible_from FROM {}.meta", self.schema);
        let rows = query(connection, &sql, &[], PATIENCE).await?;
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
        let rows = query(connection, sql, &arguments, PATIENCE).await?;
        let Some(row) = rows.first() else { return Ok(()) };
        let (role, right, table): (&str, &str, &str) = (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        let cause = format!("the role {role} lacks the right {right} on the table {}.{table}", self.name);
        Err(Failure::new(Kind::Refused, cause, GRANT))
    }
}

async fn check_server_version(connection: &Connection) -> Result<(), Failure> {
    let rows = query(connection, "SELECT current_setting('server_version_num')::integer", &[], PATIENCE).await?;
    let version: i32 = rows.first().ok_or_else(|| Failure::malformed("version"))?.try_get(0)?;
    if version < MIN_SERVER_VERSION {
        let cause = format!("the server has version {}", version / 10_000);
        return Err(Failure::new(Kind::Refused, cause, "use PostgreSQL 15 or later"));
    }
    Ok(())
}
