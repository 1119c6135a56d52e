//! Fetches the blocks, key bindings and purges that this node has missed from a federated cluster, over each new link.
//!
//! The other clusters would send these rows anyway, but only once they have called back, and then to whichever node
//! answers. A load balancer does not even let them reach a node that is not ready. So the node asks over its own links,
//! with the pages and digests of a [comparison](crate::comparison). Other records need no fetch: the node's own
//! comparison brings back the later versions of those that it has.
//!
//! A node that fetches also knows when it has all rows. Until then it is *behind* that cluster, and asks it about each
//! name and each mailbox that a client needs. It is not behind a cluster that has no link or keeps failing, because one
//! region's outage must not stop the others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::Instant;

use super::Copies;
use super::compare::access_prefixes;
use super::send::{BACKOFF, Sender};
use crate::comparison::{Comparison, Direction, Other, PAGE};
use crate::federation_api::ClusterName;
use crate::proto::{CompareRows, RowsCompared};
use crate::purges::PURGES;
use crate::remote::Remote;
use waystation_platform::backoff::Backoff;
use waystation_store::{Record, StoreError};

/// A cluster that has refused a request of the fetch for this long counts as down, although its link is up.
const MAX_FAILING: Duration = Duration::from_secs(5);

/// The steps by which this node has caught up with one cluster since it started.
#[derive(Default)]
pub(super) struct Heard {
    pub has_compared: AtomicBool,
    has_fetched: AtomicBool,
}

/// How far the fetch over the present link has come.
#[derive(Default)]
pub(super) struct Fetch {
    has_begun: AtomicBool,
    has_blocks: AtomicBool,
    has_bindings: AtomicBool,
    has_purges: AtomicBool,
    /// Whether the cluster has failed for [`MAX_FAILING`], and has answered no request of the fetch since.
    is_failing: AtomicBool,
}

impl Fetch {
    pub fn reset(&self) {
        for flag in [&self.has_begun, &self.has_blocks, &self.has_bindings, &self.has_purges, &self.is_failing] {
            flag.store(false, Ordering::Relaxed);
        }
    }
}

impl Sender {
    /// Fetches what this store lacks. Blocks come first, because the cluster is not asked about each client.
    pub async fn fetch_missed(&self) -> Result<(), StoreError> {
        if !self.copies.fetches.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (fetch, [blocks, bindings]) = (&self.remote.fetch, access_prefixes());
        fetch.has_begun.store(true, Ordering::Relaxed);
        self.fetch_all(blocks, &fetch.has_blocks).await?;
        tokio::try_join!(
            self.fetch_all(bindings, &fetch.has_bindings),
            self.fetch_all(PURGES.into(), &fetch.has_purges)
        )?;
        self.remote.heard.has_fetched.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn fetch_all(&self, prefix: Bytes, has_all: &AtomicBool) -> Result<(), StoreError> {
        Comparison::with_cluster(&self.copies.rows, prefix, Direction::Fetch).run(&Fetcher(self)).await?;
        has_all.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// The other side of the comparisons that fetch.
struct Fetcher<'a>(&'a Sender);

#[async_trait]
impl Other for Fetcher<'_> {
    type Error = StoreError;

    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, StoreError> {
        let (begun, is_failing) = (Instant::now(), &self.0.remote.fetch.is_failing);
        let on_failure = || _ = is_failing.fetch_or(begun.elapsed() >= MAX_FAILING, Ordering::Relaxed);
        let compared = self.0.compare(request, on_failure).await;
        is_failing.store(false, Ordering::Relaxed);
        Ok(compared)
    }

    async fn send(&self, _: Vec<(Bytes, Record)>) -> Result<(), StoreError> {
        Ok(())
    }

    async fn merge(&self, RowsCompared { rows, purges, .. }: RowsCompared) -> Result<(), StoreError> {
        if !rows.is_empty() {
            self.0.merge_kept(rows.into_iter().take(PAGE).filter_map(|row| row.row).collect()).await?;
        }
        let handler = self.0.copies.rows.purges.get().ok_or(StoreError::Stopped)?;
        let (from, mut backoff) = (Remote::Cluster(self.0.cluster.clone()), Backoff::new(BACKOFF.0, BACKOFF.1));
        while !purges.is_empty() && !handler.clone().import(&from, purges.clone()).await {
            backoff.wait().await;
        }
        Ok(())
    }
}

impl Copies {
    /// Makes this node fetch what it has missed over each new link. Call this before any link opens.
    pub fn enable_fetching(&self) {
        self.fetches.store(true, Ordering::Relaxed);
    }

    /// Whether a cluster is still sending the blocks and releases that this node has missed.
    #[must_use]
    pub fn awaits_blocks(&self) -> bool {
        let has_begun = |cluster: &ClusterName| self.remote(cluster).fetch.has_begun.load(Ordering::Relaxed);
        let awaits = |cluster: &ClusterName| has_begun(cluster) && self.is_behind(cluster, |fetch| &fetch.has_blocks);
        self.federation.linked_clusters().iter().any(awaits)
    }

    /// Whether this node has yet to fetch the bindings of a cluster that is up.
    pub(super) fn lacks_bindings_of(&self, cluster: &ClusterName) -> bool {
        self.is_behind(cluster, |fetch| &fetch.has_bindings)
    }

    /// Whether this node has yet to fetch the purges of a cluster that is up.
    #[must_use]
    pub fn lacks_purges_of(&self, cluster: &ClusterName) -> bool {
        self.is_behind(cluster, |fetch| &fetch.has_purges)
    }

    fn is_behind(&self, cluster: &ClusterName, step: fn(&Fetch) -> &AtomicBool) -> bool {
        let remote = self.remote(cluster);
        let reasons_to_go_on = [step(&remote.fetch), &remote.fetch.is_failing, &remote.is_one_sided];
        self.fetches.load(Ordering::Relaxed)
            && !reasons_to_go_on.iter().any(|flag| flag.load(Ordering::Relaxed))
            && self.federation.linked_clusters().contains(cluster)
    }

    /// Keeps a new store new until [`Copies::finish_catch_up`], unless another node of this cluster fills it. Call this
    /// before any link opens.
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
