//! Chooses the stores of a test's nodes. Each node has a RocksDB of its own, as by default, unless the test names another
//! backend. A marked test runs a second time, with one PostgreSQL schema for each cluster:
//!
//! ```ignore
//! #[apply(on_both_backends)]
//! #[tokio::test]
//! async fn a_blob_is_stored() { … }
//! ```
//!
//! This defines `a_blob_is_stored` and `a_blob_is_stored::on_postgres`. The second needs PostgreSQL, so it is
//! ignored. `--ignored ::on_postgres` runs all of that kind.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures::future::LocalBoxFuture;
pub use macro_rules_attribute::apply;
use tempfile::TempDir;

use super::admin::printed;
use super::{TestNode, postgres};

const WRITE_BUFFERS: &str = "RELAY_ROCKSDB_WRITE_BUFFER_BYTES";

tokio::task_local! {
    /// The schemas of a test that runs on PostgreSQL, by the id and the region of their cluster.
    static SCHEMAS: RefCell<BTreeMap<[Option<String>; 2], String>>;
}

/// Defines both tests. They share one function, so the body is compiled once. An `ignore` comes before `tokio::test`.
macro_rules! on_both_backends {
    ($(#[doc = $doc:literal])* $(#[ignore = $why:literal])? #[tokio::test $($options:tt)?] async fn $name:ident() $body:block) => {
        $(#[ignore = $why])?
        #[tokio::test $($options)?]
        async fn $name() {
            $name::run().await;
        }

        mod $name {
            use super::*;

            pub async fn run() $body

            #[tokio::test $($options)?]
            #[ignore = "needs PostgreSQL"]
            async fn on_postgres() {
                $crate::support::backends::with_postgres(Box::pin(run())).await;
            }
        }
    };
}
pub(crate) use on_both_backends;

/// Has all nodes that `test` starts use PostgreSQL, except for those that it starts in a spawned task.
pub async fn with_postgres(test: LocalBoxFuture<'_, ()>) {
    let checked = async {
        test.await;
        assert!(SCHEMAS.with(|schemas| !schemas.borrow().is_empty()), "no node of this test has used PostgreSQL");
    };
    SCHEMAS.scope(RefCell::default(), checked).await;
}

/// Whether the nodes of a cluster share one store in this test.
pub fn is_store_shared() -> bool {
    SCHEMAS.try_with(|_| ()).is_ok()
}

/// The store of one node.
pub struct Store {
    /// Settings that replace those which the node was given.
    pub settings: Vec<(&'static str, String)>,
    /// The data directory of a node that was given none. It has to live as long as the node.
    pub folder: Option<TempDir>,
}

impl Store {
    /// Prepares the store of a node with the `given` settings.
    pub fn new(given: &[(&str, &str)]) -> Self {
        let value = |wanted| given.iter().rfind(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned());
        let folder = value("RELAY_DATA_DIR").is_none().then(|| TempDir::new().unwrap());
        let mut settings =
            Vec::from_iter(folder.iter().map(|own| ("RELAY_DATA_DIR", own.path().display().to_string())));
        if folder.is_some() && value(WRITE_BUFFERS).is_none() {
            // RocksDB reserves disk space in proportion to its write buffers, and some fifty nodes run at a time.
            settings.push((WRITE_BUFFERS, (8 << 20).to_string()));
        }
        if is_store_shared() {
            let cluster = ["RELAY_CLUSTER_ID", "RELAY_REGION"].map(value);
            let schema =
                SCHEMAS.with(|all| all.borrow_mut().entry(cluster).or_insert_with(postgres::new_schema).clone());
            settings.extend([
                ("RELAY_STORAGE_BACKEND", "postgres".to_owned()),
                ("RELAY_POSTGRES_URL", postgres::shared().url()),
                ("RELAY_POSTGRES_SCHEMA", schema),
            ]);
        }
        Self { settings, folder }
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn nodes_of_tests_use_rocksdb_or_postgresql() {
    let node = TestNode::start(&[]).await;
    let status = printed(node.node().admin, &["status"]).await;
    assert!(status.contains(if is_store_shared() { "postgres" } else { "rocksdb" }), "{status}");
}
