//! Misses the regions that hold blobs of this cluster, and that this node does not list: after a restart that has
//! forgotten `peers add` or the settings for federation, and after `peers remove`.
//!
//! A client may read at any node, so each node gossips to which regions its store has offloaded blobs. A line has the
//! URL of a region, and its identity if that is known, because another node may list the region under another URL.

use std::collections::BTreeSet;

use waystation_cluster::Cluster;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::membership::Membership;
use waystation_federation::Federation;
use waystation_mailbox::MailboxService;
use waystation_observe::problems::{Kind, Problems};

/// Most regions that a node gossips, and that are read of each other node.
const MAX_GOSSIPED: usize = 32;

pub struct RegionCheck {
    cluster: Cluster,
    membership: Membership,
    mailbox: MailboxService,
    federation: Option<Federation>,
    published: String,
}

impl RegionCheck {
    /// Tells the roll call at once, because no client must be served before.
    pub fn new(
        cluster: &Cluster,
        membership: &Membership,
        mailbox: &MailboxService,
        federation: Option<Federation>,
    ) -> Self {
        let this = Self {
            cluster: cluster.clone(),
            membership: membership.clone(),
            mailbox: mailbox.clone(),
            federation,
            published: String::new(),
        };
        cluster.roll.set_unlisted_regions(this.unlisted());
        this
    }

    /// Brings the roll call, the problems and the other nodes up to date.
    pub(super) async fn check(&mut self, problems: &Problems) {
        let unlisted = self.unlisted();
        let describe = |region: &ClusterName| {
            let detail = format!("the region {region} is not listed, and the blobs offloaded to it are not delivered");
            (region.to_string(), detail)
        };
        problems.replace(Kind::RegionLost, unlisted.iter().map(describe));
        self.cluster.roll.set_unlisted_regions(unlisted);
        let text = self.to_gossip();
        if text != self.published {
            self.membership.publish_offloads(&text).await;
            self.published = text;
        }
    }

    fn to_gossip(&self) -> String {
        let client = self.cluster.federation.client.get();
        let line = |region: &ClusterName| {
            let identity = client.as_ref().and_then(|client| client.identity(region));
            format!("{region} {}\n", identity.unwrap_or_default())
        };
        self.mailbox.regions_with_blobs().iter().take(MAX_GOSSIPED).map(line).collect()
    }

    fn unlisted(&self) -> BTreeSet<ClusterName> {
        let mut regions = self.mailbox.regions_with_blobs();
        for (_, text) in self.membership.offloads_of_others() {
            for (url, identity) in text.lines().take(MAX_GOSSIPED).filter_map(|line| line.split_once(' ')) {
                if self.cluster.federation.cluster_with(identity).is_none() {
                    regions.insert(ClusterName(url.into()));
                }
            }
        }
        if let Some(federation) = self.federation.as_ref().filter(|_| !regions.is_empty()) {
            let listed = federation.clusters();
            regions.retain(|region| listed.iter().all(|listed| listed.url != *region.0));
        }
        regions
    }
}
