//! Keeps the data that waits in circuits within the node's memory.
//!
//! An idle circuit takes a few KiB. One whose reader is slower than its sender is *backed up*, and takes hundreds,
//! because yamux lets every stream send 256 KiB unasked. A limit on all circuits would therefore be either
//! unsafe or far too low for quiet ones. Instead:
//!
//! - The node admits only as many *new* circuits as could back up together, because most transfers begin at once.
//! - If the memory runs short all the same, it resets the youngest circuits that are backed up. It has to measure for
//!   that, because the libraries of yamux, QUIC and HTTP/2 do not tell what they hold.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use waystation_config::Config;

/// How long a circuit counts as new.
const NEW_FOR: Duration = Duration::from_secs(60);

/// What a circuit takes if it is backed up in one direction, and at worst: in both, and between two nodes.
const USUAL_BYTES: usize = 384 << 10;
const WORST_BYTES: usize = 2 << 20;

/// The memory that is left to other services, and to circuits that take more than usual.
const MARGIN_BYTES: usize = 192 << 20;

/// What is kept free for each circuit that is backed up: for its sockets, and for data that is still on its way.
const RESERVE_BYTES: usize = 192 << 10;

/// How often the memory is checked while circuits are backed up.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A circuit also checks the memory whenever it has copied this much. Timers are late on a busy node, and QUIC accepts
/// megabytes for a slow reader before anything backs up.
const CHECK_BYTES: u64 = 256 << 10;

/// The circuits of a node that are new or backed up.
pub struct Backlog {
    spare_bytes: Box<dyn Fn() -> usize + Send + Sync>,
    /// The oldest circuit comes first. Dropping a sender resets its circuit.
    circuits: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
    /// When circuits were admitted. Those that are old or closed are removed once their place is needed.
    admitted: Mutex<Vec<(Instant, Weak<()>)>>,
    /// The limit of new circuits, or 0 if there is none.
    max_new: AtomicUsize,
    opened: AtomicU64,
    has_grown: Notify,
}

impl Backlog {
    pub fn new(spare_bytes: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        let (circuits, admitted, max_new, opened, has_grown) = Default::default();
        Self { spare_bytes: Box::new(spare_bytes), circuits, admitted, max_new, opened, has_grown }
    }

    /// Limits new circuits, unless the operator has chosen the number of circuits or the memory holds all of them.
    pub fn configure(&self, config: &Config) {
        let fitting = |total: usize| (total.saturating_sub(MARGIN_BYTES) / USUAL_BYTES).max(total / WORST_BYTES);
        let most = config.headroom("RELAY_P2P_MAX_CIRCUITS", 0, USUAL_BYTES).map(|room| fitting(room.total_bytes));
        self.max_new.store(most.filter(|most| *most < config.p2p.max_circuits).unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether there is room for another circuit, which lasts as long as `alive`.
    pub fn admit(&self, alive: &Arc<()>) -> bool {
        let (has_room, most) = (self.capacity() > self.circuits.lock().len(), self.max_new.load(Ordering::Relaxed));
        if !has_room || most == 0 {
            return has_room;
        }
        let (mut admitted, now) = (self.admitted.lock(), Instant::now());
        if admitted.len() >= most {
            admitted.retain(|(since, circuit)| now < *since + NEW_FOR && circuit.strong_count() > 0);
        }
        let fits = admitted.len() < most;
        admitted.extend(fits.then(|| (now, Arc::downgrade(alive))));
        fits
    }

    /// Begins to track a circuit.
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
            self.trim();
        }
    }

    /// Resets the circuits for which there is no room, and returns for how many there is.
    fn trim(&self) -> usize {
        let capacity = self.capacity();
        let mut circuits = self.circuits.lock();
        while circuits.len() > capacity {
            circuits.pop_last();
        }
        capacity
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
        self.reset.as_mut().is_some_and(|reset| reset.poll_unpin(cx).is_ready()) || (is_due && self.backlog.trim() == 0)
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        self.backlog.circuits.lock().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_circuits_leave_their_places_when_they_close_or_age() {
        let (backlog, alive) = (Backlog::new(|| usize::MAX), Arc::new(()));
        let admitted = |alive: &Arc<()>| (0..3000).take_while(|_| backlog.admit(alive)).count();
        let (small, chosen) = (("RELAY_MEMORY_BYTES", "256MiB"), ("RELAY_P2P_MAX_CIRCUITS", "10000"));
        for (settings, most) in [(&[small, chosen][..], 3000), (&[(small.0, "1GiB")], 2218), (&[small], 170)] {
            backlog.configure(&Config::from_pairs(settings.iter().copied()).unwrap());
            assert_eq!(admitted(&Arc::new(())), most);
        }
        assert_eq!([admitted(&alive), admitted(&alive)], [170, 0]);
        tokio::time::advance(NEW_FOR).await;
        assert_eq!(admitted(&alive), 170);
    }

    #[tokio::test(start_paused = true)]
    async fn the_youngest_circuits_that_are_backed_up_give_way() {
        let (backlog, cx) = (Backlog::new(|| RESERVE_BYTES), &mut Context::from_waker(std::task::Waker::noop()));
        let mut circuits = [true, true, false].map(|is_backed_up| (backlog.track(), is_backed_up));
        let mut ended = || circuits.each_mut().map(|(circuit, is_backed_up)| circuit.must_end(cx, *is_backed_up, 0));
        assert_eq!(ended(), [false; 3]);
        tokio::time::timeout(2 * CHECK_INTERVAL, backlog.shed()).await.unwrap_err();
        assert_eq!((ended(), backlog.admit(&Arc::new(()))), ([false, true, false], false));
        drop(circuits);
        assert!(backlog.admit(&Arc::new(())));
        assert!(Backlog::new(|| 0).track().must_end(cx, false, CHECK_BYTES));
    }
}
