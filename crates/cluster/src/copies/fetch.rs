//! Fetches the blocks, key bindings and purges that a starting node has missed from each federated cluster.
//!
//! The other clusters would send these rows anyway, but only once they have called back, and then to whichever node
//! answers. A load balancer does not even let them reach a node that is not ready. So the node asks over its own links,
//! with the pages and digests of a [comparison](crate::comparison). Other records need no fetch: the node's own
//! comparison brings back the later versions of those that it has.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Copies;
use super::compare::access_prefixes;
use super::send::{BACKOFF, Sender};
use crate::comparison::{Direction, PAGE};
use crate::federation_api::ClusterName;
use crate::proto::RowsCompared;
use crate::purges::PURGES;
use crate::remote::Remote;
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

/// The steps by which this node has caught up with one cluster since it started.
#[derive(Default)]
pub(super) struct Heard {
    pub has_compared: AtomicBool,
    has_fetched: AtomicBool,
}

impl Sender {
    /// Fetches what this store lacks, unless an earlier link has done so.
    pub async fn fetch_missed(&self) -> Result<(), StoreError> {
        let heard = &self.remote.heard;
        if self.copies.began_empty.get().is_none() || heard.has_fetched.load(Ordering::Relaxed) {
            return Ok(());
        }
        let [blocks, bindings] = access_prefixes();
        let access = async {
            self.compare(blocks, Direction::Fetch).await?;
            self.compare(bindings, Direction::Fetch).await
        };
        tokio::try_join!(access, self.compare(PURGES.into(), Direction::Fetch))?;
        heard.has_fetched.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub async fn merge_fetched(&self, RowsCompared { rows, purges, .. }: RowsCompared) -> Result<(), StoreError> {
        if !rows.is_empty() {
            self.merge_kept(rows.into_iter().take(PAGE).filter_map(|row| row.row).collect()).await?;
        }
        let handler = self.copies.rows.purges.get().ok_or(StoreError::Stopped)?;
        let (from, mut backoff) = (Remote::Cluster(self.cluster.clone()), Backoff::new(BACKOFF.0, BACKOFF.1));
        while !purges.is_empty() && !handler.clone().import(&from, purges.clone()).await {
            backoff.wait().await;
        }
        Ok(())
    }
}

impl Copies {
    /// Makes this node fetch what it has missed from each cluster. If its store is new, the store also stays so until
    /// [`Copies::finish_catch_up`], unless another node of this cluster fills it. Call this before any link opens.
    pub fn begin_catch_up(&self, is_empty: bool) {
        self.began_empty.get_or_init(|| is_empty);
        self.claims.set_needs_regions(true);
    }

    /// Lets a new store bind names. The clusters that have not answered get their watermarks now, so that the names
    /// which are bound from here on yield to their older ones.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn finish_catch_up(&self) -> Result<(), StoreError> {
        if let Some(client) = self.federation.client.get().filter(|_| self.claims.awaits_only_regions()) {
            for cluster in client.all_clusters() {
                self.load_progress(&cluster).await?;
            }
        }
        self.claims.set_needs_regions(false);
        self.claims.bootstrap_if_alone().await;
        Ok(())
    }

    /// Whether this node has learnt all that it can expect from a cluster since it started. A cluster that copies
    /// nothing here only has to answer, because it is asked about each name.
    #[must_use]
    pub fn has_heard(&self, cluster: &ClusterName) -> bool {
        let remote = self.remote(cluster);
        let steps = [&remote.heard.has_fetched, &remote.heard.has_compared];
        self.is_one_sided(cluster) || steps.iter().all(|step| step.load(Ordering::Relaxed))
    }
}
