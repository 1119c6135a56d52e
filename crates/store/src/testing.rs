//! Records in memory with hooks, for all tests.

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;

use super::{Applied, MemoryRecords, Record, Records, StoreError, Write};
use waystation_domain::clock::Millis;

/// The future of a function that serves as a hook.
pub type Outcome = BoxFuture<'static, Result<(), StoreError>>;

/// Awaited by the calls of a store. A function serves as [`Hooks::before_scan`].
#[async_trait]
pub trait Hooks: Send + Sync {
    /// Gets the prefix of the scan, which fails if this does.
    async fn before_scan(&self, _prefix: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Gets the key of the look-up, which fails if this does.
    async fn before_get(&self, _key: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    /// The look-up is done, and returns once this does.
    async fn after_get(&self) {}

    /// The change is done, and returns once this does.
    async fn after_apply(&self) {}
}

#[async_trait]
impl<F: Fn(&[u8]) -> Outcome + Send + Sync> Hooks for F {
    async fn before_scan(&self, prefix: &[u8]) -> Result<(), StoreError> {
        self(prefix).await
    }
}

#[async_trait]
impl<H: Hooks> Records for (MemoryRecords, H) {
    async fn get(&self, key: &[u8], now: Millis) -> Result<Option<Record>, StoreError> {
        self.1.before_get(key).await?;
        let found = self.0.get(key, now).await;
        self.1.after_get().await;
        found
    }

    async fn apply(&self, writes: Vec<Write>, now: Millis) -> Result<Applied, StoreError> {
        let applied = self.0.apply(writes, now).await;
        self.1.after_apply().await;
        applied
    }

    async fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now: Millis,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        self.1.before_scan(prefix).await?;
        self.0.scan(prefix, after, limit, now).await
    }

    async fn sweep(&self, now: Millis, limit: usize) -> Result<usize, StoreError> {
        self.0.sweep(now, limit).await
    }
}
