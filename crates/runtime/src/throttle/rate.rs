//! Measures how much of something has happened recently.

use tokio::time::Instant;

/// A sum that decays exponentially. A steady flow brings it to what flows in `SECONDS`.
#[derive(Debug, Default)]
pub struct Rate<const SECONDS: u8>(Option<(f32, Instant)>);

/// The credit that a connection has asked for in about ten seconds, while the node was short of it.
pub type Load = Rate<10>;

impl<const SECONDS: u8> Rate<SECONDS> {
    /// Adds an amount, and returns the new sum.
    pub fn add(&mut self, amount: f32, now: Instant) -> f32 {
        let decay = |since| (-now.duration_since(since).as_secs_f32() / f32::from(SECONDS)).exp();
        let left = self.0.map_or(0.0, |(sum, at)| sum * decay(at));
        self.0.insert((left + amount, now)).0
    }
}
