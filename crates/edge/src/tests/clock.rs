//! Controls the paused clock in tests with real sockets.

use std::sync::mpsc;
use std::time::Duration;

use tokio::task::{spawn_blocking, yield_now};

/// The clock moves in short steps, because a connection takes a late tick for a pause of the node.
const STEP: Duration = Duration::from_millis(125);

/// Keeps the paused clock from jumping to the next timer while the test waits for a socket.
pub struct Clock {
    _held: mpsc::Sender<()>,
}

impl Clock {
    /// Tokio does not move the clock while a blocking task runs. The task ends after a minute at the latest, so that the
    /// timeouts of a test that hangs expire.
    pub fn hold() -> Self {
        let (held, released) = mpsc::channel();
        spawn_blocking(move || released.recv_timeout(Duration::from_secs(60)));
        Self { _held: held }
    }

    /// Moves the clock, and lets the other tasks run before and after each step.
    pub async fn pass(&self, time: Duration) {
        yield_now().await;
        for _ in 0..time.as_millis() / STEP.as_millis() {
            tokio::time::advance(STEP).await;
            yield_now().await;
        }
    }

    /// Asserts that `has_expired` is false just before the timeout, and true one tick of a connection later.
    pub async fn expires(&self, timeout: Duration, has_expired: impl Fn() -> bool) {
        self.pass(timeout - STEP).await;
        assert!(!has_expired(), "expired before {timeout:?}");
        self.pass(crate::EdgeSettings::default().tick).await;
        assert!(has_expired(), "not expired after {timeout:?}");
    }
}

/// Waits until `condition` holds, without moving the clock. Fails after a minute of real time.
pub async fn until(condition: impl Fn() -> bool) {
    let begun = std::time::Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(60), "the condition never held");
        yield_now().await;
    }
}
