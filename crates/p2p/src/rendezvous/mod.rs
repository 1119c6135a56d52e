//! Rendezvous: peers register in a namespace, and others discover them there, at any node.
//!
//! Registrations are a [replicated](super::replicated) table that is divided among the nodes. `owners` says how.
//! The crate libp2p-rendezvous is not used, because it can neither load registrations nor share them with other nodes.

mod codec;
mod cookie;
mod limits;
mod namespaces;
mod owners;
mod peer_record;
mod refusal;
mod registration;
mod serve;

use std::sync::Arc;

use libp2p::StreamProtocol;
use tokio::sync::Semaphore;

use waystation_cluster::Cluster;
use waystation_config::{Config, P2pConfig};
use waystation_observe::metrics::Metrics;
use waystation_security::limiter::{AddressLimiter, DigestKey, KeyedLimiter};
use waystation_store::{RecordKind, Records, StoreError};

use super::context::Context;
use super::replicated::ReplicatedTable;

pub use owners::{node_info, nodes_for};
pub(super) use registration::Registration;

use limits::MAX_UNCOUNTED_RENEWALS;

/// Prefix of the keys of this table in the store.
pub(super) const KEY_PREFIX: &[u8] = RecordKind::Registration.prefix().as_bytes();

/// The protocol.
pub const RENDEZVOUS: StreamProtocol = StreamProtocol::new("/rendezvous/1.0.0");

/// Maximum size of all responses that are being sent, in KiB. Over it, requests get no response, and clients have to
/// retry.
const MAX_RESPONSES_KIB: usize = 64 << 10;

/// Most pages that a node awaits from others. So many of the largest fill half of a link's queue.
const MAX_REMOTE_PAGES: usize = 4;

/// The registrations of a node.
pub struct Rendezvous {
    config: P2pConfig,
    table: ReplicatedTable<Registration>,
    requests: AddressLimiter,
    /// Limits the renewals of each peer that `requests` does not count.
    renewals: KeyedLimiter<DigestKey>,
    /// Limits the memory of responses, in KiB.
    responses: Semaphore,
    remote_pages: Semaphore,
    cluster: Cluster,
    metrics: Arc<Metrics>,
}

impl Rendezvous {
    /// Loads the registrations from the store.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn open(config: &Config, records: Arc<dyn Records>, context: Context) -> Result<Arc<Self>, StoreError> {
        let tracked = config.limits.tracked_addresses;
        let this = Arc::new(Self {
            config: config.p2p.clone(),
            table: ReplicatedTable::open(records, config.p2p.registrations_bytes, context.clone()).await?,
            requests: AddressLimiter::per_minute(config.p2p.address_rate, tracked),
            renewals: KeyedLimiter::per_minute(MAX_UNCOUNTED_RENEWALS, tracked),
            responses: Semaphore::new(MAX_RESPONSES_KIB),
            remote_pages: Semaphore::new(MAX_REMOTE_PAGES),
            cluster: context.cluster.clone(),
            metrics: context.metrics.clone(),
        });
        context.cluster.services.rendezvous_owner.fill(this.clone());
        Ok(this)
    }

    /// Applies reloaded limits.
    pub fn reconfigure(&self, config: &Config) {
        self.requests.set_rate(config.p2p.address_rate);
    }
}
