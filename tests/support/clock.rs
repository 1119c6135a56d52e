//! Stops the clock of a node, so that a test with sockets need not race one of the node's timeouts.
//!
//! Only Tokio's clock stops. The wall clock goes on, and so does the clock of the test.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time;
use tokio_util::sync::CancellationToken;
use waystation_testing::clock::{self, Hold};

/// A setting that makes a [`TestNode`](super::TestNode) run on one thread, because Tokio can stop no other clock.
pub const STOPPABLE_CLOCK: (&str, &str) = ("TEST_STOPPABLE_CLOCK", "true");

/// The thread that runs a node with a [`STOPPABLE_CLOCK`].
pub(super) struct NodeThread {
    stop: CancellationToken,
    thread: JoinHandle<()>,
}

impl NodeThread {
    pub(super) fn start() -> (Arc<Runtime>, Self) {
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build().unwrap());
        let stop = CancellationToken::new();
        let (running, stopped) = (runtime.clone(), stop.clone().cancelled_owned());
        (runtime, Self { stop, thread: thread::spawn(move || running.block_on(stopped)) })
    }

    /// Ends the thread, which then gives up its reference to the runtime.
    pub(super) fn end(self) {
        self.stop.cancel();
        self.thread.join().unwrap();
    }
}

/// A node's clock that has been stopped. Keep it until the test ends.
pub struct Clock {
    node: Handle,
    _hold: Hold,
}

impl Clock {
    pub(super) async fn stop(node: &Handle) -> Self {
        let stopping = node.spawn(async {
            time::pause();
            Hold::at_most(Duration::MAX)
        });
        Self { node: node.clone(), _hold: stopping.await.expect("the node needs the setting STOPPABLE_CLOCK") }
    }

    /// Moves the clock forward, and lets the node's timers run after each step.
    pub async fn pass(&self, span: Duration) {
        self.node.spawn(clock::pass(span)).await.unwrap();
    }

    /// Lets the clock run until `outcome` has happened, and then stops it again.
    pub async fn run_until<T>(&self, outcome: impl Future<Output = T>) -> T {
        self.node.spawn(async { time::resume() }).await.unwrap();
        let outcome = outcome.await;
        self.node.spawn(async { time::pause() }).await.unwrap();
        outcome
    }
}
