//! Tests of the contract in [`store`](super): every backend passes all of them.

mod mailboxes;
mod records;

use std::path::Path;

use crate::PostgresStore;
use waystation_config::PostgresConfig;
use waystation_domain::digest;
use waystation_observe::metrics::PostgresMetrics;
use waystation_testing::postgres;

/// Opens the schema that belongs to the directory of a test.
async fn open_postgres(directory: &Path) -> PostgresStore {
    let schema = format!("test_{}", hex::encode(&digest(&[directory.as_os_str().as_encoded_bytes()])[..8]));
    let config = PostgresConfig { url: postgres::shared().url().parse().unwrap(), schema, connections: 6 };
    PostgresStore::open(&config, PostgresMetrics::default()).await.unwrap()
}
