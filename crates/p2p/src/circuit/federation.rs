//! Connects circuits to peers that have their reservation in a federated cluster. All clusters are asked who has the
//! peer.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use libp2p::PeerId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::context::Context;
use waystation_cluster::federation_api::{ClusterAnswer, ClusterName};
use waystation_cluster::links::RemoteHalf;
use waystation_cluster::negative_cache::NegativeCache;
use waystation_cluster::proto::CircuitOpen;
use waystation_domain::principal::Principal;
use waystation_observe::metrics::count;
use waystation_platform::time;
use waystation_wire::p2p::circuit::Status;

use super::refusal::{CircuitRefusal, Refused};
use super::remote::{REMOTE_TIMEOUT, STOP_DELAY, remote_refusal};

/// Maximum number of concurrent look-ups at one federated cluster: a quarter of what a cluster allows each caller.
const MAX_LOOKUPS: usize = 64;

pub struct FederatedCircuits {
    context: Context,
    /// Clusters that have lately denied having a peer.
    absent: Mutex<NegativeCache<PeerId>>,
    /// Limits the concurrent look-ups at each cluster.
    lookups: Mutex<HashMap<ClusterName, Arc<Semaphore>>>,
}

impl FederatedCircuits {
    pub fn new(context: Context) -> Self {
        Self { context, absent: Mutex::default(), lookups: Mutex::default() }
    }

    /// Connects the circuit through the first federated cluster that has the target, and through the next one if that
    /// fails or takes longer than [`STOP_DELAY`]. Returns `None` if no cluster has the target.
    pub async fn connect(&self, request: &CircuitOpen, target: PeerId) -> Option<Result<Box<RemoteHalf>, Refused>> {
        let federation = &self.context.cluster.federation;
        let metrics = &self.context.metrics.federation;
        let clusters = self.candidates(&target, federation.client.get()?.serving_clusters());
        if clusters.is_empty() {
            count(&metrics.lookups, "known");
            return None;
        }
        let principal = Principal::peer(&target.to_base58());
        let ask = |cluster: ClusterName| {
            let permits = self.lookup_permits(&cluster);
            let principal = &principal;
            async move { (federation.locate(&cluster, principal, &permits).await, cluster) }
        };
        let mut lookups: FuturesUnordered<_> = clusters.into_iter().map(ask).collect();
        // The other answers are read while a circuit is being connected, so that their look-ups need not wait for it.
        let mut found = VecDeque::new();
        let mut connecting = FuturesUnordered::new();
        let mut connected = None;
        let mut delay = pin!(sleep(STOP_DELAY));
        loop {
            if (connecting.is_empty() || delay.is_elapsed())
                && let Some(cluster) = found.pop_front()
            {
                connecting.push(self.connect_at(cluster, request, target));
                delay.as_mut().reset(Instant::now() + STOP_DELAY);
            }
            tokio::select! {
                Some((answer, cluster)) = lookups.next() => match answer {
                    ClusterAnswer::Serves(..) => found.push_back(cluster),
                    ClusterAnswer::Absent => self.remember_absence(&target, &cluster),
                    ClusterAnswer::Busy => {}
                    ClusterAnswer::Silent => drop(metrics.silent.inc()),
                },
                Some(half) = connecting.next() => {
                    connected = Some(half);
                    if matches!(connected, Some(Ok(_))) {
                        break;
                    }
                }
                () = &mut delay, if !found.is_empty() => {}
                else => break,
            }
        }
        count(&metrics.lookups, if connected.is_some() { "found" } else { "absent" });
        connected
    }

    async fn connect_at(
        &self,
        cluster: ClusterName,
        request: &CircuitOpen,
        target: PeerId,
    ) -> Result<Box<RemoteHalf>, Refused> {
        let failed = (Status::ConnectionFailed, CircuitRefusal::RegionFailed);
        let client = self.context.cluster.federation.client.get().ok_or(failed)?;
        match client.circuit(&cluster, request.clone(), REMOTE_TIMEOUT).await {
            Ok(half) => half.map(Box::new).map_err(remote_refusal),
            Err(error) => {
                tracing::debug!(%cluster, %error, "could not connect a circuit through a federated cluster");
                // After any error, so that a retry does not wait for this cluster again.
                self.remember_absence(&target, &cluster);
                Err(failed)
            }
        }
    }

    /// The clusters that have not lately denied having the peer. Forgets all that are not in `clusters`.
    fn candidates(&self, peer: &PeerId, clusters: Vec<ClusterName>) -> Vec<ClusterName> {
        self.lookups.lock().retain(|cluster, _| clusters.contains(cluster));
        let absent = self.absent.lock();
        let now = time::monotonic();
        clusters.into_iter().filter(|cluster| !absent.contains(peer, cluster, now)).collect()
    }

    fn lookup_permits(&self, cluster: &ClusterName) -> Arc<Semaphore> {
        self.lookups.lock().entry(cluster.clone()).or_insert_with(|| Arc::new(Semaphore::new(MAX_LOOKUPS))).clone()
    }

    /// Remembers for a while that the cluster does not have the peer. Until then it is not asked again.
    fn remember_absence(&self, peer: &PeerId, cluster: &ClusterName) {
        if !self.absent.lock().insert(peer, cluster, time::monotonic()) {
            self.context.metrics.drop_one("circuits", "absences");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::tests::context;
    use waystation_cluster::negative_cache::TTL;

    #[tokio::test]
    async fn a_cluster_is_asked_again_after_a_while_whatever_happens_to_the_wall_clock() {
        let (circuits, peer, cluster) = (FederatedCircuits::new(context()), PeerId::random(), ClusterName("eu".into()));
        let before = time::monotonic();
        circuits.remember_absence(&peer, &cluster);
        let (absent, later) = (circuits.absent.lock(), time::monotonic().plus(TTL));
        assert!(absent.contains(&peer, &cluster, before) && !absent.contains(&peer, &cluster, later));
    }
}
