//! Nodes that keep blobs and records in PostgreSQL.

mod addresses;
mod copies;
pub mod database;
mod delivery;
mod failover;
mod federation;
mod machine;
mod manual;
mod moving;
mod outage;
mod owners;
mod records;
mod round_trip;
mod servers;
mod several;
mod urls;
mod work;
