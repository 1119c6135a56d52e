//! Background loops that recover offers and exchange acknowledgments of moved blobs, with each target at its own pace.

use std::sync::Arc;
use std::time::Duration;

use super::Offload;
use crate::local_store::Target;
use waystation_cluster::resync::Resync;
use waystation_store::StoreError;

#[derive(Debug, Clone, Copy)]
enum Task {
    Recover,
    ExchangeAcks,
}

impl Task {
    /// Name in the list of the node's tasks.
    fn name(self) -> &'static str {
        match self {
            Self::Recover => "offload notes",
            Self::ExchangeAcks => "offload follow-up",
        }
    }
}

impl Offload {
    /// Starts both loops. They run at this interval, and at once when woken, until the node stops.
    pub(super) fn start_reconciling(self: &Arc<Self>, interval: Duration) {
        for task in [Task::Recover, Task::ExchangeAcks] {
            let this = self.clone();
            self.context.run(task.name(), async move { this.reconcile_all(task, interval).await });
        }
    }

    async fn reconcile_all(&self, task: Task, interval: Duration) {
        let resync = Resync::default();
        let reconcile = |target: Option<Target>| async move {
            let result = self.reconcile(task, target.as_ref()).await;
            result.inspect_err(|error| self.context.loop_failed(task.name(), task.name(), error)).is_ok()
        };
        tokio::join!(self.request_all(task, interval, &resync), resync.run((interval, interval), reconcile));
    }

    /// Requests the reconciliation of all targets at each interval, and when woken.
    async fn request_all(&self, task: Task, interval: Duration, resync: &Resync<Option<Target>>) {
        let woken = match task {
            Task::Recover => &self.recover_now,
            Task::ExchangeAcks => &self.exchange_now,
        };
        loop {
            match self.targets(task).await {
                Ok(targets) => targets.into_iter().for_each(|target| resync.request(target)),
                Err(error) => self.context.loop_failed(task.name(), task.name(), &error),
            }
            // The timeout is the next interval.
            let _ = tokio::time::timeout(interval, woken.notified()).await;
        }
    }

    /// `None` stands for the other stores of this cluster, with which acknowledgments are exchanged all together.
    async fn targets(&self, task: Task) -> Result<Vec<Option<Target>>, StoreError> {
        Ok(match task {
            Task::Recover => self.open_targets().await?.into_iter().map(Some).collect(),
            Task::ExchangeAcks => {
                let clusters = self.context.cluster.federation.linked_clusters().into_iter();
                clusters.map(Target::Cluster).map(Some).chain([None]).collect()
            }
        })
    }

    async fn reconcile(&self, task: Task, target: Option<&Target>) -> Result<(), StoreError> {
        match (task, target) {
            (Task::Recover, Some(target)) => self.recover(target).await,
            (Task::Recover, None) => Ok(()),
            (Task::ExchangeAcks, Some(Target::Cluster(cluster))) => self.acks.exchange(Some(cluster)).await,
            (Task::ExchangeAcks, _) => self.acks.exchange(None).await,
        }
    }
}
