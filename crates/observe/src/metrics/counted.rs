//! Counts something in a gauge for as long as it exists.

use super::Gauge;

/// Counts an amount until it is dropped.
pub struct Counted(Gauge, i64);

impl Counted {
    /// Counts one.
    #[must_use]
    pub fn new(gauge: &Gauge) -> Self {
        Self::many(gauge, 1)
    }

    /// Counts `amount`.
    #[must_use]
    pub fn many(gauge: &Gauge, amount: usize) -> Self {
        gauge.inc_by(amount as i64);
        Self(gauge.clone(), amount as i64)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec_by(self.1);
    }
}
