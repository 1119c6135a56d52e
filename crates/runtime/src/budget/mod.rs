//! Bounds the memory that a node uses for messages in transit, so that many large transfers cannot exhaust it.
//!
//! A transfer that can wait, such as an upload or a page of blobs, gets a [`Permit`] before it allocates memory. Bytes
//! that are in memory already, such as those in a send queue, are *charged* without waiting, and so delay later
//! transfers. Anything up to [`SMALL_BYTES`] is not counted.
//!
//! | file | content |
//! |---|---|
//! | `ledger` | counts the memory in use, and decides which waiting transfer goes next |
//! | `stall` | detects a client that holds memory without making progress |

mod ledger;
mod stall;

use std::hash::{BuildHasher, Hash};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::hash::RandomState;
use crate::level::Level;
use ledger::{Ledger, Ticket, Transfer};
use waystation_observe::metrics::{Metrics, TransitMetrics};

pub use ledger::Direction;
pub use stall::Stall;

/// The most that a connection may have in transit in each direction without a permit.
pub const SMALL_BYTES: usize = 16 << 10;

/// How often waiting transfers are checked again even though no permit was released.
const TICK: Duration = Duration::from_millis(50);

/// The budget of one node. Clones share it.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    ledger: Mutex<Ledger>,
    /// The bytes on links and in unfinished requests. They are counted apart, so that no frame has to lock the ledger.
    queued: Level,
    metrics: TransitMetrics,
    hasher: RandomState,
    has_waiters: Notify,
}

/// One user's access to the budget.
#[derive(Debug, Clone)]
pub struct Account {
    budget: Budget,
    user: u64,
}

/// A part of the budget, which is returned when this is dropped.
#[derive(Debug)]
pub struct Permit {
    budget: Budget,
    transfer: Transfer,
}

/// A future that waits in the queue for a [`Permit`]. Dropping it leaves the queue.
#[derive(Debug)]
pub struct Acquire {
    budget: Budget,
    transfer: Transfer,
    ticket: Option<Ticket>,
}

impl Budget {
    /// Returns a budget of `limit` bytes. A task must [run](Self::run) it.
    #[must_use]
    pub fn new(limit: usize, metrics: &Metrics) -> Self {
        Self::with(limit, metrics.transit.clone())
    }

    /// Returns a budget for which nobody ever waits.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::with(usize::MAX / 4, TransitMetrics::default())
    }

    fn with(limit: usize, metrics: TransitMetrics) -> Self {
        metrics.limit_bytes.set(limit as i64);
        let ledger = Mutex::new(Ledger::new(limit, Instant::now()));
        Self(Arc::new(Inner {
            ledger,
            queued: Level::default(),
            metrics,
            hasher: RandomState::default(),
            has_waiters: Notify::new(),
        }))
    }

    /// Returns the account of a user, which is a subject or an address.
    pub fn account(&self, user: impl Hash) -> Account {
        Account { budget: self.clone(), user: self.0.hasher.hash_one(user) }
    }

    /// Returns a level for bytes that count against the budget without belonging to a user. `gauge` shows them.
    #[must_use]
    pub fn level(&self, gauge: &Gauge) -> Level {
        self.0.queued.shown_in(gauge)
    }

    /// The size of the budget.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.ledger.lock().limit
    }

    /// Returns the bytes that transfers in this direction could take without waiting.
    #[must_use]
    pub fn spare(&self, direction: Direction) -> usize {
        self.update(|ledger| ledger.spare(direction))
    }

    /// Whether memory is short, so that [stalled](Stall) clients must give theirs up.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.update(|ledger| ledger.waiting() > 0 || ledger.used() > ledger.limit)
    }

    /// Waits until the transfer counts as stalled while memory is short. The caller must then end the transfer. If the
    /// transfer makes progress, the caller drops this future.
    pub async fn evicts(&self, stall: Stall) {
        while !stall.has_stalled(Instant::now()) || !self.is_contended() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Whether charges exceed the budget so far that large messages which cannot wait must be refused.
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.update(|ledger| ledger.is_overdrawn())
    }

    /// Checks the waiting transfers periodically, because the passing of time or the draining of a link can make room
    /// without a permit being released. It never returns.
    pub async fn run(self) {
        loop {
            self.0.has_waiters.notified().await;
            while self.update(|ledger| ledger.waiting()) > 0 {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    /// Applies `change` to the ledger, then grants the transfers that may now start and updates the metrics.
    fn update<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        let Inner { ledger, queued, metrics, .. } = &*self.0;
        let mut ledger = ledger.lock();
        ledger.queued_bytes = queued.get();
        let result = change(&mut ledger);
        let served = if ledger.waiting() > 0 { ledger.serve(Instant::now()) } else { Vec::new() };
        metrics.bytes.set((ledger.used() - ledger.queued_bytes) as i64);
        metrics.waiting.set(ledger.waiting() as i64);
        drop(ledger);
        served.into_iter().for_each(std::task::Waker::wake);
        result
    }
}

impl Account {
    /// The budget to which this account belongs.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(crate) fn user(&self) -> u64 {
        self.user
    }

    /// Charges bytes that are in memory already.
    #[must_use]
    pub fn charge(&self, direction: Direction, bytes: usize) -> Permit {
        let mut permit = Permit { budget: self.budget.clone(), transfer: self.transfer(direction, 0) };
        permit.resize(bytes);
        permit
    }

    /// Returns a permit if the bytes fit and nobody waits.
    #[must_use]
    pub fn try_acquire(&self, direction: Direction, bytes: usize) -> Option<Permit> {
        let transfer = self.transfer(direction, bytes);
        let is_granted = transfer.bytes == 0 || self.budget.update(|ledger| ledger.try_add(transfer));
        is_granted.then(|| Permit { budget: self.budget.clone(), transfer })
    }

    /// Waits for a permit. The caller should hold no other permit, or it may deadlock with itself.
    pub fn acquire(&self, direction: Direction, bytes: usize) -> Acquire {
        Acquire { budget: self.budget.clone(), transfer: self.transfer(direction, bytes), ticket: None }
    }

    fn transfer(&self, direction: Direction, bytes: usize) -> Transfer {
        Transfer { user: self.user, direction, bytes: unless_small(bytes) }
    }
}

/// Returns the bytes to charge for an item of `bytes` that joins a queue of `queued` bytes. A large item pays for
/// itself. Small items would all be free, so the one that crosses each 32 KiB boundary pays for that whole step.
#[must_use]
pub fn step_of(queued: usize, bytes: usize) -> usize {
    const STEP: usize = 2 * SMALL_BYTES;
    if bytes > SMALL_BYTES { bytes } else { (queued % STEP + bytes) / STEP * STEP }
}

fn unless_small(bytes: usize) -> usize {
    if bytes > SMALL_BYTES { bytes } else { 0 }
}

impl Permit {
    /// The bytes that this permit covers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.transfer.bytes
    }

    /// Changes the permit's size without waiting, even if that exceeds the budget.
    pub fn resize(&mut self, bytes: usize) {
        let before = self.transfer;
        self.transfer.bytes = unless_small(bytes);
        if self.transfer.bytes != before.bytes {
            self.budget.update(|ledger| {
                ledger.remove(before);
                ledger.add(self.transfer);
            });
        }
    }

    /// Ties this permit to `data`: the returned bytes hold it until their last clone is dropped.
    #[must_use]
    pub fn attach(self, data: Bytes) -> Bytes {
        struct Permitted {
            data: Bytes,
            _permit: Permit,
        }

        impl AsRef<[u8]> for Permitted {
            fn as_ref(&self) -> &[u8] {
                &self.data
            }
        }

        if self.bytes() == 0 { data } else { Bytes::from_owner(Permitted { data, _permit: self }) }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Future for Acquire {
    type Output = Permit;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Permit> {
        let Self { budget, transfer, ticket } = &mut *self;
        if transfer.bytes > 0 {
            *ticket = budget.update(|ledger| match *ticket {
                Some(ticket) => ledger.keeps_waiting(*transfer, ticket, context.waker()).then_some(ticket),
                None if ledger.try_add(*transfer) => None,
                None => {
                    budget.0.metrics.waits.inc();
                    budget.0.has_waiters.notify_one();
                    Some(ledger.enqueue(*transfer, context.waker().clone(), Instant::now()))
                }
            });
        }
        if ticket.is_some() {
            Poll::Pending
        } else {
            Poll::Ready(Permit { budget: budget.clone(), transfer: *transfer })
        }
    }
}

impl Drop for Acquire {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.budget.update(|ledger| ledger.cancel(self.transfer, ticket));
        }
    }
}

#[cfg(test)]
mod tests;
