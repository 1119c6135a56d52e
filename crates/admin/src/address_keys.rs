//! Exchanges the keys of the digests of addresses with each listed region. Regions have different secrets, and without
//! these keys a block or a refusal of a sender that is known only by its address would hold in just one of them.
//!
//! Each side asks when its link comes up, and both learn from one exchange. The link that comes up first may be refused
//! as not listed yet, and then the other one makes up for it.

use std::sync::Arc;
use std::time::Duration;

use super::nodes::UNKNOWN_QUERY;
use super::service::Service;
use waystation_cluster::federation_api::{Caller, ClusterName, FederationHandler};
use waystation_cluster::proto::admin_query::Request;
use waystation_cluster::proto::frame::Body;
use waystation_domain::ids::StoreId;
use waystation_platform::backoff::Backoff;
use waystation_security::address_digests::MAX_KEYS;

/// Most attempts over one link, and the bounds of the pauses between them. They outlast a region that is overloaded for
/// a while, and end for one that does not list this cluster.
const ATTEMPTS: usize = 10;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

impl Service {
    /// Exchanges the keys over the links that are up, and over each later one.
    pub(super) fn exchange_address_keys(self: &Arc<Self>) {
        let federation = &self.parts.cluster.federation;
        federation.address_keys.fill(self.clone());
        federation.linked_clusters().iter().for_each(|region| self.cluster_up(region));
    }

    /// Adds the keys of a region to this cluster's, and returns them all.
    pub(super) async fn add_address_keys(&self, theirs: &[u8]) -> anyhow::Result<Vec<u8>> {
        let cluster = &self.parts.cluster;
        let known = cluster.addresses().keys();
        theirs.as_chunks().0.iter().take(MAX_KEYS).for_each(|key| cluster.addresses().add_key(*key));
        cluster.records.save_address_keys().await?;
        Ok(known.concat())
    }

    /// Returns whether there is no need to try again.
    async fn exchange_with(&self, region: &ClusterName) -> bool {
        let cluster = &self.parts.cluster;
        match self.ask_region::<Vec<u8>>(region, Request::AddressKeys, &cluster.addresses().keys().concat()).await {
            Ok(theirs) => self.add_address_keys(&theirs).await.is_ok(),
            Err(failure) => failure.error == UNKNOWN_QUERY || !cluster.federation.linked_clusters().contains(region),
        }
    }
}

impl FederationHandler for Service {
    fn cluster_up(&self, region: &ClusterName) {
        // A cluster without a secret has a key that everybody knows.
        let config = &self.parts.config.cluster;
        let Some(this) = self.this.upgrade().filter(|_| config.secret.is_some() || config.is_lone) else { return };
        let region = region.clone();
        self.parts.supervisor.spawn_quiet_until_stopped(async move {
            let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
            for _ in 0..ATTEMPTS {
                if this.exchange_with(&region).await {
                    return;
                }
                backoff.wait().await;
            }
        });
    }

    fn caller_frame(&self, _: Caller, _: u64, _: Option<StoreId>, _: Body) {}

    fn caller_gone(&self, _: Caller) {}

    fn cluster_frame(&self, _: &ClusterName, _: Option<StoreId>, _: Body) {}
}
