//! Nodes that keep blobs and records in PostgreSQL.

pub mod database;
mod delivery;
mod failover;
mod federation;
mod moving;
mod outage;
mod records;
mod round_trip;
mod urls;
mod work;
