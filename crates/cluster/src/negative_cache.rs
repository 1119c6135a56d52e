//! Negative cache: remembers which federated clusters do not serve a client. Clients retry requests for somebody who is
//! absent, and not every retry may go to every other cluster.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use smallvec::SmallVec;

use super::federation_api::ClusterName;
use waystation_domain::clock::Millis;

/// How long an entry is valid, whether the cluster said no or did not answer.
pub const TTL: Duration = Duration::from_secs(2);

/// Most absent clients in the cache. For any others each request is a new look-up.
const MAX_ABSENT: usize = 100_000;

/// For each absent client, the clusters that do not serve it, and until when that is assumed. `K` is a service's client
/// id.
#[derive(Debug)]
pub struct NegativeCache<K> {
    absent: HashMap<K, SmallVec<(ClusterName, Millis), 1>>,
    /// When expired entries were last removed.
    last_sweep: Millis,
}

impl<K> Default for NegativeCache<K> {
    fn default() -> Self {
        Self { absent: HashMap::new(), last_sweep: Millis::default() }
    }
}

impl<K: Clone + Eq + Hash> NegativeCache<K> {
    /// Records that `cluster` does not serve `client`. Returns false if the cache is full.
    pub fn insert(&mut self, client: &K, cluster: &ClusterName, now: Millis) -> bool {
        self.sweep(now);
        if self.absent.len() >= MAX_ABSENT && !self.absent.contains_key(client) {
            return false;
        }
        let clusters = self.absent.entry(client.clone()).or_default();
        clusters.retain(|(known, _)| known != cluster);
        clusters.push((cluster.clone(), now.plus(TTL)));
        true
    }

    /// Whether `cluster` is known not to serve `client`.
    #[must_use]
    pub fn contains(&self, client: &K, cluster: &ClusterName, now: Millis) -> bool {
        let clusters = self.absent.get(client).map(SmallVec::as_slice).unwrap_or_default();
        clusters.iter().any(|(known, until)| known == cluster && *until > now)
    }

    /// Removes all entries for `client`.
    pub fn remove(&mut self, client: &K) {
        self.absent.remove(client);
    }

    /// Removes the entry for `client` at `cluster`.
    pub fn remove_at(&mut self, client: &K, cluster: &ClusterName) {
        if let Some(clusters) = self.absent.get_mut(client) {
            clusters.retain(|(known, _)| known != cluster);
        }
    }

    /// Removes all entries of `cluster`: another cluster may answer at its URL by now.
    pub fn remove_cluster(&mut self, cluster: &ClusterName) {
        for clusters in self.absent.values_mut() {
            clusters.retain(|(known, _)| known != cluster);
        }
    }

    fn sweep(&mut self, now: Millis) {
        if now >= self.last_sweep.plus(TTL) {
            self.last_sweep = now;
            self.absent.retain(|_, clusters| clusters.iter().any(|(_, until)| *until > now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::VaultId;

    const NOW: Millis = Millis(1_767_323_046_000);

    #[test]
    fn an_entry_is_for_one_cluster_and_valid_for_a_while_or_until_it_is_removed() {
        let (mut cache, vault) = (NegativeCache::default(), VaultId::from("v"));
        let [eu, us] = ["eu", "us"].map(|name| ClusterName(name.into()));
        let later = NOW.plus(TTL);
        assert!(cache.insert(&vault, &eu, NOW));
        assert!(cache.contains(&vault, &eu, NOW) && !cache.contains(&vault, &us, NOW));
        assert!(!cache.contains(&vault, &eu, later));
        cache.insert(&vault, &us, NOW);
        cache.remove_at(&vault, &us);
        assert!(cache.contains(&vault, &eu, NOW) && !cache.contains(&vault, &us, NOW));
        cache.remove_cluster(&eu);
        assert!(!cache.contains(&vault, &eu, NOW));
        cache.insert(&vault, &eu, NOW);
        cache.remove(&vault);
        assert!(!cache.contains(&vault, &eu, NOW));
    }

    #[test]
    fn expired_entries_make_room() {
        let (mut cache, eu) = (NegativeCache::default(), ClusterName("eu".into()));
        let insert = |cache: &mut NegativeCache<VaultId>, n: usize, now| {
            cache.insert(&VaultId::from(n.to_string().as_str()), &eu, now)
        };
        assert!((0..MAX_ABSENT).all(|n| insert(&mut cache, n, NOW)));
        assert!(!insert(&mut cache, MAX_ABSENT, NOW), "no more than that");
        assert!(insert(&mut cache, 0, NOW), "those that are known are renewed");
        assert!(insert(&mut cache, MAX_ABSENT, NOW.plus(TTL)));
        assert_eq!(cache.absent.len(), 1);
    }
}
