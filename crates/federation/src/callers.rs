//! Decides which callers are served when clusters authenticate by certificates.
//!
//! An authority may sign for a whole company, and anybody can state a region's name. The operator has only expressed
//! trust in whoever answers at a listed URL. That node therefore *vouches* for the keys of all nodes of its cluster, in
//! its hello, in its reports, and even when it refuses the call.

use std::sync::Arc;

use bytes::Bytes;
use tonic::{Code, Status};

use super::auth::{ClusterAuth, Rejected, Side};
use super::cluster::FederatedCluster;
use super::identity::{MAX_MEMBERS, Names};
use super::{Inner, proto::Hello};
use waystation_cluster::membership::Membership;
use waystation_security::federation_tls::PresentedCertificates;
use waystation_security::relay_certificate::{KeyDigest, RelayCertificate};

/// The entry in a node's gossip that has the key of its certificate.
const GOSSIP_KEY: &str = "federation-key";

/// The reason of the refusal, in metrics and problems.
const UNLISTED: &str = "unlisted";

/// Most keys that are remembered for one URL. Earlier keys are kept, because connections outlive a renewal.
const MAX_KEYS: usize = 4 * MAX_MEMBERS;

impl ClusterAuth {
    /// Tells the other nodes of this cluster the key of this node's certificate, now and after each renewal.
    pub async fn publish_key(self, membership: Membership) {
        let mut files = self.changes();
        while let Some(key) = self.own_key() {
            if let Err(error) = membership.publish(GOSSIP_KEY, &key.to_string()).await {
                tracing::warn!(%error, "cannot publish the key of the federation certificate");
            }
            files.next().await;
        }
    }

    fn own_key(&self) -> Option<KeyDigest> {
        let Self::Certificates(tls, _) = self else { return None };
        tls.current().own.as_ref().map(|own| own.key)
    }
}

impl FederatedCluster {
    /// Remembers the keys for which a node at this URL has vouched.
    pub fn learn_keys(&self, keys: &[u8]) {
        let mut known = self.keys.lock();
        for key in keys.as_chunks().0.iter().take(MAX_MEMBERS).copied().map(KeyDigest) {
            known.retain(|other| *other != key);
            known.insert(0, key);
        }
        known.truncate(MAX_KEYS);
    }
}

impl Inner {
    /// The keys for which this node vouches.
    pub(super) fn keys(&self) -> Bytes {
        let view = self.cluster.view.borrow().clone();
        let others = view.others().filter_map(|member| member.info.extras.get(GOSSIP_KEY)?.parse().ok());
        self.settings.auth.own_key().into_iter().chain(others).take(MAX_MEMBERS).flat_map(|key| key.0).collect()
    }

    /// Refuses and reports a caller that is not listed.
    pub(super) fn check_listed(&self, hello: &Hello, shown: &PresentedCertificates) -> Result<(), Status> {
        let Some(name) = self.unlisted(shown) else { return Ok(()) };
        let detail = format!(
            "{name:?} calls as {}, but no listed cluster has vouched for its key: if it may read and delete all \
             blobs, add its URL to RELAY_FEDERATION_PEERS or {name:?} to RELAY_FEDERATION_CALLERS",
            Names::of(hello)
        );
        self.report_refusal(UNLISTED, &detail);
        // When two clusters meet, the first call is refused as a matter of course. The problem shows only if it lasts.
        if self.called().iter().all(|cluster| cluster.is_up()) {
            self.refuse(UNLISTED, &detail);
        }
        let advice = "it must reach this cluster at a URL in its RELAY_FEDERATION_PEERS, or allow it in its \
                      RELAY_FEDERATION_CALLERS";
        Err(Status::with_details(Code::PermissionDenied, advice, self.keys()))
    }

    /// Returns once a caller may no longer be served, because its certificate has lapsed or the list has changed.
    pub(super) async fn dismissed(&self, shown: &PresentedCertificates) -> Rejected {
        let mut changes = self.changes.subscribe();
        let unlisted = async { while self.unlisted(shown).is_none() && changes.changed().await.is_ok() {} };
        tokio::select! {
            rejected = self.invalidated(Side::Called, shown) => rejected,
            () = unlisted => Rejected::new(UNLISTED, "this cluster is no longer listed there"),
        }
    }

    /// If the caller must not be served, returns the entry of `RELAY_FEDERATION_CALLERS` that would allow it.
    fn unlisted(&self, shown: &PresentedCertificates) -> Option<String> {
        let ClusterAuth::Certificates(..) = self.settings.auth else { return None };
        // Authentication refuses a certificate that cannot be read.
        let certificate = RelayCertificate::read(shown.leaf()?)?;
        let (config, entries, key) = (&self.settings.config, self.entries(), certificate.key.to_string());
        let allows = |name: &String| name == "*" || *name == key || certificate.relays().any(|relay| relay == name);
        let vouches = |entry: &Arc<FederatedCluster>| entry.keys.lock().contains(&certificate.key);
        let lists_nobody = config.peers.is_empty() && config.callers.is_empty() && entries.is_empty();
        let is_served = lists_nobody || config.callers.iter().any(allows) || entries.iter().any(vouches);
        (!is_served).then(|| certificate.relays().next().unwrap_or(&key).to_owned())
    }
}
