//! Definitions of the settings of the PostgreSQL backend.

use super::kinds::count;
use crate::kind::Kind;
use crate::setting::Setting;

settings! {
    POSTGRES;

    POSTGRES_URL = Setting::new(
        "RELAY_POSTGRES_URL",
        Kind::PostgresUrl,
        "Connection URL for the postgres backend. Nodes with the same database share their blobs",
    );
    POSTGRES_URL_FILE = Setting::new("RELAY_POSTGRES_URL_FILE", Kind::Path, "File with the URL of the database");
    POSTGRES_SCHEMA = Setting::new(
        "RELAY_POSTGRES_SCHEMA",
        Kind::Schema,
        "Schema with the relay's tables; each cluster needs its own",
    )
    .or("waystation");
    POSTGRES_CONNECTIONS = Setting::new(
        "RELAY_POSTGRES_CONNECTIONS",
        count(3, 256),
        "Maximum connections from this node to the database",
    )
    .or("8");
}
