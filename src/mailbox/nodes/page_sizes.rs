//! Fits the size of pages to the line to each federated cluster.
//!
//! The line is idle for a round trip between two pages of a mailbox, which calls for large ones. But no blob of a page is
//! delivered before all of it has arrived, so a narrow or busy line needs small ones.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::mailbox::ClusterName;

/// The time that a page should take: several round trips between any two places.
pub const PAGE_TIME: Duration = Duration::from_secs(2);

/// The size of a page within a cluster.
pub const MIN_PAGE_BYTES: usize = 128 << 10;

/// No federated cluster sends larger pages.
const MAX_PAGE_BYTES: usize = 8 << 20;

/// The size for a line that has not been measured.
const FIRST_PAGE_BYTES: usize = MAX_PAGE_BYTES / 2;

#[derive(Debug, Default)]
pub struct PageSizes(Mutex<HashMap<ClusterName, usize>>);

impl PageSizes {
    pub fn of(&self, cluster: &ClusterName) -> usize {
        self.0.lock().get(cluster).copied().unwrap_or(FIRST_PAGE_BYTES)
    }

    /// Records how long a page has taken. One that has failed has no bytes.
    pub fn record(&self, cluster: &ClusterName, bytes: usize, time: Duration) {
        let fitting = (bytes as f64 * PAGE_TIME.div_duration_f64(time)) as usize;
        let mut sizes = self.0.lock();
        let size = sizes.entry(cluster.clone()).or_insert(FIRST_PAGE_BYTES);
        // A quick page has spent much of its time on the round trip, so it shows only what the line carries at least.
        let least = if time < PAGE_TIME { *size } else { MIN_PAGE_BYTES };
        *size = fitting.clamp(least, MAX_PAGE_BYTES);
    }

    pub fn remove(&self, cluster: &ClusterName) {
        self.0.lock().remove(cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_pages_shrink_the_next_and_quick_ones_never_do() {
        let (sizes, cluster) = (PageSizes::default(), ClusterName("eu".into()));
        let after = |bytes, time| {
            sizes.record(&cluster, bytes, time);
            sizes.of(&cluster)
        };
        assert_eq!(after(100, PAGE_TIME / 8), FIRST_PAGE_BYTES);
        assert_eq!(after(4 << 20, PAGE_TIME * 4), 1 << 20);
        assert_eq!(after(0, PAGE_TIME * 2), MIN_PAGE_BYTES);
        assert_eq!(after(MIN_PAGE_BYTES, PAGE_TIME / 8), 8 * MIN_PAGE_BYTES);
        assert_eq!(after(1, Duration::ZERO), MAX_PAGE_BYTES);
    }
}
