//! Evacuates a node: moves all blobs of its store to the other stores of its cluster, and those for which these have no
//! room to federated clusters. A store that another node keeps in service is left as it is.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;

use super::Offload;
use super::neighbours::{Fill, Purpose};
use super::run::Goal;
use super::select::Scope;
use waystation_store::StoreError;

impl Offload {
    /// See [`MailboxService::evacuate`](crate::MailboxService::evacuate).
    pub fn evacuate<'a>(
        self: &'a Arc<Self>,
        report: &'a mut (dyn FnMut(u64) + Send),
    ) -> BoxFuture<'a, Result<u64, StoreError>> {
        Box::pin(async move {
            let view = self.context.cluster.nodes();
            if view.siblings().any(|member| !member.info.draining) {
                report(0);
                return Ok(0);
            }
            let staying = self.staying.load(Ordering::Relaxed);
            let is_last = staying == 0 && view.others().all(|member| member.info.draining);
            self.recover_soon();
            self.count_for_evacuation().await?;
            // This node cannot wait until a refusal is forgotten.
            self.targets.lock().forget_refusals();
            let devices = self.store.devices().await?;
            self.move_to_neighbours(Purpose::Evacuate(&devices), Fill::Threshold, report).await?;
            let before = self.store.blobs.usage().await?.blobs;
            // A node that stays and is just restarting may have room.
            if before > 0 && (staying == 0 || self.candidates().await.len() as u64 >= staying) {
                let scope = if is_last { Scope::Everything } else { Scope::Blobs };
                self.run_in(scope, Goal::Fast(0.0), &mut |moved| report(before.saturating_sub(moved.blobs))).await?;
            }
            self.move_to_neighbours(Purpose::Evacuate(&devices), Fill::Whole, report).await?;
            let left = self.store.blobs.usage().await?.blobs;
            report(left);
            Ok(left)
        })
    }

    /// See [`MailboxService::count_for_evacuation`](crate::MailboxService::count_for_evacuation).
    pub async fn count_for_evacuation(&self) -> Result<u64, StoreError> {
        drop(self.receiving.write().await);
        // Expired blobs need not be moved.
        self.store.sweep().await;
        Ok(self.store.blobs.usage().await?.blobs)
    }
}
