//! Makes a starting node wait for the listed regions, as it waits for its seeds.
//!
//! The other regions know which names were bound, and which users were erased, while this node was away. Clients wait
//! for that knowledge up to a time limit, after which the node asks about each name and mailbox. It cannot ask about
//! each client's blocks, so it waits for those as long as they keep arriving. A new or restored store binds no name
//! until it has heard a region, however long that takes.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use waystation_cluster::Cluster;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::membership::Membership;
use waystation_federation::{ClusterStatus, Federation, Role};
use waystation_runtime::supervisor::Supervisor;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_millis(50);

/// How long a region that has neither answered nor refused is waited for, if the node can do without it.
const DIAL_TIME: Duration = Duration::from_secs(3);

/// The wait of one node.
#[derive(Clone)]
pub struct CatchUp {
    pub cluster: Cluster,
    pub federation: Federation,
    pub membership: Membership,
    pub timeout: Duration,
    /// Whether the store is empty. It then holds nothing that was erased, so its clients need not wait for regions that
    /// are down. This lets the regions of a new federation start one after the other.
    pub is_empty: bool,
}

impl CatchUp {
    /// Returns when the node may serve clients. If it has heard no region by then, a task goes on waiting.
    pub async fn run(&self, supervisor: &Supervisor) {
        let begun = Instant::now();
        while begun.elapsed() < self.timeout && (self.expects_more(begun) || self.needs_one()) {
            sleep(INTERVAL).await;
        }
        while self.cluster.copies.awaits_blocks() {
            sleep(INTERVAL).await;
        }
        if self.needs_one() && !self.regions().any(|region| region.up) {
            tracing::warn!(
                "heard no region in RELAY_FEDERATION_PEERS within RELAY_JOIN_TIMEOUT_SECS; this node may deliver blobs \
                 that were purged or erased elsewhere until a link is up"
            );
        }
        // The first attempt is made here, or the first clients would find a store that still counts as new.
        if !self.try_to_finish().await {
            let this = self.clone();
            supervisor.spawn_quiet_until_stopped(async move {
                while !this.try_to_finish().await {
                    sleep(INTERVAL).await;
                }
            });
        }
    }

    async fn try_to_finish(&self) -> bool {
        self.has_heard_one() && self.cluster.copies.finish_catch_up().await.is_ok()
    }

    /// Whether clients should wait even for regions that are down. That gains nothing if another node of this cluster
    /// already serves, and would only slow down a rolling restart.
    fn needs_one(&self) -> bool {
        !self.is_empty && !self.has_heard_one() && !self.membership.any_other_offers(|offer| !offer.is_empty())
    }

    /// Whether the node has heard a region, or lists none but its own.
    fn has_heard_one(&self) -> bool {
        self.regions().next().is_none() || self.regions().any(|region| self.has_heard(&region))
    }

    /// Whether a region that has not been heard is likely to be heard soon. One region is not always enough, because it
    /// may have just been restored itself.
    fn expects_more(&self, begun: Instant) -> bool {
        let is_dialled = |region: &ClusterStatus| region.last_error.is_none() && begun.elapsed() < DIAL_TIME;
        self.regions().any(|region| !self.has_heard(&region) && (region.up || is_dialled(&region)))
    }

    fn has_heard(&self, region: &ClusterStatus) -> bool {
        self.cluster.copies.has_heard(&ClusterName(region.url.as_str().into()))
    }

    fn regions(&self) -> impl Iterator<Item = ClusterStatus> {
        self.federation.clusters().into_iter().filter(|listed| listed.role == Role::Called)
    }
}
