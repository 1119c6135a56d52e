//! Metrics of the store: synced writes, and free disk space.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::Registry;

use super::{Counter, Family, Gauge, Histogram, Sampled, exponential_buckets};

/// The label `kind` of records.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RecordLabel {
    /// The kind, as `waystation admin status` names it.
    pub kind: &'static str,
}

metrics! {
    /// Synced writes of the store, and its disk. Clones share their values.
    pub struct StoreMetrics {}

    /// Divided by the number of writes, the mean size of a group commit.
    changes: Counter = "store_changes", "Changes in synced writes of the store";
    /// The latency of the disk.
    write_seconds: Histogram = "store_write_seconds", "Seconds that each synced write of the store took",
        // 0.1 ms to 13 s.
        Histogram::new(exponential_buckets(0.000_1, 2.0, 18));
    free_bytes: Sampled = "store_free_bytes", "Free bytes on the disk of the data directory";
    reserve_bytes: Gauge = "store_reserve_bytes", "Bytes that new blobs must leave free on the disk of the data directory";
    records: Family<RecordLabel, Gauge> = "store_records", "Records in the store, by kind";
    record_bytes: Family<RecordLabel, Gauge> = "store_record_bytes", "Bytes of their keys and values, by kind";
    deleted_logs: Counter = "store_deleted_logs",
        "Write-ahead logs of the store that another program deleted while it was open";
}

impl Default for StoreMetrics {
    fn default() -> Self {
        Self::register(&mut Registry::default())
    }
}

impl StoreMetrics {
    /// Counts one successful group commit of that many changes.
    pub fn wrote(&self, changes: usize, took: Duration) {
        self.changes.inc_by(changes as u64);
        self.write_seconds.observe(took.as_secs_f64());
    }
}
