//! The directory of Dusk's clients (`/dusk/directory/1.0.0`): peers register a display name, and others search for it,
//! at any node.
//!
//! Every node has all profiles of the cluster ([`super::replicated`]), so no request waits for another node.

mod codec;
mod limits;
mod name;
mod postings;
mod profile;
mod refusal;
mod relays;
mod search;
mod serve;

use std::sync::Arc;

use libp2p::StreamProtocol;
use tokio::sync::Semaphore;

use waystation_config::{Config, P2pConfig};
use waystation_store::{RecordKind, Records, StoreError};

use super::addresses::Addresses;
use super::context::Context;
use super::rate_limiter::RateLimiter;
use super::replicated::ReplicatedTable;

pub use relays::relay_at;

use limits::MAX_SEARCHES;
use profile::Profile;
use refusal::DirectoryRefusal;
use relays::Relays;

/// Prefix of the keys of this table in the store.
pub(super) const KEY_PREFIX: &[u8] = RecordKind::Profile.prefix().as_bytes();

/// The protocol.
pub const DIRECTORY: StreamProtocol = StreamProtocol::new("/dusk/directory/1.0.0");

/// Maximum number of requests of all connections that are processed at the same time. Each counts until its peer has
/// read the answer, which is held in memory.
const MAX_REQUESTS: usize = 4096;

/// The directory of a node.
pub struct Directory {
    config: P2pConfig,
    table: ReplicatedTable<Profile>,
    relays: Relays,
    rates: RateLimiter<DirectoryRefusal>,
    /// Limits the concurrent requests.
    requests: Semaphore,
    /// Limits the concurrent searches.
    searches: Semaphore,
    context: Context,
}

impl Directory {
    /// Loads the profiles from the store.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn open(
        config: &Config,
        addresses: Arc<Addresses>,
        records: Arc<dyn Records>,
        context: Context,
    ) -> Result<Arc<Self>, StoreError> {
        let per_peer = (config.p2p.peer_rate, DirectoryRefusal::PeerRate);
        let per_address = (config.p2p.address_rate, DirectoryRefusal::AddressRate);
        Ok(Arc::new(Self {
            table: ReplicatedTable::open(records, config.p2p.directory_bytes, context.clone()).await?,
            relays: Relays::new(addresses, &config.p2p.directory_relays),
            rates: RateLimiter::new(per_peer, per_address, config.limits.tracked_addresses),
            requests: Semaphore::new(MAX_REQUESTS),
            searches: Semaphore::new(MAX_SEARCHES),
            config: config.p2p.clone(),
            context,
        }))
    }

    /// Applies reloaded limits.
    pub fn reconfigure(&self, config: &Config) {
        self.rates.set_rates(config.p2p.peer_rate, config.p2p.address_rate);
    }
}
