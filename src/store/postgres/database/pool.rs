//! The connections that the workers share.
//!
//! A worker takes one for each batch, and opens a further one only while it waits. So a node does all its work on as many
//! connections as the server grants, and a connection that takes longer than a call may wait serves the next call.
//!
//! A general pool would not do, because it decides by itself when to connect and to which server. Here only the monitor
//! may connect during an outage, and each connection must reach the copy of the store that the monitor has chosen.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::Shared;
use super::failure::Failure;
use crate::store::postgres::connect::Connection;

/// The time for which no connection is added to the open ones after one has failed to open.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);

pub(super) struct Pool {
    /// The one that was used last is at the end.
    idle: Mutex<Vec<Pooled>>,
    /// A permit for each of `idle`. It serves workers in the order in which they came.
    turns: Semaphore,
    /// A permit for each connection that may still be opened.
    slots: Arc<Semaphore>,
    /// Each open connection has a clone.
    open: Arc<()>,
    paused_until: Mutex<Instant>,
}

/// A connection of a pool. Dropping it closes it, and makes room for another.
pub(super) struct Pooled {
    connection: Connection,
    /// The epoch in which it was opened.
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
            paused_until: Mutex::new(Instant::now()),
        }
    }

    /// Whether no connection is open, so that nobody will put one back.
    pub(super) fn is_empty(&self) -> bool {
        Arc::strong_count(&self.open) == 1
    }

    /// Waits for an idle connection. Returns `None` if that had to be closed.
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
        let paused_until = *self.paused_until.lock();
        if !self.is_empty() && paused_until > Instant::now() {
            sleep_until(paused_until).await;
        }
        self.slots.clone().acquire_owned().await.ok()
    }

    /// Opens a connection for the worker that has waited longest.
    pub(super) async fn add(self: Arc<Self>, shared: Arc<Shared>, slot: Slot, epoch: u64) -> Result<(), Failure> {
        let connection = shared.connect().await;
        let connection =
            connection.inspect_err(|_| *self.paused_until.lock() = Instant::now() + PAUSE_AFTER_REFUSAL)?;
        self.put(Pooled { connection, epoch, _slot: slot, _open: self.open.clone() });
        Ok(())
    }
}
