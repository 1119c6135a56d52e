//! Runs a test twice: with a store of its own for each node, and with one PostgreSQL schema for each cluster.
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
use std::path::Path;

use futures::future::LocalBoxFuture;
pub use macro_rules_attribute::apply;
use tempfile::TempDir;

use super::postgres;

tokio::task_local! {
    static STORES: RefCell<Stores>;
}

/// Defines both tests. They share one function, so the body is compiled once.
macro_rules! on_both_backends {
    ($(#[$attribute:meta])* async fn $name:ident() $body:block) => {
        $(#[$attribute])*
        async fn $name() {
            $name::run().await;
        }

        mod $name {
            use super::*;

            pub async fn run() $body

            $(#[$attribute])*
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
        assert!(STORES.with(|stores| !stores.borrow().schemas.is_empty()), "no node of this test has used PostgreSQL");
    };
    STORES.scope(RefCell::default(), checked).await;
}

/// Whether the nodes of a cluster share one store in this test.
pub fn is_store_shared() -> bool {
    STORES.try_with(|_| ()).is_ok()
}

/// Settings that replace those of a node with these `settings`: none unless the test runs on PostgreSQL.
pub fn overrides(settings: &[(&str, &str)]) -> Vec<(&'static str, String)> {
    STORES.try_with(|stores| stores.borrow_mut().settings_for(settings)).unwrap_or_default()
}

/// The stores of a test that runs on PostgreSQL.
#[derive(Default)]
struct Stores {
    /// The schemas, by the id and the region of their cluster.
    schemas: BTreeMap<[Option<String>; 2], String>,
    /// Data directories of nodes that were given none.
    folders: Vec<TempDir>,
}

impl Stores {
    fn settings_for(&mut self, given: &[(&str, &str)]) -> Vec<(&'static str, String)> {
        let value = |wanted| given.iter().rfind(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned());
        let cluster = ["RELAY_CLUSTER_ID", "RELAY_REGION"].map(value);
        let schema = self.schemas.entry(cluster).or_insert_with(postgres::new_schema).clone();
        // A twin inherits the settings of another node, but must not open that node's directory.
        let is_own = |path: &String| self.folders.iter().all(|folder| folder.path() != Path::new(path));
        let folder = value("RELAY_DATA_DIR").filter(is_own).unwrap_or_else(|| {
            self.folders.push(TempDir::new().unwrap());
            self.folders.last().unwrap().path().display().to_string()
        });
        vec![
            ("RELAY_STORAGE_BACKEND", "postgres".to_owned()),
            ("RELAY_POSTGRES_URL", postgres::shared().url()),
            ("RELAY_POSTGRES_SCHEMA", schema),
            ("RELAY_DATA_DIR", folder),
        ]
    }
}
