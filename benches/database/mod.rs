//! A PostgreSQL server of the benchmark's own: its CPU time, and statements that bypass the store.

use waystation_testing::postgres as server;

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use anyhow::Context;
use futures::future::try_join_all;
use tokio_postgres::types::Type;
use waystation::config::PostgresConfig;
use waystation::observe::metrics::PostgresMetrics;
use waystation::store::{Connection, Connector, NewBlob, PostgresStore};

/// The data fits into the buffers, and neither a checkpoint nor vacuum runs during one side of a comparison only.
const SETTINGS: [(&str, &str); 4] =
    [("shared_buffers", "2GB"), ("max_wal_size", "32GB"), ("checkpoint_timeout", "1d"), ("autovacuum", "off")];

/// The server, with `fsync` on.
pub struct Database(server::Server);

/// The cost of one item of a load.
#[derive(Clone, Copy)]
pub struct Cost {
    /// CPU time of the server.
    pub cpu_us: f64,
    pub per_second: f64,
}

impl Database {
    pub fn start() -> Self {
        let server = server::Server::start(&SETTINGS);
        server.sql(&format!(
            "SET ROLE {}; \
             CREATE TABLE bare (mailbox bytea, message bigint, body bytea, PRIMARY KEY (mailbox, message)); \
             ALTER TABLE bare ALTER body SET STORAGE EXTERNAL",
            server::NAME
        ));
        Self(server)
    }

    pub fn url(&self) -> String {
        self.0.url()
    }

    pub fn sql(&self, sql: &str) -> String {
        self.0.sql(sql)
    }

    /// With three connections, a store has one for writes and one for reads.
    fn config(&self, schema: &str) -> anyhow::Result<PostgresConfig> {
        Ok(PostgresConfig { url: self.url().parse()?, schema: schema.to_owned(), connections: 3 })
    }

    /// Opens the store in a schema that many times.
    pub async fn stores(&self, schema: &str, count: usize) -> anyhow::Result<Vec<PostgresStore>> {
        let config = self.config(schema)?;
        Ok(try_join_all((0..count).map(|_| PostgresStore::open(&config, PostgresMetrics::default()))).await?)
    }

    pub async fn connections(&self, count: usize) -> anyhow::Result<Vec<Connection>> {
        let connector = Connector::new(&self.config("public")?)?;
        Ok(try_join_all((0..count).map(|_| connector.connect())).await?)
    }

    /// Runs a load of so many items.
    pub async fn measure(&self, items: usize, load: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<Cost> {
        let (before, begun) = (self.cpu_ns()?, Instant::now());
        load.await?;
        let per_second = items as f64 / begun.elapsed().as_secs_f64();
        let since = |(pid, now): (&String, &u64)| now - before.get(pid).unwrap_or(&0);
        let cpu_ns: u64 = self.cpu_ns()?.iter().map(since).sum();
        Ok(Cost { cpu_us: cpu_ns as f64 / 1e3 / items as f64, per_second })
    }

    /// The CPU time of each process of the server.
    fn cpu_ns(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let of = |pid: String| {
            let time = fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?.split(' ').next()?.parse().ok()?;
            Some((pid, time))
        };
        let is_child = |pid: &String| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status.contains(&format!("\nPPid:\t{}\n", self.0.pid()))
        };
        let all = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let times: BTreeMap<_, _> = all.filter(is_child).filter_map(of).collect();
        Some(times).filter(|times| !times.is_empty()).context("/proc shows no CPU time of the server")
    }
}

/// The mailboxes, messages and bodies of blobs.
fn columns(blobs: &[NewBlob]) -> (Vec<&[u8]>, Vec<i64>, Vec<&[u8]>) {
    let message = |blob: &NewBlob| i64::from_be_bytes(blob.message.to_bytes());
    let (mailboxes, bodies) = blobs.iter().map(|blob| (&blob.mailbox.0[..], &blob.body[..])).unzip();
    (mailboxes, blobs.iter().map(message).collect(), bodies)
}

/// Inserts blobs into a table that has only a primary key.
pub async fn insert_bare(connection: &Connection, blobs: &[NewBlob]) -> anyhow::Result<()> {
    let (mailboxes, messages, bodies) = columns(blobs);
    let arguments =
        [(&mailboxes as _, Type::BYTEA_ARRAY), (&messages as _, Type::INT8_ARRAY), (&bodies as _, Type::BYTEA_ARRAY)];
    connection.client().query_typed("INSERT INTO bare SELECT * FROM unnest($1, $2, $3)", &arguments).await?;
    Ok(())
}

/// Returns a statement for [`put_directly`]: it calls the function that stores blobs, as this writer.
pub fn put_statement(schema: &str, store_id: &str, writer: usize, like: &NewBlob) -> String {
    let all = |value: &str| format!("array_fill({value}, ARRAY[cardinality($1)])");
    let bytes = |bytes: &[u8]| all(&format!("'\\x{}'::bytea", hex::encode(bytes)));
    let (zero, charge, unlimited) = (all("0::bigint"), all(&like.body.len().to_string()), all(&i64::MAX.to_string()));
    let (sender, header, receipt) = (bytes(&like.from.0), bytes(&like.header), bytes(&like.receipt));
    format!(
        "SELECT * FROM {schema}.put_v1('{store_id}', {writer}, 2, $1, $2, {zero}, {sender}, {charge}, {header}, \
         {receipt}, $3, '{{}}', NULL, NULL, NULL, {limits}, {now}, {zero}, {reclaim})",
        limits = [&*unlimited; 7].join(", "),
        now = all("1::bigint"),
        reclaim = all("true"),
    )
}

pub async fn put_directly(connection: &Connection, statement: &str, blobs: &[NewBlob]) -> anyhow::Result<()> {
    let (mailboxes, messages, bodies) = columns(blobs);
    let arguments =
        [(&mailboxes as _, Type::BYTEA_ARRAY), (&messages as _, Type::INT8_ARRAY), (&bodies as _, Type::BYTEA_ARRAY)];
    let rows = connection.client().query_typed(statement, &arguments).await?;
    anyhow::ensure!(rows.iter().all(|row| row.get::<_, &str>(0) == "stored"), "not everything was stored");
    Ok(())
}
