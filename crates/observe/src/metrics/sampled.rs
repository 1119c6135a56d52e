//! A gauge for values that a task reads from a disk or a database every second. If the readings fail or hang, the gauge
//! is left out of the metrics: its last value would pass for the present one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::Instant;

/// How long a reading stays valid. A busy node may miss a few.
const MAX_AGE: Duration = Duration::from_secs(5);

/// A gauge whose value expires. It is 0 on a node that never takes such readings. Clones share their value.
#[derive(Debug, Clone, Default)]
pub struct Sampled {
    gauge: Gauge,
    expires: Arc<Mutex<Option<Instant>>>,
}

impl Sampled {
    /// Records a reading.
    pub fn set(&self, value: i64) {
        self.gauge.set(value);
        self.confirm();
    }

    /// Records that the value is still right.
    pub fn confirm(&self) {
        *self.expires.lock() = Some(Instant::now() + MAX_AGE);
    }

    /// Makes the value unknown until the next reading.
    pub fn expire(&self) {
        *self.expires.lock() = Some(Instant::now());
    }

    /// Adds a change that is known without a reading.
    pub fn inc_by(&self, change: i64) {
        self.gauge.inc_by(change);
    }

    /// Returns the last value, even if it has expired.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.gauge.get()
    }
}

impl EncodeMetric for Sampled {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.gauge.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }

    fn is_empty(&self) -> bool {
        self.expires.lock().is_some_and(|expires| expires <= Instant::now())
    }
}
