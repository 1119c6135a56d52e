//! A test backend that delays the calls to a store in memory, so that tests can provoke races.

use futures::future::BoxFuture;

use crate::backend::{Backend, Outcome, Size, SweepState, Tails};
use crate::stage::{Scan, Stage};
use crate::{MemoryMailboxes, StoreError};

/// Mailboxes in memory, for all tests. Changes are applied at once and in order, as on disk, but each call awaits the
/// function before it returns.
impl<D: Fn() -> BoxFuture<'static, ()> + Send + Sync> Backend for (MemoryMailboxes, D) {
    async fn commit<T, F>(&self, size: Size, change: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Stage<'_>) -> Result<Outcome<T>, StoreError> + Send + 'static,
    {
        let committed = self.0.commit(size, change).await;
        (self.1)().await;
        committed
    }

    async fn read<T, F>(&self, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Scan) -> Result<T, StoreError> + Send + 'static,
    {
        let found = self.0.read(read).await;
        (self.1)().await;
        found
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.0.has_room(bytes)
    }

    fn sweep_state(&self) -> &SweepState {
        self.0.sweep_state()
    }

    fn tails(&self) -> &Tails {
        self.0.tails()
    }
}
