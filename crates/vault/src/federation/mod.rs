//! The vault service's links to other clusters, by which requests and pairing claims cross between clusters. A
//! *federated cluster* is one that this node calls; a *caller* is a node of another cluster that has opened a link to
//! this one.
//!
//! | file | holds |
//! |---|---|
//! | `handler` | requests of callers, and outcomes of requests that were sent to federated clusters |
//! | `lookup` | looks up a vault in federated clusters, and answers the lookups of callers |
//! | `moves` | reports of sessions that begin and end, by which requests follow a vault to another cluster |
//! | `recall` | returns the requests of a link that is about to end |
//! | `quota` | memory quota for the requests of calling clusters |
//! | `claims` | pairing claims that are forwarded to the cluster of their vault |

mod claims;
mod handler;
mod lookup;
mod moves;
mod quota;
mod recall;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use waystation_cluster::Cluster;
use waystation_cluster::federation_api::{Caller, ClusterName};
use waystation_cluster::links::LinkRefused;
use waystation_cluster::negative_cache::NegativeCache;
use waystation_cluster::proto::{self, Deliver, frame::Body, refused::Reason, reply};
use waystation_cluster::semaphores::Semaphores;
use waystation_domain::ids::VaultId;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_wire::dcp::envelope::RecordId;

use super::frames;

use claims::CallerClaims;
use quota::Callers;

/// Most concurrent queries to one federated cluster.
const MAX_QUERIES: usize = 128;

/// The links to other clusters, and what is known of these.
pub struct Federation {
    cluster: Cluster,
    metrics: Arc<Metrics>,
    absent_vaults: Mutex<NegativeCache<VaultId>>,
    queries: Semaphores<ClusterName, MAX_QUERIES>,
    callers: Mutex<Callers>,
    claims: CallerClaims,
    /// Permits for the reports of callers that are being passed on.
    reports: Arc<Semaphore>,
    /// The same for their lists of tombstones.
    tombstones: Arc<Semaphore>,
    log: Mutex<LogLimiter>,
}

impl Federation {
    /// The requests of all calling clusters together may use `bytes`.
    pub fn new(cluster: Cluster, metrics: Arc<Metrics>, bytes: usize) -> Self {
        Self {
            cluster,
            metrics,
            absent_vaults: Mutex::default(),
            queries: Semaphores::default(),
            callers: Mutex::new(Callers::new(bytes)),
            claims: CallerClaims::default(),
            reports: Arc::new(Semaphore::new(moves::MAX_REPORTS)),
            tombstones: Arc::new(Semaphore::new(moves::MAX_TOMBSTONE_LISTS)),
            log: Mutex::new(LogLimiter::once_a_minute()),
        }
    }

    /// Sends the outcome of a request to the cluster that has sent it. Returns the frame if it could not be sent.
    pub fn send_outcome(&self, caller: Caller, body: Body) -> Result<(), Box<Body>> {
        if let Body::Answer(proto::Answer { record_id, .. }) | Body::Refused(proto::Refused { record_id, .. }) = &body
            && let Some(id) = frames::id_from(record_id.as_ref())
        {
            self.callers.lock().release(caller, id);
        }
        if let Body::Refused(refused) = &body
            && is_not_connected(refused)
        {
            // The caller does not ask for the vault for a while, unless it is told that the vault has registered.
            self.callers.lock().watch(caller, &VaultId::from(refused.vault_id.as_str()), time::monotonic());
        }
        let kept = body.clone();
        self.send_to_caller(caller, body).map_err(|_| Box::new(kept))
    }

    /// Sends a request or tombstones to a federated cluster. Returns a request that could not be sent, without its
    /// text.
    pub fn send_request(&self, cluster: &ClusterName, body: Body) -> Result<(), Box<Body>> {
        let deliver = match body {
            Body::Deliver(deliver) => *deliver,
            tombstones => {
                // The link counts the frames that it refuses, so the error needs no handling.
                let _ = self.cluster.federation.client.get().map(|client| client.send(cluster, None, tombstones));
                return Ok(());
            }
        };
        let unsent = Deliver {
            record_id: deliver.record_id,
            vault_id: deliver.vault_id.clone(),
            request_id: deliver.request_id.clone(),
            tickets: deliver.tickets.clone(),
            ..Deliver::default()
        };
        // The other cluster need not know the agent's address and token.
        let crossing = Deliver { crossings: deliver.crossings + 1, address: None, token: None, ..deliver };
        let client = self.cluster.federation.client.get();
        if client.is_none_or(|client| client.send(cluster, None, Body::Deliver(Box::new(crossing))).is_err()) {
            return Err(Box::new(Body::Deliver(Box::new(unsent))));
        }
        self.metrics.federation.requests_sent.inc();
        Ok(())
    }

    /// Sends a frame to a calling cluster. Fails at once if the link is full or closed.
    fn send_to_caller(&self, caller: Caller, body: Body) -> Result<(), LinkRefused> {
        let client = self.cluster.federation.client.get();
        client.ok_or(LinkRefused::Gone)?.notify(caller, &self.cluster.store, body)
    }

    fn reply(&self, caller: Caller, ask: u64, body: reply::Body) {
        if let Some(client) = self.cluster.federation.client.get() {
            client.reply(caller, ask, body);
        }
    }

    /// Reserves memory for a caller's request with `bytes` of text. Returns false if the caller's quota is exhausted,
    /// or its link has closed meanwhile, so that there is no tenant to charge.
    fn reserve(&self, caller: Caller, id: RecordId, vault: &VaultId, bytes: usize) -> bool {
        let tenant = self.cluster.federation.client.get().and_then(|client| client.tenant(caller));
        tenant.is_some_and(|tenant| self.callers.lock().take((caller, &tenant), id, vault, bytes))
    }

    /// Updates the gauge of open requests of calling clusters.
    pub fn update_metrics(&self) {
        let open = self.callers.lock().open();
        self.metrics.federation.requests_open.set(i64::try_from(open).unwrap_or(i64::MAX));
    }
}

/// Whether a request is refused because its vault is not connected there.
fn is_not_connected(refused: &proto::Refused) -> bool {
    matches!(refused.reason(), Reason::Unspecified | Reason::NotHere | Reason::NotConnected)
}
