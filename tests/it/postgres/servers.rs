//! A node works with, and reports correctly on, servers that are hardened, have logical subscribers, or also serve
//! other applications.

use waystation::config::{Config, PostgresConfig};
use waystation::observe::metrics::Metrics;
use waystation::store::{Connector, Durability, PostgresStore};

use super::machine::{Machine, has, kill, store};
use crate::support::postgres::{NAME, Server};
use crate::support::until;

fn config(url: &str) -> PostgresConfig {
    Config::from_pairs([("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", url)]).unwrap().postgres.unwrap()
}

/// Opens a store on the server, and returns the durability that the store detects.
async fn durability(server: &Server) -> Durability {
    let store = PostgresStore::open(&config(&server.url()), Metrics::new().postgres.clone()).await.unwrap();
    store.status().borrow().durability
}

/// Returns the connection string with which the superuser connects to `database`.
fn as_superuser(server: &Server, database: &str) -> String {
    format!("host={} port={} user=postgres dbname={database}", server.socket_folder().display(), server.port())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_transaction_that_has_written_in_another_database_counts_as_an_old_snapshot() {
    let (server, metrics) = (Server::start(&[]), Metrics::new());
    let _store = PostgresStore::open(&config(&server.url()), metrics.postgres.clone()).await.unwrap();
    let other = Connector::new(&config(&as_superuser(&server, "postgres"))).unwrap().connect().await.unwrap();
    other.client().batch_execute("BEGIN; CREATE TABLE orders ()").await.unwrap();
    until("the metric shows it", || metrics.postgres.oldest_snapshot_seconds.get() > 0).await;
    other.client().batch_execute("COMMIT").await.unwrap();
    until("the metric forgets it", || metrics.postgres.oldest_snapshot_seconds.get() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_logical_subscriber_is_no_standby() {
    let (server, subscriber) = (Server::start(&[("wal_level", "logical")]), Server::start(&[]));
    server.sql("CREATE PUBLICATION changes");
    subscriber
        .sql(&format!("CREATE SUBSCRIPTION reports CONNECTION '{}' PUBLICATION changes", as_superuser(&server, NAME)));
    server.wait_for("SELECT state FROM pg_stat_replication", "streaming");
    assert_eq!(durability(&server).await, Durability::Local);
    let standby = server.standby();
    for (names, expected) in [
        ("*".to_owned(), Durability::Asynchronous),
        (format!("ANY 1 (Reports, {})", standby.name()), Durability::Asynchronous),
        (standby.name(), Durability::Synchronous),
    ] {
        server.set("synchronous_standby_names", &names);
        assert_eq!(durability(&server).await, expected, "{names}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_runs_on_a_server_that_hides_its_sessions_and_its_identity() {
    let (server, machine) = (Server::start(&[]), Machine::new());
    let _standby = server.standby();
    server.sql("REVOKE SELECT ON pg_stat_activity, pg_replication_slots, pg_prepared_xacts, pg_database FROM PUBLIC");
    assert_eq!(durability(&server).await, Durability::Asynchronous);

    server.sql("REVOKE EXECUTE ON FUNCTION pg_stat_get_activity, pg_control_system, pg_current_wal_lsn FROM PUBLIC");
    let node = machine.start(&server.url(), &[]).await;
    store(&node, "before").await;
    server.restart();
    store(&node, "after").await;
    has(&node, &["before", "after"]).await;
    kill(node).await;

    let warning = machine.says(&server.url(), &[], "hides its sessions").await;
    let grant = &warning[warning.find("GRANT").unwrap()..warning.find(" TO ").unwrap()];
    server.sql(&format!("{grant} TO {NAME}"));
    server.wait_for("SELECT state FROM pg_stat_replication", "streaming");
    assert_eq!(durability(&server).await, Durability::Asynchronous);
}
