//! The parts of the node that all libp2p services use, and their background tasks.

use std::sync::Arc;
use std::time::Duration;

use waystation_cluster::Cluster;
use waystation_observe::metrics::Metrics;
use waystation_runtime::supervisor::Supervisor;

/// Interval at which idle connections and old gossip are removed.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// A service's access to its node; clones share it.
#[derive(Clone)]
pub struct Context {
    pub cluster: Cluster,
    pub metrics: Arc<Metrics>,
    pub supervisor: Supervisor,
}

impl Context {
    /// Runs a task until it ends or the node stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.supervisor.spawn_quiet_until_stopped(task);
    }

    /// Runs a task on which the node depends, until the node stops.
    pub fn spawn_named(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.supervisor.spawn_until_stopped(name, task);
    }

    /// Starts a task that calls `work` at this interval until the node stops.
    pub fn spawn_every(&self, interval: Duration, name: &'static str, work: impl FnMut() + Send + 'static) {
        self.supervisor.spawn_every(name, interval, work);
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use waystation_store::MemoryRecords;

    /// The context of a node that is alone.
    pub fn context() -> Context {
        let (metrics, supervisor) = (Metrics::new(), Supervisor::new());
        let cluster = Cluster::alone(Arc::new(MemoryRecords::new(1 << 20)), &metrics, &supervisor);
        Context { cluster, metrics, supervisor }
    }
}
