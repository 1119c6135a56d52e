//! Decides what a listed URL is used for, once it is known who answers there.
//!
//! The services must see each cluster once, or they would deliver its blobs twice. The first URL at which a cluster
//! answers therefore gives it its name, and its link may use the others too.

use std::sync::Arc;

use super::Inner;
use super::cluster::{FederatedCluster, Role};
use super::dial::Dialled;
use super::identity::{Names, is_same_cluster};
use super::proto::Hello;

impl Inner {
    /// All listed URLs.
    pub(super) fn entries(&self) -> Vec<Arc<FederatedCluster>> {
        self.clusters.read().values().cloned().collect()
    }

    /// The federated clusters, each of them once.
    pub(super) fn called(&self) -> Vec<Arc<FederatedCluster>> {
        self.with_role(&Role::Called)
    }

    /// The further URLs of a cluster.
    pub(super) fn standbys(&self, cluster: &FederatedCluster) -> Vec<Arc<FederatedCluster>> {
        self.with_role(&Role::Standby(cluster.name.clone()))
    }

    fn with_role(&self, role: &Role) -> Vec<Arc<FederatedCluster>> {
        self.clusters.read().values().filter(|entry| entry.role() == *role).cloned().collect()
    }

    /// Makes this the link of `entry`, unless it leads to this cluster or to one that is known under another URL.
    pub(super) fn adopt(&self, entry: &FederatedCluster, link: &Dialled) -> bool {
        let _deciding = self.deciding.lock();
        entry.greeted(link.hello.clone());
        let is_called = self.decide(entry, &link.hello);
        if is_called {
            entry.set_role(Role::Called);
            entry.up(link.queue.clone(), link.address.clone(), link.transport.progress.clone());
        }
        is_called
    }

    /// Whether a link is still the only one to its cluster. The nodes behind two URLs may have met since it was opened.
    pub(super) fn is_only_link(&self, entry: &FederatedCluster) -> bool {
        let _deciding = self.deciding.lock();
        let Some(hello) = entry.hello() else { return true };
        self.decide(entry, &hello)
    }

    fn decide(&self, entry: &FederatedCluster, hello: &Hello) -> bool {
        let is_first_url = |other: &Arc<FederatedCluster>| {
            // All nodes of a cluster may have restarted while its link was down.
            let was_first = !other.is_up() && entry.role() == Role::Standby(other.name.clone());
            let is_same = |known: Hello| {
                is_same_cluster(&known, hello) || (was_first && Names::of(&known).is_like(&Names::of(hello)))
            };
            other.name != entry.name && !other.ending.is_cancelled() && other.hello().is_some_and(is_same)
        };
        let role = match self.called().into_iter().find(is_first_url) {
            _ if self.is_own(hello) => Role::Own,
            Some(first) => Role::Standby(first.name.clone()),
            None => return true,
        };
        self.set_aside(entry, role);
        false
    }

    /// Hides a URL from the services.
    pub(super) fn set_aside(&self, entry: &FederatedCluster, role: Role) {
        if entry.role() == role {
            return;
        }
        match &role {
            Role::Standby(first) => {
                tracing::info!(url = %entry.name, %first, "found a second URL of a federated cluster")
            }
            _ => {
                tracing::info!(url = %entry.name, "skipping a URL in RELAY_FEDERATION_PEERS at which this cluster answers")
            }
        }
        entry.set_role(role);
        self.release_standbys(entry);
    }

    /// Has the further URLs of a cluster find their roles anew.
    pub(super) fn release_standbys(&self, cluster: &FederatedCluster) {
        self.standbys(cluster).iter().for_each(|standby| standby.start_over());
    }
}
