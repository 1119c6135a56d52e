//! Finds the stores that may have a copy of an acknowledged message and cannot be reached.

use bytes::Bytes;

use super::{Acks, Requester};
use crate::local_store::{Target, store_in};
use crate::nodes::Confirmed;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;
use waystation_store::{Record, StoreError};

impl Acks {
    /// Records which other stores are in the cluster now, for as long as blobs live that they may have.
    pub async fn record_nodes(&self) {
        self.update_nodes().await;
        if let Err(error) = self.store.record_other_stores().await {
            self.context.store_failed("nodes seen", &error);
        }
    }

    /// Takes over the record of a store that this node has seen before it had its present one. False if the record is
    /// of another kind.
    pub async fn move_in(&self, key: &Bytes, record: &Record) -> Result<bool, StoreError> {
        let Some(store) = store_in(key) else { return Ok(false) };
        // A node that has moved in before this one no longer has a store with its id.
        let view = self.context.cluster.nodes();
        if view.members.get(store.as_str()).is_none_or(|node| node.store == store) {
            self.store.add_other_store(&store, record.clone()).await?;
        }
        Ok(true)
    }

    /// Records that the store which this node had before has no blobs left, so that it is no longer missed.
    pub async fn forget_former_store(&self) -> Result<(), StoreError> {
        self.store.forget_store(&(&self.context.cluster.me.node).into()).await
    }

    /// Returns the stores and federated clusters that may have a message that no node knows, and that did not confirm
    /// its acknowledgment. If that came from a federated cluster, only stores: it asks other clusters itself. Empty if
    /// the quota of tombstones is used up.
    pub async fn unconfirmed(
        &self,
        mailbox: MailboxKey,
        confirmed: &Confirmed,
        by: Requester,
    ) -> Result<Vec<Target>, StoreError> {
        let stores = self.unconfirmed_stores(confirmed).await?.into_iter().map(Target::Store);
        let mut clusters = self.context.all_clusters();
        clusters.retain(|cluster| !matches!(by, Requester::Cluster(_)) && !confirmed.clusters.contains(cluster));
        let unconfirmed: Vec<_> = stores.chain(clusters.into_iter().map(Target::Cluster)).collect();
        if !unconfirmed.is_empty()
            && let Err(exceeded) = self.quota.check(mailbox, by)
        {
            self.context.metrics.refuse(&self.context.metrics.mailbox.tombstones_refused, &exceeded, None);
            return Ok(Vec::new());
        }
        Ok(unconfirmed)
    }

    /// Returns the other stores of this cluster, live or seen lately, that did not confirm. A store with a loss
    /// cannot confirm for the blobs that it may get back.
    pub(super) async fn unconfirmed_stores(&self, confirmed: &Confirmed) -> Result<Vec<StoreId>, StoreError> {
        let stores = self.store.other_stores().await?.into_iter().filter(|store| !confirmed.stores.contains(store));
        Ok(stores.chain(self.nodes.lost_stores()).collect())
    }
}
