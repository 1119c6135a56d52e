//! Exponential backoff with full jitter: the bound of the pause doubles with each attempt, up to a maximum.
//!
//! Full jitter (a random pause between zero and the bound of this attempt) keeps clients that failed together from
//! retrying together; see Marc Brooker, "Exponential Backoff And Jitter", 2015.

use std::time::Duration;

/// Exponential backoff from `first` to `most`. Call [`Backoff::reset`] after a success.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    most: Duration,
    attempt: u32,
}

impl Backoff {
    /// Pauses for up to `first` before the second attempt, and never for more than `most`.
    #[must_use]
    pub fn new(first: Duration, most: Duration) -> Self {
        Self { first, most, attempt: 0 }
    }

    /// The pause before the next attempt. `chance` is a random number from 0 to 1.
    pub fn next(&mut self, chance: f64) -> Duration {
        let bound = self.first.saturating_mul(1 << self.attempt.min(20)).min(self.most);
        self.attempt = self.attempt.saturating_add(1);
        bound.mul_f64(chance.clamp(0.0, 1.0))
    }

    /// Waits for a random pause before the next attempt.
    pub fn wait(&mut self) -> tokio::time::Sleep {
        tokio::time::sleep(self.next(rand::random()))
    }

    /// Starts over with the first pause, after a success.
    pub fn reset(&mut self) {
        self.attempt = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_is_an_attempt_and_ends_within_its_bound() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
        for bound in [1, 2, 4] {
            tokio::time::timeout(Duration::from_secs(bound), backoff.wait()).await.unwrap();
        }
        assert_eq!(backoff.next(1.0), Duration::from_secs(8));
    }

    #[test]
    fn doubles_up_to_its_bound_and_starts_over_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(350));
        let waits: Vec<_> = (0..4).map(|_| backoff.next(1.0).as_millis()).collect();
        assert_eq!(waits, [100, 200, 350, 350]);
        backoff.reset();
        assert_eq!(backoff.next(0.5).as_millis(), 50);
    }
}
