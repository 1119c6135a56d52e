//! The connections that the workers share.
//!
//! A worker takes a connection for each batch, and opens a further one only while it has to wait. A node thus works
//! with as few connections as the server grants. If opening a connection takes longer than a call may wait, the
//! connection still serves the next call.
//!
//! A general-purpose pool would not do, because it decides by itself when to connect and to which server. Here only the
//! monitor may connect during an outage, and each connection must reach the copy of the store that the monitor has
//! chosen.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::Shared;
use super::failure::Failure;
use crate::postgres::connect::Connection;

/// The backoff after a connection has failed to open. It applies only while other connections are open.
const BACKOFF_AFTER_FAILURE: Duration = Duration::from_secs(1);

pub(super) struct Pool {
    /// The idle connections. The most recently used one is last, and is taken first.
    idle: Mutex<Vec<Pooled>>,
    /// One permit for each idle connection. The semaphore serves waiting workers in the order of their arrival.
    turns: Semaphore,
    /// A permit for each connection that may still be opened.
    slots: Arc<Semaphore>,
    /// Each open connection holds a clone, so the reference count tells how many are open.
    open: Arc<()>,
    backoff_until: Mutex<Instant>,
}

/// A connection of a pool. Dropping it closes it, and makes room for another.
pub(super) struct Pooled {
    connection: Connection,
    /// The health epoch in which the connection was opened. A connection of an older epoch may lead to a former
    /// primary.
    epoch: u64,
    _slot: Slot,
    _open: Arc<()>,
}

/// The right to have a connection.
pub(super) type Slot = OwnedSemaphorePermit;

impl Deref for Pooled {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl Pool {
    pub(super) fn new(connections: usize) -> Self {
        Self {
            idle: Mutex::default(),
            turns: Semaphore::new(0),
            slots: Arc::new(Semaphore::new(connections)),
            open: Arc::default(),
            backoff_until: Mutex::new(Instant::now()),
        }
    }

    /// Whether no connection is open, in which case waiting for an idle one is pointless.
    pub(super) fn is_empty(&self) -> bool {
        Arc::strong_count(&self.open) == 1
    }

    /// Waits for an idle connection. Returns `None` if that connection is broken or dates from before an outage.
    pub(super) async fn take(&self, shared: &Shared) -> Option<Pooled> {
        self.turns.acquire().await.ok()?.forget();
        let taken = self.idle.lock().pop();
        taken.filter(|taken| taken.epoch == shared.health.epoch() && !taken.client().is_closed())
    }

    pub(super) fn put(&self, connection: Pooled) {
        self.idle.lock().push(connection);
        self.turns.add_permits(1);
    }

    /// Waits until another connection may be opened.
    pub(super) async fn slot(&self) -> Option<Slot> {
        let backoff_until = *self.backoff_until.lock();
        if !self.is_empty() && backoff_until > Instant::now() {
            sleep_until(backoff_until).await;
        }
        self.slots.clone().acquire_owned().await.ok()
    }

    /// Opens a connection and adds it to the idle ones, where the worker that has waited longest gets it.
    pub(super) async fn add(self: Arc<Self>, shared: Arc<Shared>, slot: Slot, epoch: u64) -> Result<(), Failure> {
        let connection = shared.connect().await;
        let connection =
            connection.inspect_err(|_| *self.backoff_until.lock() = Instant::now() + BACKOFF_AFTER_FAILURE)?;
        self.put(Pooled { connection, epoch, _slot: slot, _open: self.open.clone() });
        Ok(())
    }
}
