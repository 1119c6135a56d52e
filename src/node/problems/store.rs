//! Finds the problems of the node's stores, and decides whether the node counts as one that cannot write.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::load::gauge;
use crate::node::stores::Stores;
use waystation_observe::log_limiter;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_store::RocksStore;

/// How long writes must have worked before a node owns names again. Each change makes all nodes hand names over, so a
/// disk that fails on and off must not cause many.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// Checks the stores without waiting for them. Clones check the same.
#[derive(Clone)]
pub struct StoreCheck {
    pub stores: Stores,
    pub metrics: Arc<Metrics>,
}

impl StoreCheck {
    /// Raises and clears the problems of the stores. Returns whether the one with blobs and names refuses writes.
    pub fn check(&self) -> bool {
        let problems = &self.metrics.problems;
        let failure = self.stores.disk.as_ref().and_then(|disk| disk.write_failure());
        let detail = failure.as_ref().map(|failure| format!("nothing can be written to the data directory: {failure}"));
        problems.set(Kind::DiskFailing, "", detail);
        let Some(database) = &self.stores.database else {
            self.stores.disk.iter().for_each(|disk| self.check_room(disk));
            return failure.is_some();
        };
        let outage = database.outage();
        problems.set(Kind::DatabaseAway, "", outage.as_ref().map(|cause| format!("cannot use PostgreSQL: {cause}")));
        outage.is_some()
    }

    fn check_room(&self, store: &RocksStore) {
        let metrics = &self.metrics.store;
        let reserve = store.reserve_bytes();
        metrics.reserve_bytes.set(gauge(reserve));
        // If the disk cannot be read, the metric keeps its last value, and writes report the error.
        let Ok(free) = store.free_bytes() else { return };
        metrics.free_bytes.set(gauge(free));
        let detail = "the disk is full: new blobs are refused, because less than RELAY_DISK_RESERVE_BYTES is free";
        self.metrics.problems.set(Kind::DiskFull, "", (free <= reserve).then_some(detail));
        if free <= reserve && log_limiter::once_a_minute("disk full").is_some() {
            tracing::warn!(
                free,
                reserve,
                "disk almost full: new blobs are refused because less than RELAY_DISK_RESERVE_BYTES is free: enlarge \
                 the disk, or lower the setting"
            );
        }
    }
}

/// Whether the node counts as one that cannot write.
#[derive(Default)]
pub(super) struct Writability {
    /// When the store last refused writes, while the node counts as such.
    last_failure: Option<Instant>,
}

impl Writability {
    pub fn is_unwritable(&self) -> bool {
        self.last_failure.is_some()
    }

    /// Records the state of the store. Returns whether the node is unwritable, if that has changed.
    pub fn observe(&mut self, is_failing: bool, now: Instant) -> Option<bool> {
        let was_unwritable = self.is_unwritable();
        let recent = self.last_failure.filter(|failure| now.duration_since(*failure) < RECOVERY_TIME);
        self.last_failure = is_failing.then_some(now).or(recent);
        Some(self.is_unwritable()).filter(|is_unwritable| *is_unwritable != was_unwritable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_fails_on_and_off_changes_the_owners_once() {
        let (mut writability, begun) = (Writability::default(), Instant::now());
        let changes = (0..20).filter_map(|second| {
            let is_failing = [1, 4, 8].contains(&second);
            Some((second, writability.observe(is_failing, begun + Duration::from_secs(second))?))
        });
        assert_eq!(changes.collect::<Vec<_>>(), [(1, true), (13, false)]);
    }
}
