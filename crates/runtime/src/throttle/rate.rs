//! Measures how much of something has happened recently.

use tokio::time::Instant;

/// A sum that decays exponentially, with a time constant of one second. A steady flow brings it to its rate per second.
#[derive(Debug, Default)]
pub struct Rate(Option<(f32, Instant)>);

impl Rate {
    /// Adds an amount, and returns the new rate.
    pub fn add(&mut self, amount: f32, now: Instant) -> f32 {
        let left = self.0.map_or(0.0, |(sum, at)| sum * (-now.duration_since(at).as_secs_f32()).exp());
        self.0.insert((left + amount, now)).0
    }
}
