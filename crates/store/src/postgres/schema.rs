//! The SQL that creates and upgrades the schema. Nodes run it at their start, and a command prints it for those whose
//! role may not.
//!
//! A migration that was released never changes. A new one only adds: tables, columns with defaults, and functions with
//! a new version in their names. So nodes of the release before go on while the first new one starts.

use waystation_domain::digest;

/// The table that holds the version of the schema.
const META: &str = include_str!("sql/meta.sql");

/// Repairs the functions of a schema that was renamed.
const SEARCH_PATH: &str = include_str!("sql/search_path.sql");

/// The key of the record that names the store's cluster. Evacuations leave records of this kind where they are.
pub(super) const OWNER_KEY: &str = "lease/owner";

/// The files of each migration.
const MIGRATIONS: [&[&str]; 1] = [&[
    include_str!("sql/0001/01_tables.sql"),
    include_str!("sql/0001/02_lookups.sql"),
    include_str!("sql/0001/03_batches.sql"),
    include_str!("sql/0001/04_puts.sql"),
    include_str!("sql/0001/05_acks.sql"),
    include_str!("sql/0001/06_moves.sql"),
    include_str!("sql/0001/07_sweeps.sql"),
    include_str!("sql/0001/08_reads.sql"),
    include_str!("sql/0001/09_records.sql"),
    include_str!("sql/0001/10_status.sql"),
    include_str!("sql/0001/11_settings.sql"),
]];

/// The number of the last migration.
pub(super) const VERSION: i32 = MIGRATIONS.len() as i32;

/// The tables that nodes change. They only read `meta`.
pub(super) const TABLES: [&str; 6] = ["blobs", "tombstones", "mailboxes", "senders", "writers", "records"];

/// Returns the SQL that brings `schema` up to date, whether it is absent, empty, older or current. It is one
/// transaction, and several sessions may run it at once. With a `role`, it also grants that role all that a node needs.
#[must_use]
pub fn schema_sql(schema: &str, role: Option<&str>) -> String {
    let name = quoted(schema);
    let [a, b, c, d, e, f, g, h, ..] = digest(&[b"migration", schema.as_bytes()]);
    let lock = i64::from_be_bytes([a & 0x7f, b, c, d, e, f, g, h]);
    let mut sql = format!(
        "-- Creates or upgrades the store of Waystation. Running it again changes nothing.\n\
         BEGIN ISOLATION LEVEL READ COMMITTED;\n\
         SET LOCAL client_min_messages = warning;\n\
         SET LOCAL search_path = {name}, pg_temp;\n\n\
         DO $schema$ BEGIN\n\
         \x20   PERFORM pg_advisory_xact_lock({lock});\n\
         \x20   -- IF NOT EXISTS would need the right to create schemas even if this one exists.\n\
         \x20   IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{literal}') THEN\n\
         \x20       CREATE SCHEMA {name};\n\
         \x20   END IF;\n\
         \x20   IF current_setting('synchronous_commit') = 'off' THEN\n\
         \x20       SET LOCAL synchronous_commit = on;\n\
         \x20   END IF;\n\
         END $schema$;\n\n\
         {META}\n{SEARCH_PATH}",
        literal = schema.replace('\'', "''"),
    );
    for (version, files) in (1..).zip(MIGRATIONS) {
        sql += &format!(
            "\nDO $migration$ BEGIN IF (SELECT version FROM meta) < {version} THEN\n\n{}\n\
             UPDATE meta SET version = {version};\nEND IF; END $migration$;\n",
            files.join("\n")
        );
    }
    if let Some(role) = role.map(quoted) {
        sql += &format!(
            "\nGRANT USAGE ON SCHEMA {name} TO {role};\n\
             GRANT SELECT ON meta TO {role};\n\
             GRANT SELECT, INSERT, UPDATE, DELETE ON {} TO {role};\n\
             GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA {name} TO {role};\n",
            TABLES.join(", ")
        );
    }
    sql + "\nCOMMIT;\n"
}

/// Returns the SQL that frees `schema` for the next cluster that starts on it, and has that cluster's nodes accept it
/// whichever store or copy they used before. Nodes that are using the schema take it back at once.
#[must_use]
pub fn reassign_sql(schema: &str) -> String {
    format!(
        "-- Gives the store to the next cluster that starts on it.\n\
         INSERT INTO {}.records (key, value) VALUES ('{OWNER_KEY}', convert_to(\n\
         \x20   json_build_object('assigned', (extract(epoch FROM clock_timestamp()) * 1000)::bigint)::text, 'UTF8'\n\
         )) ON CONFLICT (key) DO UPDATE SET value = excluded.value;\n",
        quoted(schema)
    )
}

/// A name as an identifier of SQL.
pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
