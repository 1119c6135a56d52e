//! Finds the problems of federation: clusters without a link, and clusters that call and are not called.

use super::{ClusterStatus, Federation, Inner};
use crate::observe::problems::Kind;

/// The id and the region of a cluster.
pub(super) type Names = (String, String);

impl Federation {
    /// Raises and clears the problems of this node's links to and from other clusters.
    pub fn report_problems(&self) {
        let problems = &self.inner.metrics.problems;
        let called = self.clusters();
        let down = called.iter().filter(|cluster| !cluster.up).map(|ClusterStatus { url, last_error, .. }| {
            (url.clone(), format!("no link to the cluster at {url}: {}", last_error.as_deref().unwrap_or("no answer")))
        });
        problems.replace(Kind::FederationDown, down);
        let own_id = self.inner.settings.cluster.as_str();
        let callers = self.inner.inbound.caller_names().into_iter();
        let one_sided = callers.filter(|caller| !called.iter().any(|cluster| may_be(cluster, caller, own_id)));
        let describe = |(id, region): Names| {
            let detail = format!(
                "cluster {id} in region {region} calls this one, which does not call it: clients here get none of its \
                 blobs and vaults"
            );
            (format!("{id}/{region}"), detail)
        };
        problems.replace(Kind::FederationOneSided, one_sided.map(describe));
    }
}

impl Inner {
    /// Reports that a node of another cluster has failed to authenticate.
    pub(super) fn report_refusal(&self, reason: &'static str, detail: &str) {
        let detail = format_args!("a node of another cluster is refused: {detail}");
        self.metrics.problems.raise(Kind::FederationRefused, reason, detail);
    }
}

/// Whether a cluster that this node calls may be the one with these names. One that has never answered may be any.
/// Nodes of one cluster may be in several regions, so the region counts only where the id does not tell clusters apart.
fn may_be(called: &ClusterStatus, (id, region): &Names, own_id: &str) -> bool {
    called.cluster_id.is_empty() || (called.cluster_id == *id && (called.region == *region || id != own_id))
}
