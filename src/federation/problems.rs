//! Finds the problems of federation: clusters without a link, and clusters that this one does not call although they
//! call it, or others call them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::identity::Names;
use super::{ClusterStatus, Federation, Inner};
use crate::cluster::federation_api::ClusterName;
use crate::domain::principal::Principal;
use crate::observe::problems::{Kind, Problem};

/// Most missing links that are listed, and the longest subject of one. Other clusters choose these subjects.
const MAX_MISSING: usize = 16;
const MAX_IDENTITY_BYTES: usize = 256;

impl Federation {
    /// Raises and clears the problems of this node's links to and from other clusters.
    pub fn report_problems(&self) {
        let inner = &self.inner;
        let problems = &inner.metrics.problems;
        let called = inner.called();
        let down = called.iter().filter(|cluster| !cluster.is_up()).map(|cluster| {
            let ClusterStatus { url, last_error, .. } = cluster.status();
            let detail = format!("no link to the cluster at {url}: {}", last_error.as_deref().unwrap_or("no answer"));
            (url, detail)
        });
        problems.replace(Kind::FederationDown, down);
        let own_id = inner.settings.cluster.as_str();
        let callers = inner.inbound.caller_names().into_iter();
        let one_sided = callers.filter(|caller| !called.iter().any(|cluster| may_be(cluster.names(), caller, own_id)));
        let describe = |Names { id, region, .. }| {
            let detail = format!(
                "cluster {id} in region {region} calls this one, which does not call it: clients here get none of its \
                 blobs and vaults"
            );
            (format!("{id}/{region}"), detail)
        };
        problems.replace(Kind::FederationOneSided, one_sided.map(describe));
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

    /// Tells other clusters of these problems, which are those of all nodes of this one.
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

    /// Returns `None` while a listed cluster has never answered, because that one may be any.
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

/// Whether a cluster that this node calls may be the caller. One that has never answered may be any. Nodes of one
/// cluster may be in several regions, so the region counts only where the id does not tell clusters apart.
fn may_be(called: Option<Names>, caller: &Names, own_id: &str) -> bool {
    called.is_none_or(|called| called.is_like(caller) || (called.id == caller.id && caller.id != own_id))
}
