//! Moves bindings into the store of this node: from the one that it had before, and from evacuated nodes.

use tokio::sync::OwnedSemaphorePermit;

use super::bindings::{self, Binding, bound};
use super::{Claims, MAX_BINDS, Source};
use crate::proto::frame::Body;
use waystation_domain::principal::Principal;
use waystation_store::{Record, StoreError};

impl Claims {
    /// See [`Cluster::move_in`](crate::Cluster::move_in).
    pub(crate) async fn move_in(&self, key: &[u8], record: &Record) -> Result<bool, StoreError> {
        let Some((principal, binding)) = bindings::parse(key, record) else { return Ok(false) };
        let merged = self.inner.bindings.merge(&principal, binding).await?;
        if merged.has_new_key() {
            self.notify(&principal, &merged.binding);
            // While this node was away, others may have given the name to a newer key, or to clients without one.
            self.ask_all(self.view().others(), &Body::Bound(bound(&principal, &merged.binding))).await;
        }
        Ok(true)
    }

    /// Merges a binding of an evacuated node. It is durable on return.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn take_over(&self, principal: &Principal, binding: Binding) -> Result<(), StoreError> {
        self.learn(principal, binding, Source::Here).await.map(drop)
    }

    /// Waits for the names that this node is binding, and binds no more until the result is dropped. Claims of new
    /// names go to other nodes meanwhile, or are retried.
    pub async fn stop_binding(&self) -> Option<OwnedSemaphorePermit> {
        let all = u32::try_from(MAX_BINDS).ok()?;
        self.inner.bind_permits.clone().acquire_many_owned(all).await.ok()
    }
}
