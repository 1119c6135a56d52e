//! Arithmetic of offloading blobs to other clusters: how many bytes to move, and which cluster has most free bytes.

use std::time::Duration;

/// A cluster gets blobs only while its fill level is below this fraction of the sender's.
const MAX_FILL_RATIO: f64 = 0.9;

/// Used and maximum storage of a cluster or node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StorageCapacity {
    /// Bytes in use.
    pub used: u64,
    /// Most bytes that may be in use.
    pub max: u64,
}

impl StorageCapacity {
    /// Bytes in use above the fraction `fraction` of the maximum.
    #[must_use]
    pub fn bytes_above(&self, fraction: f64) -> u64 {
        self.used.saturating_sub(self.fraction(fraction))
    }

    /// Whether `more` bytes would raise the use above the fraction `fraction` of the maximum.
    #[must_use]
    pub fn would_exceed(&self, fraction: f64, more: u64) -> bool {
        self.used.saturating_add(more) > self.fraction(fraction)
    }

    /// Adds to the bytes in use.
    #[must_use]
    pub fn plus(self, bytes: u64) -> Self {
        Self { used: self.used.saturating_add(bytes), ..self }
    }

    /// Subtracts from the bytes in use.
    #[must_use]
    pub fn minus(self, bytes: u64) -> Self {
        Self { used: self.used.saturating_sub(bytes), ..self }
    }

    /// Bytes that may move to `other` while its fill level stays at least a tenth below that of `self`. The gap keeps
    /// blobs from moving back and forth between two clusters that learn each other's fill level some seconds late.
    #[must_use]
    pub fn transferable_to(&self, other: &Self) -> u64 {
        let [source, target] = [self, other].map(|capacity| (capacity.used as f64, capacity.max as f64));
        // Solves (target.0 + x) / target.1 = MAX_FILL_RATIO * (source.0 - x) / source.1 for x. The cast turns NaN into
        // zero.
        ((MAX_FILL_RATIO * source.0 * target.1 - target.0 * source.1) / (MAX_FILL_RATIO * target.1 + source.1)) as u64
    }

    fn fraction(&self, fraction: f64) -> u64 {
        (self.max as f64 * fraction) as u64
    }

    fn free(&self) -> u64 {
        self.max.saturating_sub(self.used)
    }
}

/// Returns the candidate with most free bytes among those that are filled below the fraction `max_fill`.
pub fn most_free<T>(candidates: impl IntoIterator<Item = (T, StorageCapacity)>, max_fill: f64) -> Option<T> {
    let fit = candidates.into_iter().filter(|(_, capacity)| !capacity.would_exceed(max_fill, 1));
    fit.max_by_key(|(_, capacity)| capacity.free()).map(|(candidate, _)| candidate)
}

/// Largest difference between two expiry times that counts as none: a thousandth of a blob's lifetime, two hours by
/// default. The copies of a message that is sent to two clusters expire a moment apart.
#[must_use]
pub fn expiry_tolerance(lifetime: Duration) -> Duration {
    lifetime / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_above_a_fraction_are_exact() {
        let capacity = StorageCapacity { used: 80, max: 100 };
        assert_eq!((capacity.bytes_above(0.5), capacity.bytes_above(0.8), capacity.bytes_above(0.9)), (30, 0, 0));
        assert!(!capacity.would_exceed(0.95, 15) && capacity.would_exceed(0.95, 16));
        assert!(StorageCapacity::default().would_exceed(1.0, 1), "nothing fits where nothing may be");
    }

    #[test]
    fn the_target_stays_clearly_emptier_than_the_source() {
        let transferable = |source: (u64, u64), target: (u64, u64)| {
            let [source, target] = [source, target].map(|(used, max)| StorageCapacity { used, max });
            source.transferable_to(&target)
        };
        // Afterwards 900 are in use at the source and 810 at the target.
        assert_eq!(transferable((1000, 1000), (710, 1000)), 100);
        assert_eq!(transferable((1000, 1000), (71_000, 100_000)), 208, "the part counts, and not the bytes");
        assert_eq!(transferable((1000, 1000), (0, 0)), 0);
        assert_eq!(transferable((0, 0), (0, 0)), 0);
        for used in [0, 850, 1000] {
            assert_eq!(transferable((used, 1000), (used, 1000)), 0, "two that are equally full");
        }
        for (source, target) in [(900, 100), (100, 900), (95, 100), (u64::MAX, 1)] {
            let moved = transferable((source, 1000), (target, 1000));
            assert_eq!(
                transferable((target + moved, 1000), (source - moved, 1000)).min(moved),
                0,
                "nothing comes back"
            );
        }
    }

    #[test]
    fn the_candidate_with_most_free_bytes_is_chosen_unless_it_is_too_full() {
        let candidates = [("small", 0, 10), ("large", 500, 1000), ("full", 96_000, 100_000)];
        let candidates = candidates.map(|(of, used, max)| (of, StorageCapacity { used, max }));
        assert_eq!(most_free(candidates, 0.95), Some("large"));
        assert_eq!(most_free(candidates, 0.97), Some("full"));
        assert_eq!(most_free(candidates, 0.0), None);
    }
}
