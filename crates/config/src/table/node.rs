//! Definitions of the settings of the node, its store, and its outgoing calls.

use super::kinds::{GIB, MIB, TIB, bytes, seconds};
use crate::kind::Kind;
use crate::setting::{Alias, Setting};

settings! {
    NODE;

    SERVICES = Setting::new(
        "RELAY_SERVICES",
        Kind::Services,
        "Services that this node offers. It opens no ports for other services, and refuses their clients",
    )
    .or("all");
    LISTEN_ADDR = Setting::new(
        "RELAY_LISTEN_ADDR",
        Kind::Address,
        "Address of the client port (HTTP and WebSocket, without TLS). Port 0 picks a free port. With TLS, it serves \
         clients of other machines only if you set this",
    )
    .or("0.0.0.0:8080")
    .aliases(&[Alias::host("HOST"), Alias::host("DCP_RELAY_HOST"), Alias::port("PORT"), Alias::port("DCP_RELAY_PORT")])
    .flags(&[Alias::host("--host"), Alias::port("--port")]);
    DATA_DIR = Setting::new(
        "RELAY_DATA_DIR",
        Kind::Path,
        "Directory for persistent data, such as blobs, keys and certificates",
    )
    .or("./data");
    STORAGE_BACKEND = Setting::new(
        "RELAY_STORAGE_BACKEND",
        Kind::Choice { accepted: &["rocksdb", "memory", "postgres"], replaced: &[("sqlite", "rocksdb")] },
        "Where to store data: rocksdb uses the data directory, postgres uses a database that nodes share, and memory \
         loses everything on exit",
    )
    .or("rocksdb");
}

settings! {
    ROCKSDB;

    /// Memory and disk limits of RocksDB.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct RocksConfig |values| {}

    ROCKSDB_CACHE_BYTES => cache_bytes: usize = Setting::new(
        "RELAY_ROCKSDB_CACHE_BYTES",
        bytes(MIB, TIB),
        "Size of the block cache of RocksDB. The default is lower on a node with little memory",
    )
    .or("33554432");
    ROCKSDB_WRITE_BUFFER_BYTES => write_buffer_bytes: usize = Setting::new(
        "RELAY_ROCKSDB_WRITE_BUFFER_BYTES",
        bytes(MIB, 64 * GIB),
        "Memory for RocksDB's write buffers (memtables). The default is lower on a node with little memory",
    )
    .or("67108864");
    DISK_RESERVE_BYTES => reserve_bytes: u64 = Setting::new(
        "RELAY_DISK_RESERVE_BYTES",
        bytes(0, 1024 * TIB),
        "Free disk space below which new blobs are refused, to leave room for acknowledgments, purges and compaction",
    )
    .or("268435456");
    COMPACTION_INTERVAL_SECS = Setting::new(
        "RELAY_COMPACTION_INTERVAL_SECS",
        seconds(0, 31_536_000),
        "How often deleted and expired contents are removed from RocksDB's files, or 0 to do so only on request",
    )
    .or("72000");
}

settings! {
    OUTBOUND;

    OUTBOUND_CA_FILE = Setting::new(
        "RELAY_OUTBOUND_CA_FILE",
        Kind::Path,
        "PEM file with additional CAs to trust for outgoing HTTPS, such as push notifications, JWK Sets, GIF searches \
         and traces",
    );
}
