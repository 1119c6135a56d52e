//! The durations of a run, in an HdrHistogram: memory is fixed, and every quantile is right to three significant digits.

use std::time::Duration;

use parking_lot::Mutex;

/// The longest duration that is told apart, well above the longest wait for an answer.
const MAX_NANOS: u64 = 1 << 37;

/// A histogram of durations that any number of tasks may write to.
#[derive(Debug)]
pub struct Histogram(Mutex<hdrhistogram::Histogram<u64>>);

impl Default for Histogram {
    fn default() -> Self {
        #[expect(clippy::expect_used, reason = "the bounds are constants, and tests use them")]
        Self(Mutex::new(hdrhistogram::Histogram::new_with_max(MAX_NANOS, 3).expect("valid bounds")))
    }
}

impl Histogram {
    /// Counts one duration.
    pub fn record(&self, duration: Duration) {
        self.0.lock().saturating_record(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// How many durations were counted.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.lock().len()
    }

    /// The quantile `share` (0 to 1): the duration that this share of all does not exceed; zero if nothing was counted.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Duration {
        Duration::from_nanos(self.0.lock().value_at_quantile(share))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_histogram_has_only_zeros() {
        let histogram = Histogram::default();
        assert_eq!((histogram.count(), histogram.quantile(0.5), histogram.quantile(1.0)), Default::default());
    }

    #[test]
    fn quantiles_of_a_known_series() {
        let histogram = Histogram::default();
        (1..=1000).for_each(|ms| histogram.record(Duration::from_millis(ms)));
        for (share, ms) in [(0.0, 1.0), (0.5, 500.0), (0.9, 900.0), (0.99, 990.0), (1.0, 1000.0)] {
            let seen = histogram.quantile(share).as_secs_f64() * 1e3;
            assert!((seen - ms).abs() <= ms / 1000.0, "{share}: {seen} ms, wanted {ms} ms");
        }
    }

    #[test]
    fn a_duration_beyond_the_range_is_still_counted() {
        let histogram = Histogram::default();
        histogram.record(Duration::MAX);
        assert_eq!(histogram.count(), 1);
        assert!(histogram.quantile(0.5) > Duration::from_secs(137));
    }
}
