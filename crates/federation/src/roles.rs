//! Decides the [`Role`] of each listed URL, once a hello has shown which cluster answers there.
//!
//! The services must see each cluster only once, or they would deliver its blobs twice. The first URL at which a
//! cluster answers therefore becomes its name. Any further URL of that cluster is a *standby*, which the link uses if
//! it has to reconnect. Standbys, and URLs that lead to this node's own cluster, are *set aside*: the services do not
//! see them.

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

    /// The standby URLs of a cluster.
    pub(super) fn standbys(&self, cluster: &FederatedCluster) -> Vec<Arc<FederatedCluster>> {
        self.with_role(&Role::Standby(cluster.name.clone()))
    }

    fn with_role(&self, role: &Role) -> Vec<Arc<FederatedCluster>> {
        self.clusters.read().values().filter(|entry| entry.role() == *role).cloned().collect()
    }

    /// Installs `link` as the link of `entry`. If it leads to this cluster, or to a cluster that is known under another
    /// URL, this sets `entry` aside instead and returns false.
    pub(super) fn adopt(&self, entry: &FederatedCluster, link: &Dialled) -> bool {
        let _deciding = self.deciding.lock();
        entry.set_hello(link.hello.clone());
        let is_called = self.decide(entry, &link.hello);
        if is_called {
            entry.set_role(Role::Called);
            entry.up(link.queue.clone(), link.address.clone(), link.transport.progress.clone());
        }
        is_called
    }

    /// Checks again that `entry` is the only link to its cluster, and sets it aside if not. The nodes behind two URLs
    /// may have joined into one cluster since the link was opened.
    pub(super) fn is_only_link(&self, entry: &FederatedCluster) -> bool {
        let _deciding = self.deciding.lock();
        let Some(hello) = entry.hello() else { return true };
        self.decide(entry, &hello)
    }

    /// Returns true if `entry` should have a link of its own. Otherwise it sets `entry` aside.
    fn decide(&self, entry: &FederatedCluster, hello: &Hello) -> bool {
        let is_first_url = |other: &Arc<FederatedCluster>| {
            // Matching names suffice for a standby, because all nodes may have restarted while the link was down.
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

    /// Gives a URL the role `Own` or `Standby`, which hides it from the services.
    pub(super) fn set_aside(&self, entry: &FederatedCluster, role: Role) {
        if entry.role() == role {
            return;
        }
        match &role {
            Role::Standby(first) => {
                tracing::info!(url = %entry.name, %first, "found a second URL of a federated cluster")
            }
            _ => {
                tracing::info!(
                    url = %entry.name,
                    "skipping a URL in RELAY_FEDERATION_PEERS at which this cluster answers"
                )
            }
        }
        entry.set_role(role);
        self.release_standbys(entry);
    }

    /// Resets the standby URLs of a cluster, so that each is dialled again and gets a new role.
    pub(super) fn release_standbys(&self, cluster: &FederatedCluster) {
        self.standbys(cluster).iter().for_each(|standby| standby.start_over());
    }
}
