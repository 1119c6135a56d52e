//! Detects the problems of federation: listed clusters that have no link, key bindings in conflict, and clusters that
//! this node does not list although a listed cluster calls them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::identity::MAX_IDENTITY_BYTES;
use super::{ClusterStatus, Federation, Inner};
use waystation_cluster::federation_api::ClusterName;
use waystation_domain::principal::Principal;
use waystation_observe::problems::{Kind, Problem, drained};

/// Most missing links that are reported. Other clusters supply this data, so it must be bounded.
const MAX_MISSING: usize = 16;

impl Federation {
    /// Raises and clears the problems of this node's links to and from other clusters.
    pub fn report_problems(&self) {
        let inner = &self.inner;
        let problems = &inner.metrics.problems;
        let called = inner.called();
        let down = called.iter().filter(|cluster| !cluster.is_up()).map(|cluster| {
            let ClusterStatus { url, last_error, capacity, .. } = cluster.status();
            let error = last_error.as_deref().unwrap_or("no answer");
            let detail = match capacity.is_some_and(|last| last.draining) {
                true => drained::of_region(&url, error),
                false => format!("no link to the cluster at {url}: {error}"),
            };
            (url, detail)
        });
        problems.replace(Kind::FederationDown, down);
        inner.find_missing_links();
        let conflicts = called.iter().filter_map(|cluster| {
            let (url, count) = (&cluster.name, inner.cluster.copies.count_conflicts(&cluster.name));
            let names = if count == 1 { "name" } else { "names" };
            (count > 0).then(|| (url.to_string(), format!("the cluster at {url} has other keys for {count} {names}")))
        });
        problems.replace(Kind::FederationConflict, conflicts);
    }

    /// The names that federated clusters bind to other keys, each with that cluster.
    pub fn conflicts(&self) -> impl Iterator<Item = (ClusterName, Principal)> {
        self.inner.called().into_iter().flat_map(|cluster| {
            std::iter::repeat(cluster.name.clone()).zip(self.inner.cluster.copies.conflicts(&cluster.name))
        })
    }

    /// Puts the problems of all nodes of this cluster into the report for other clusters.
    pub fn share_problems(&self, problems: Vec<Problem>) {
        self.inner.renew_report(problems);
    }
}

impl Inner {
    /// Reports that a node of another cluster has failed to authenticate.
    pub(super) fn report_refusal(&self, reason: &'static str, detail: &str) {
        let detail = format_args!("a node of another cluster is refused: {detail}");
        self.metrics.problems.raise(Kind::FederationRefused, reason, detail);
    }

    /// Reports the clusters to which a federated cluster has a link, and which this node does not list.
    pub(super) fn find_missing_links(&self) {
        let missing = self.missing_links().unwrap_or_default();
        self.lacks_links.store(!missing.is_empty(), Ordering::Relaxed);
        self.metrics.problems.replace(Kind::FederationLinkMissing, missing.into_iter().take(MAX_MISSING));
    }

    /// Returns a description of each missing link, by the identity of the unlisted cluster. Returns `None` while some
    /// listed cluster has never answered, because it could be the one that seems to be missing.
    fn missing_links(&self) -> Option<BTreeMap<String, String>> {
        let mut known = self.identities();
        let mut reports = Vec::new();
        for cluster in self.called() {
            let names = cluster.names()?;
            known.insert(names.to_string());
            if let Some(report) = cluster.report() {
                known.extend(report.identities.iter().cloned());
                reports.push((names, report));
            }
        }
        let mut missing = BTreeMap::new();
        for (witness, report) in &reports {
            for linked in report.linked.iter().filter(|linked| !known.contains(&linked.identity)) {
                let identity = &linked.identity[..linked.identity.floor_char_boundary(MAX_IDENTITY_BYTES)];
                let detail = format!(
                    "cluster {witness} calls {identity} at {}, and this one does not: clients here get none of its \
                     blobs and vaults",
                    linked.url
                );
                missing.entry(identity.to_owned()).or_insert(detail);
            }
        }
        Some(missing)
    }
}
