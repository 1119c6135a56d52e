//! Definitions of the settings of the PostgreSQL backend.

use super::kinds::count;
use crate::config::kind::Kind;
use crate::config::setting::Setting;

settings! {
    POSTGRES;

    POSTGRES_URL = Setting::new(
        "RELAY_POSTGRES_URL",
        Kind::PostgresUrl,
        "Database of the backend postgres, the same for all nodes of a cluster",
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
        "Connections that this node opens to the database at most",
    )
    .or("8");
}
