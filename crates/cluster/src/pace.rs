//! Paces the background work that reads a whole store. Most of it runs after a start, just when many clients reconnect
//! and must get most of the CPU time.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// After a step, the work rests for this multiple of the time that the step took. The limit keeps it going on a node
/// that is short of CPU time.
const REST_FACTOR: u32 = 4;
const MAX_REST: Duration = Duration::from_millis(500);

/// The pace of one node. Its tasks rest in turn, so that several together take no more CPU time than one.
#[derive(Debug, Default)]
pub struct Pace(Mutex<()>);

impl Pace {
    /// Rests after a step that has `begun` at this time. Call it only if a further step follows, so that the reading of
    /// a small store is not delayed.
    pub async fn rest(&self, begun: Instant) {
        let rest = (begun.elapsed() * REST_FACTOR).min(MAX_REST);
        let _turn = self.0.lock().await;
        sleep(rest).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_rest_in_turn_and_for_a_limited_time() {
        let (pace, begun) = (Pace::default(), Instant::now());
        let step = Duration::from_millis(10);
        tokio::time::advance(step).await;
        tokio::join!(pace.rest(begun), pace.rest(begun));
        assert_eq!(begun.elapsed(), step + 2 * REST_FACTOR * step);

        tokio::time::advance(MAX_REST).await;
        let before = Instant::now();
        pace.rest(begun).await;
        assert_eq!(before.elapsed(), MAX_REST);
    }
}
