//! Metrics of the store in PostgreSQL. On a node with another backend they stay at zero.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::Registry;

use super::{Counter, Family, Gauge, Histogram, Reason, Sampled, exponential_buckets};

/// The label `level` of durability.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct DurabilityLevel {
    /// `none`, `local`, `asynchronous` or `synchronous`.
    pub level: &'static str,
}

metrics! {
    /// The database as this node sees it. Clones share their values.
    pub struct PostgresMetrics {}

    up: Gauge = "postgres_up", "1 while PostgreSQL serves this node; 0 also on a node that does not use it";
    durability: Family<DurabilityLevel, Gauge> = "postgres_durability",
        "1 for the durability in effect: none (fsync is off), local (no standby), asynchronous or synchronous";
    batch_size: Histogram = "postgres_batch_size", "Changes in each batch that was written to PostgreSQL",
        // 1 to 256.
        Histogram::new(exponential_buckets(1.0, 2.0, 9));
    commit_seconds: Histogram = "postgres_commit_seconds",
        "Seconds that PostgreSQL took to commit each batch, the wait for a standby included",
        // 0.1 ms to 13 s.
        Histogram::new(exponential_buckets(0.000_1, 2.0, 18));
    queued: Gauge = "postgres_queued", "Reads and writes that wait for a connection to PostgreSQL";
    retries: Counter = "postgres_retries", "Statements that were sent to PostgreSQL again after a failure";
    stalls: Counter = "postgres_stalls",
        "Times that PostgreSQL fell silent, so that readers went on with the other stores of the cluster";
    failures: Family<Reason, Counter> = "postgres_failures",
        "Reads and writes that failed, by reason: unavailable, timeout, unconfirmed, queue_full, clock or statement";
    dead_rows: Sampled = "postgres_dead_rows", "Dead rows in the tables of the store that vacuum has not removed yet";
    oldest_snapshot_seconds: Sampled = "postgres_oldest_snapshot_seconds",
        "Seconds for which one snapshot or transaction has kept vacuum from removing dead rows";
}

impl Default for PostgresMetrics {
    fn default() -> Self {
        Self::register(&mut Registry::default())
    }
}

impl PostgresMetrics {
    /// Counts one committed batch of that many changes.
    pub fn committed(&self, changes: usize, took: Duration) {
        self.batch_size.observe(changes as f64);
        self.commit_seconds.observe(took.as_secs_f64());
    }
}
