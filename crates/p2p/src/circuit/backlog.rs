//! Keeps the data that waits in circuits within the node's memory.
//!
//! An idle circuit takes a few KiB. One whose reader is slower than its sender is *backed up*, and takes a hundred times
//! as much, because yamux lets every stream send 256 KiB unasked. How much exactly is hidden in the libraries of yamux,
//! QUIC and HTTP/2. So the node looks at the memory that it has left, and resets the youngest of these circuits when that
//! runs short.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// What is kept free for each circuit that is backed up: for its sockets, and for data that is still on its way.
const RESERVE_BYTES: usize = 192 << 10;

/// How often the memory is checked while circuits are backed up.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A circuit also checks the memory whenever it has copied this much, because QUIC accepts megabytes for a slow reader
/// before anything backs up.
const CHECK_BYTES: u64 = 256 << 10;

/// The circuits of a node that are backed up.
pub struct Backlog {
    spare_bytes: Box<dyn Fn() -> usize + Send + Sync>,
    /// The oldest circuit comes first. Dropping a sender resets its circuit.
    circuits: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
    opened: AtomicU64,
    has_grown: Notify,
}

impl Backlog {
    pub fn new(spare_bytes: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        let (circuits, opened, has_grown) = Default::default();
        Self { spare_bytes: Box::new(spare_bytes), circuits, opened, has_grown }
    }

    /// Whether one more circuit could back up.
    pub fn has_room(&self) -> bool {
        self.capacity() > self.circuits.lock().len()
    }

    /// Begins to track a new circuit.
    pub fn track(&self) -> Tracked<'_> {
        Tracked { backlog: self, number: self.opened.fetch_add(1, Ordering::Relaxed), reset: None, checks: 0 }
    }

    /// Keeps resetting the circuits for which there is no room. Never returns.
    pub async fn shed(&self) {
        loop {
            if self.circuits.lock().is_empty() {
                self.has_grown.notified().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            let capacity = self.capacity();
            let mut circuits = self.circuits.lock();
            while circuits.len() > capacity {
                circuits.pop_last();
            }
        }
    }

    fn capacity(&self) -> usize {
        (self.spare_bytes)() / RESERVE_BYTES
    }
}

/// One circuit, which is part of the backlog while it is backed up.
pub struct Tracked<'a> {
    backlog: &'a Backlog,
    number: u64,
    reset: Option<oneshot::Receiver<()>>,
    checks: u64,
}

impl Tracked<'_> {
    /// Takes note of the circuit's state, and returns whether it must be reset. If it must be later, its task is woken.
    pub fn must_end(&mut self, cx: &mut Context<'_>, is_backed_up: bool, copied_bytes: u64) -> bool {
        if is_backed_up && self.reset.is_none() {
            let (sender, reset) = oneshot::channel();
            self.reset = Some(reset);
            self.backlog.circuits.lock().insert(self.number, sender);
            self.backlog.has_grown.notify_one();
        } else if !is_backed_up && self.reset.take().is_some() {
            self.backlog.circuits.lock().remove(&self.number);
        }
        let is_due = std::mem::replace(&mut self.checks, copied_bytes / CHECK_BYTES) < self.checks;
        self.reset.as_mut().is_some_and(|reset| reset.poll_unpin(cx).is_ready())
            || (is_due && self.backlog.capacity() == 0)
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        self.backlog.circuits.lock().remove(&self.number);
    }
}
