//! Exchanges recorded purges with a node or federated cluster that may have missed them.
//!
//! A node gets all of them. A cluster is far away, so it gets only those that a
//! [comparison](waystation_cluster::copies) finds missing there.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::oneshot;

use super::Purges;
use super::records::{self, PAGE};
use crate::nodes::{Remote, confirmed};
use crate::{ClusterName, author};
use waystation_cluster::federation_api::PurgeHandler;
use waystation_cluster::links::LinkRefused;
use waystation_cluster::proto::MailPurge;
use waystation_domain::clock::Millis;
use waystation_store::StoreError;

impl Purges {
    /// Resends the recorded purges to a node or cluster whose link is new. Does nothing for a node that shares this
    /// node's store.
    pub async fn repeat(&self, to: &Remote) -> Result<(), LinkRefused> {
        let mut pages = match to {
            Remote::Cluster(cluster) => self.context.cluster.copies.lacking_purges(cluster),
            _ if self.nodes.is_sibling(to) => return Ok(()),
            _ => self.records.pages(),
        };
        loop {
            let page = match pages.try_next().await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(()),
                Err(error) => {
                    self.context.store_failed("purges", &error);
                    // Return an error so that the resync is retried. Damage is the exception: it is permanent, and
                    // endless retries would block all other exchange with the receiver.
                    return if error.is_damage() { Ok(()) } else { Err(LinkRefused::Full) };
                }
            };
            for some in page.chunks(PAGE) {
                // Read the receiver's clock once, so that these purges all find the reading cached.
                confirmed(self.nodes.clock(to, None).await)?;
                let pass_on = matches!(to, Remote::Cluster(_)) && !self.clusters().all(|one| self.nodes.is_live(&one));
                let asked = some.iter().map(|(_, record)| async move {
                    for purge in records::decode(&record.value) {
                        confirmed(self.send(to, None, &MailPurge { pass_on, ..purge }).await)?;
                    }
                    Ok(())
                });
                join_all(asked).await.into_iter().collect::<Result<(), LinkRefused>>()?;
            }
        }
    }
}

#[async_trait]
impl PurgeHandler for Purges {
    fn identify(&self, value: &Bytes) -> u64 {
        records::decode(value).iter().fold(0, |sum, purge| sum.wrapping_add(purge.epoch))
    }

    async fn export(&self, value: &Bytes) -> Result<Vec<MailPurge>, StoreError> {
        let mut valid = Vec::new();
        for purge in records::decode(value) {
            if !author::is_void(&self.context, purge.author.as_ref()).await? {
                valid.push(purge);
            }
        }
        Ok(valid)
    }

    async fn import(self: Arc<Self>, from: &ClusterName, purges: Vec<MailPurge>) -> bool {
        let Ok(clock) = self.nodes.clock(&Remote::Cluster(from.clone()), None).await else { return false };
        let (this, (sender, is_done)) = (self.clone(), oneshot::channel());
        // The task outlives the link, because a purge that is recorded here must reach the other stores as well.
        self.context.until_stopped(async move {
            let this = &this;
            let applied = stream::iter(purges).map(Ok).try_for_each_concurrent(PAGE, |purge| async move {
                let until_ms = Millis(purge.until_ms).shifted(clock.offset.high().saturating_neg()).0;
                this.apply_in_cluster(&MailPurge { until_ms, ..purge }).await.map(drop)
            });
            let _ = sender.send(applied.await.inspect_err(|error| this.context.store_failed("purge", error)).is_ok());
        });
        is_done.await == Ok(true)
    }
}
