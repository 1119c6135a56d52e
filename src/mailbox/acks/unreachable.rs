//! Finds the stores that may have a copy of an acknowledged message and cannot be reached.

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Acks, Requester};
use crate::domain::ids::StoreId;
use crate::domain::mailbox::MailboxKey;
use crate::mailbox::local_store::store_in;
use crate::mailbox::nodes::Confirmed;
use crate::runtime::time;
use crate::store::{Record, RecordKind, StoreError};

const PREFIX: &[u8] = RecordKind::SeenStore.prefix().as_bytes();

/// Stores and federated clusters that may have a copy of an acknowledged message and have not confirmed the
/// acknowledgment.
#[derive(Debug, Default)]
pub struct Unconfirmed {
    /// Stores of this cluster. Some may have a live node by now.
    pub stores: SmallVec<[StoreId; 2]>,
    /// Whether there are federated clusters, too.
    pub in_federation: bool,
}

impl Unconfirmed {
    pub fn is_empty(&self) -> bool {
        self.stores.is_empty() && !self.in_federation
    }
}

impl Acks {
    /// Records which other stores are in the cluster now, for as long as blobs live that they may have.
    pub async fn record_nodes(&self) {
        self.update_nodes().await;
        let config = &self.context.config;
        // The two intervals bridge the time until the next sweep renews the record, with a margin.
        let until = time::now().plus(config.ttl + 2 * config.cleanup_interval);
        for (store, _) in self.nodes.other_stores() {
            if let Err(error) = self.records.put(key_of(&store), Record::until(Bytes::new(), until), time::now()).await
            {
                return self.context.store_failed("nodes seen", &error);
            }
        }
    }

    /// Takes over the record of a store that this node has seen before it had its present one. False if the record is of
    /// another kind.
    pub async fn move_in(&self, key: &Bytes, record: &Record) -> Result<bool, StoreError> {
        let Some(store) = store_in(key) else { return Ok(false) };
        // A node that has moved in before this one no longer has a store with its id.
        let view = self.context.cluster.nodes();
        if view.members.get(store.as_str()).is_none_or(|node| node.store == store) {
            self.records.put(key.clone(), record.clone(), time::now()).await?;
        }
        Ok(true)
    }

    /// Records that the store which this node had before has no blobs left, so that it is no longer missed.
    pub async fn forget_former_store(&self) -> Result<(), StoreError> {
        self.forget_store(&(&self.context.cluster.me.node).into()).await
    }

    /// Records that a store will not come back, so that it is no longer missed.
    pub async fn forget_store(&self, store: &StoreId) -> Result<(), StoreError> {
        self.records.delete(key_of(store), time::now()).await
    }

    /// Returns the stores and federated clusters that may have a message that no node knows, and that did not confirm
    /// its acknowledgment. If that came from a federated cluster, only stores: it asks other clusters itself. Empty if
    /// the quota of tombstones is used up.
    pub async fn unconfirmed(
        &self,
        mailbox: MailboxKey,
        confirmed: &Confirmed,
        by: Requester,
    ) -> Result<Unconfirmed, StoreError> {
        let stores = self.unconfirmed_stores(confirmed).await?;
        let federation = self.context.federation().filter(|_| !matches!(by, Requester::Cluster(_)));
        let clusters = federation.map(|federation| federation.all_clusters()).unwrap_or_default();
        let in_federation = clusters.iter().any(|cluster| !confirmed.clusters.contains(cluster));
        let unconfirmed = Unconfirmed { stores, in_federation };
        if unconfirmed.is_empty() {
            return Ok(unconfirmed);
        }
        Ok(match self.quota.check(mailbox, by) {
            Ok(()) => unconfirmed,
            Err(exceeded) => {
                self.context.metrics.refuse(&self.context.metrics.mailbox.tombstones_refused, &exceeded, None);
                Unconfirmed::default()
            }
        })
    }

    /// Returns the other stores of this cluster, live or seen lately, that did not confirm.
    pub(super) async fn unconfirmed_stores(&self, confirmed: &Confirmed) -> Result<SmallVec<[StoreId; 2]>, StoreError> {
        let stores = self.store.other_stores().await?;
        Ok(stores.into_iter().filter(|store| !confirmed.stores.contains(store)).collect())
    }
}

fn key_of(store: &StoreId) -> Bytes {
    [PREFIX, store.as_str().as_bytes()].concat().into()
}
