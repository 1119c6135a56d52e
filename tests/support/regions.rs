//! Regions that copy key bindings and records to each other, over links that a test can break.

use std::ops::Deref;

use waystation::domain::principal::Principal;

use super::federation::{NO_CATCH_UP, federated_clusters_by_proxy, federation_settings, is_federated};
use super::vault::key;
use super::{TcpProxy, TestNode, until_async};

/// Federated clusters, indexed by region and then by node. Other regions connect to the first node of each region.
pub struct Regions {
    nodes: Vec<Vec<TestNode>>,
    proxies: Vec<TcpProxy>,
}

impl Deref for Regions {
    type Target = [Vec<TestNode>];

    fn deref(&self) -> &Self::Target {
        &self.nodes
    }
}

impl Regions {
    /// Starts regions of these sizes, and waits until they have compared their stores.
    pub async fn start(sizes: &[usize], settings: &[(&str, &str)]) -> Self {
        let (nodes, proxies) = federated_clusters_by_proxy(sizes, settings).await;
        let this = Self { nodes, proxies };
        this.have_compared().await;
        this
    }

    /// Starts two single-node regions that list each other, but cannot connect until [`Regions::heal`] is called.
    pub async fn apart(settings: &[(&str, &str)]) -> Self {
        let proxies = vec![TcpProxy::start(&[]).await, TcpProxy::start(&[]).await];
        let mut nodes = Vec::new();
        for (region, other) in [("eu", proxies[1].url()), ("us", proxies[0].url())] {
            nodes.push(vec![
                TestNode::start(
                    &[&federation_settings(region, "127.0.0.1:0", &other), &[NO_CATCH_UP][..], settings].concat(),
                )
                .await,
            ]);
        }
        Self { nodes, proxies }
    }

    /// The nodes of all regions.
    pub fn nodes(&self) -> impl Iterator<Item = &TestNode> {
        self.nodes.iter().flatten()
    }

    /// Breaks all links between the regions, and waits until every node has noticed.
    pub async fn split(&self) {
        self.proxies.iter().for_each(TcpProxy::disconnect);
        for node in self.nodes() {
            is_federated(node, 0).await;
        }
    }

    /// Restores the links between the regions, and waits until all of them are up.
    pub async fn heal(&self) {
        for (proxy, nodes) in self.proxies.iter().zip(&self.nodes) {
            proxy.forward_to(&[nodes[0].node().federated.unwrap()]);
        }
        for node in self.nodes() {
            is_federated(node, self.len() - 1).await;
        }
    }

    /// Waits until every region has finished its initial copy of key bindings and records to every other region.
    pub async fn have_compared(&self) {
        for cluster in self.nodes().map(|node| &node.node().cluster) {
            for other in cluster.federation.linked_clusters() {
                until_async("the regions have compared", async || cluster.copies.has_copied(&other).await).await;
            }
            until_async("the region has caught up", async || !cluster.claims.is_new().await).await;
        }
    }
}

/// Waits until each of these nodes has a key binding from `name` to the key with this seed.
pub async fn is_bound(nodes: impl IntoIterator<Item = &TestNode>, name: &Principal, seed: u8) {
    let wanted = Some(key(seed).public_key().0.to_vec().into());
    for node in nodes {
        let claims = &node.node().cluster.claims;
        until_async(&format!("{} is bound", name.name), async || claims.key_here(name).await.unwrap() == wanted).await;
    }
}
