//! Helpers for the benchmarks that measure a store with many key bindings.

use std::path::Path;
use std::time::Duration;

use waystation_history::{History, Store};

/// Writes the key bindings of `count` mailbox clients into the store in `directory`.
pub async fn fill(directory: &Path, count: usize) -> anyhow::Result<()> {
    History { users: count as u64, ..History::default() }.write(&[vec![Store::in_directory("", directory)?]]).await
}

/// Formats the median and the maximum of these latencies. `times` must not be empty.
pub fn describe(mut times: Vec<Duration>) -> String {
    times.sort();
    format!("median {:.1?}, longest {:.1?} of {}", times[times.len() / 2], times[times.len() - 1], times.len())
}
