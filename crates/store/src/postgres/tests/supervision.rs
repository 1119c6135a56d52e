//! The store's tasks under a supervisor: their failures are reported, and they work until the store is dropped.

use tokio_postgres::Row;

use super::*;
use crate::postgres::database::{Call, Database, Failure, Lane, Request};
use waystation_runtime::supervisor::Supervisor;

/// A request that makes its worker panic.
struct Poison;

impl Request for Poison {
    type Answer = ();

    fn items(&self) -> usize {
        1
    }

    fn call(_: &[Self]) -> Call<'_> {
        panic!("on purpose")
    }

    fn answers(_: &[Self], _: Vec<Row>) -> Result<Vec<()>, Failure> {
        Ok(Vec::new())
    }
}

async fn open(server: &Server) -> (PostgresStore, Supervisor) {
    let (config, supervisor) = (config(&server.url(), &new_schema()), Supervisor::new());
    let database = Database::open(&config, None, PostgresMetrics::default(), &supervisor).await.unwrap();
    (PostgresStore::of(database), supervisor)
}

async fn failure(supervisor: &Supervisor) -> String {
    timeout(TIMEOUT, supervisor.failed()).await.expect("no failure is reported")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_worker_that_panics_or_ends_stops_the_other_tasks_and_is_named() {
    let server = Server::start(&[]);
    let (store, supervisor) = open(&server).await;
    assert!(store.database.write(Lane::Records, Poison).await.is_err());
    assert_eq!(failure(&supervisor).await, "PostgreSQL writer: panicked: on purpose");
    supervisor.token().cancelled().await;

    let (store, supervisor) = open(&server).await;
    store.database.end_readers();
    assert!(failure(&supervisor).await.starts_with("PostgreSQL reader: ended while the store was open"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_tasks_outlive_the_stop_of_the_supervisor_and_end_with_the_store() {
    let server = Server::start(&[]);
    let (store, supervisor) = open(&server).await;
    let running = || Vec::from_iter(supervisor.tasks().into_iter().map(|(name, task)| (name, task.running)));
    assert!(supervisor.stop(TIMEOUT).await.is_empty());
    assert!(matches!(store.put(blob(1), Quota::UNLIMITED, AT).await, Ok(Put::Stored(_))));
    assert_eq!(running(), [("PostgreSQL monitor", 1), ("PostgreSQL reader", 3), ("PostgreSQL writer", 4)]);

    drop(store);
    until(async || running().iter().all(|(_, count)| *count == 0)).await;
    assert_eq!(futures::FutureExt::now_or_never(supervisor.failed()), None);
}
