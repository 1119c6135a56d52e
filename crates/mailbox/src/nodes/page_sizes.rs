//! Adapts the size of the pages that are pulled from each federated cluster to the measured bandwidth.
//!
//! The connection is idle for one round trip between two pages of a mailbox, which favours large pages. But no blob is
//! delivered until its whole page has arrived, so a slow or busy connection needs small pages. The size is therefore
//! chosen so that a page takes about [`PAGE_TIME`].

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::ClusterName;

/// The target time for transferring one page. It is several times the longest round trip on Earth.
pub const PAGE_TIME: Duration = Duration::from_secs(2);

/// The smallest page size, which is also the size that is used within a cluster.
pub const MIN_PAGE_BYTES: usize = 128 << 10;

/// No federated cluster sends larger pages.
const MAX_PAGE_BYTES: usize = 8 << 20;

/// The page size for a cluster whose bandwidth has not been measured yet.
const FIRST_PAGE_BYTES: usize = MAX_PAGE_BYTES / 2;

/// The current page size for each federated cluster, in bytes.
#[derive(Debug, Default)]
pub struct PageSizes(Mutex<HashMap<ClusterName, usize>>);

impl PageSizes {
    pub fn of(&self, cluster: &ClusterName) -> usize {
        self.0.lock().get(cluster).copied().unwrap_or(FIRST_PAGE_BYTES)
    }

    /// Updates a cluster's page size after a page of `bytes` took `time`. Pass zero bytes for a request that failed.
    pub fn record(&self, cluster: &ClusterName, bytes: usize, time: Duration) {
        let fitting = (bytes as f64 * PAGE_TIME.div_duration_f64(time)) as usize;
        let mut sizes = self.0.lock();
        let size = sizes.entry(cluster.clone()).or_insert(FIRST_PAGE_BYTES);
        // A fast page has spent much of its time on the round trip, so it gives only a lower bound on the bandwidth,
        // and must not shrink the size.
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
