//! Stops the clock of a node, so that a test with sockets need not race one of the node's timeouts.
//!
//! Only Tokio's clock stops. The wall clock goes on, and so does the clock of the test.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time;
use tokio_util::sync::CancellationToken;

/// A setting that makes a [`TestNode`](super::TestNode) run on one thread, because Tokio can stop no other clock.
pub const STOPPABLE_CLOCK: (&str, &str) = ("TEST_STOPPABLE_CLOCK", "true");

/// The clock moves in short steps, because a node takes a late tick for a pause of its machine.
const STEP: Duration = Duration::from_millis(125);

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
    _held: mpsc::Sender<()>,
}

impl Clock {
    pub(super) async fn stop(node: &Handle) -> Self {
        let (held, released) = mpsc::channel();
        let stopping = node.spawn(async move {
            // A paused clock jumps to the next timer whenever the node is idle, except while a blocking task runs.
            spawn_blocking(move || released.recv());
            time::pause();
        });
        stopping.await.expect("the node needs the setting STOPPABLE_CLOCK");
        Self { node: node.clone(), _held: held }
    }

    /// Moves the clock forward, and lets the node's timers run after each step.
    pub async fn pass(&self, span: Duration) {
        let passing = self.node.spawn(async move {
            for _ in 0..span.as_millis() / STEP.as_millis() {
                time::advance(STEP).await;
                yield_now().await;
            }
        });
        passing.await.unwrap();
    }

    /// Lets the clock run until `outcome` has happened, and then stops it again.
    pub async fn run_until<T>(&self, outcome: impl Future<Output = T>) -> T {
        self.node.spawn(async { time::resume() }).await.unwrap();
        let outcome = outcome.await;
        self.node.spawn(async { time::pause() }).await.unwrap();
        outcome
    }
}
