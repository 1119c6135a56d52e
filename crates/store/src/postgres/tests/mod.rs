//! Tests of all that the contract suite leaves out, with real servers.

mod costs;
mod entries;
mod outages;
mod rented;
mod schemas;
mod standbys;
mod supervision;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::SimpleQueryMessage;
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, set_default};

use super::{Connection, Connector, PostgresStore};
use crate::{Mailboxes, Moment, NewBlob, Put, StoreError};
use waystation_config::PostgresConfig;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation_observe::metrics::{PostgresMetrics, Reason};
use waystation_testing::postgres::{NAME, Server, new_schema};

const AT: Moment = Moment { now: Millis(1_000), horizon: Millis(0) };

/// The longest wait for something that must happen.
const TIMEOUT: Duration = Duration::from_secs(60);

fn config(url: &str, schema: &str) -> PostgresConfig {
    PostgresConfig { url: url.parse().unwrap(), schema: schema.to_owned(), connections: 8 }
}

/// The message with which a store refuses to open.
async fn refusal(url: &str, schema: &str) -> String {
    let opened = PostgresStore::open(&config(url, schema), PostgresMetrics::default()).await;
    let message = opened.err().expect("it has opened").to_string();
    assert!(!message.contains('\n'), "{message}");
    message
}

/// An open store, and its metrics.
struct Node {
    store: Arc<PostgresStore>,
    metrics: PostgresMetrics,
    schema: String,
}

impl Node {
    async fn start(server: &Server) -> Self {
        Self::open(&server.url(), &new_schema()).await
    }

    async fn open(url: &str, schema: &str) -> Self {
        let metrics = PostgresMetrics::default();
        let store = Arc::new(PostgresStore::open(&config(url, schema), metrics.clone()).await.unwrap());
        Self { store, metrics, schema: schema.to_owned() }
    }

    async fn put(&self, id: usize) -> Result<Put, StoreError> {
        self.store.put(blob(id), Quota::UNLIMITED, AT).await
    }

    fn spawn_put(&self, id: usize) -> JoinHandle<Result<Put, StoreError>> {
        let store = self.store.clone();
        tokio::spawn(async move { store.put(blob(id), Quota::UNLIMITED, AT).await })
    }

    async fn assert_stores(&self, id: usize) {
        let put = self.put(id).await;
        assert!(matches!(put, Ok(Put::Stored(_))), "{put:?}");
    }

    async fn wait_until_up(&self, is_up: bool) {
        until(async || self.metrics.up.get() == i64::from(is_up)).await;
    }

    fn failures(&self, reason: &'static str) -> u64 {
        self.metrics.failures.get_or_create(&Reason { reason }).get()
    }
}

fn mailbox() -> MailboxKey {
    MailboxKey::blobs("m")
}

fn message(id: usize) -> MessageKey {
    MessageKey::of("sender", "m", &id.to_string())
}

fn blob(id: usize) -> NewBlob {
    let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::from_static(b"body"));
    NewBlob {
        mailbox: mailbox(),
        message: message(id),
        rank: 0,
        from: SenderKey([1; 16]),
        header,
        receipt,
        body,
        lifetime: None,
    }
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, polling).await.expect("the condition does not come true");
}

/// A session of the superuser. Unlike [`Server::sql`] it starts no process, so it acts well within a node's deadlines.
struct Admin(Connection);

impl Admin {
    async fn of(server: &Server) -> Self {
        let url =
            format!("postgres://postgres@/{NAME}?host={}&port={}", server.socket_folder().display(), server.port());
        Self(Connector::new(&config(&url, "none")).unwrap().connect().await.unwrap())
    }

    /// Runs statements, and returns the first column with a line for each row.
    async fn sql(&self, sql: &str) -> String {
        let messages = self.0.client().simple_query(sql).await.unwrap();
        let values = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default()),
            _ => None,
        });
        values.collect::<Vec<_>>().join("\n")
    }

    async fn wait_for(&self, query: &str, expected: &str) {
        until(async || self.sql(query).await == expected).await;
    }

    async fn set(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'")).await;
        self.sql("SELECT pg_reload_conf()").await;
        self.wait_for(&format!("SHOW {name}"), value).await;
    }
}

/// The lines that the tasks of this thread log.
struct Log {
    text: Text,
    _default: DefaultGuard,
    /// With one dispatcher only, `tracing` would let the thread of another test decide that a line is never logged.
    _second: Dispatch,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn capture() -> Self {
        let (text, second) = (Text::default(), Dispatch::new(tracing_subscriber::registry()));
        let writer = text.clone();
        let default = set_default(tracing_subscriber::fmt().with_writer(move || writer.clone()).finish());
        Self { text, _default: default, _second: second }
    }

    fn lines_with(&self, part: &str) -> usize {
        String::from_utf8_lossy(&self.text.0.lock()).lines().filter(|line| line.contains(part)).count()
    }
}
