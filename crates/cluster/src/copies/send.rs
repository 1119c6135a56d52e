//! Sends a federated cluster the rows that are new to this node, and raises that cluster's [watermark](super) once it
//! has confirmed them.
//!
//! Each link has one [`Sender`], which runs two loops: one drains the cluster's queue of new rows, and the other
//! [compares](super::compare) the stores when rows may have been missed. The reply to a batch contains the rows that
//! the other cluster has *kept* instead of those that were sent, and the sender merges them into this store.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Copies, NOT_LISTED, RemoteCluster, SPREAD_TIME};
use crate::claims::bindings::bound;
use crate::comparison::batches;
use crate::convert;
use crate::copy_queues::CopyQueue;
use crate::federation_api::{ClusterName, FederationClient};
use crate::links::AskError;
use crate::proto::{self, CopyRows, frame::Body, reply, row::Row};
use waystation_domain::clock::Epoch;
use waystation_domain::principal::Principal;
use waystation_observe::log_limiter;
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

/// Timeout for a cluster to compare or store some rows.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Backoff for repeating a request that the cluster has not confirmed, and for restarting after a store error.
pub(super) const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// Delay after a batch, so that further rows accumulate for the next one.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Longest delay of new rows while the sender waits for the other nodes of its own cluster.
const MAX_HOLD_UP: Duration = Duration::from_millis(250);

/// Most batches in flight. Together they take a tenth of a second at 10 Mbit/s.
const MAX_BATCHES: usize = 4;

/// Most times in a row that an unfinished comparison may postpone raising the watermark, which takes at least two
/// minutes. Without a limit, a cluster that drags out the comparison could take every new name.
const MAX_POSTPONED: u32 = 60;

/// Sends rows to one cluster. It lives as long as one link to that cluster.
pub(super) struct Sender {
    pub copies: Arc<Copies>,
    pub queue: Arc<CopyQueue>,
    client: Arc<dyn FederationClient>,
    pub cluster: ClusterName,
    pub remote: Arc<RemoteCluster>,
    /// Whether the current comparison has found rows that the cluster lacked.
    pub has_repaired: AtomicBool,
    batches: Semaphore,
}

impl Copies {
    pub(super) async fn run_senders(self: Arc<Self>) {
        self.senders.run(BACKOFF, |cluster| self.clone().send_to(cluster)).await;
    }

    /// Keeps a cluster up to date, if it is linked. Returns false after a store error, to be retried.
    async fn send_to(self: Arc<Self>, cluster: ClusterName) -> bool {
        let client = self.federation.client.get().filter(|client| client.linked_clusters().contains(&cluster));
        let Some(client) = client else { return true };
        let (queue, remote) = (self.queues.open(&cluster), self.remote(&cluster));
        // A different cluster may answer at this address now.
        remote.has_sent_all.store(false, Ordering::Relaxed);
        remote.fetch.reset();
        queue.add_gap();
        let (has_repaired, batches) = (AtomicBool::new(false), Semaphore::new(MAX_BATCHES));
        let sender = Sender { copies: self, queue, client, cluster, remote, has_repaired, batches };
        let comparisons = async {
            sender.await_own_bindings().await;
            sender.copies.load_progress(&sender.cluster).await?;
            tokio::try_join!(sender.fetch_missed(), sender.close_gaps())
        };
        let Err(error) = tokio::try_join!(sender.send_new_rows(), comparisons);
        // A starting node must not wait for blocks that it cannot store.
        sender.remote.fetch.reset();
        if let Some(left_out) = log_limiter::once_a_minute("copy rows") {
            tracing::error!(
                %error, left_out,
                "cannot use the store to copy key bindings to another cluster; will retry"
            );
        }
        false
    }
}

impl Sender {
    /// Sends rows as they are queued, and raises the watermark after new bindings. Returns only if the store fails.
    async fn send_new_rows(&self) -> Result<Infallible, StoreError> {
        loop {
            let needs_confirmation = self.queue.take_needs_confirmation();
            let epoch = self.copies.claims.next_epoch(Epoch::default());
            self.send_waiting().await?;
            match needs_confirmation {
                true => self.confirm(epoch).await?,
                false => self.wait_for_rows(None).await,
            }
        }
    }

    /// Raises the watermark to `epoch`. It first waits until earlier bindings, and any competing bindings in the other
    /// cluster, have had time to spread. An unfinished comparison postpones the raise, up to [`MAX_POSTPONED`] times.
    async fn confirm(&self, epoch: Epoch) -> Result<(), StoreError> {
        let until = Instant::now() + SPREAD_TIME;
        while Instant::now() < until {
            self.wait_for_rows(Some(until)).await;
            self.send_waiting().await?;
        }
        self.send_rows(self.queue.take_old()).await?;
        self.send_batch(Vec::new(), false).await?;
        self.send_waiting().await?;
        if self.queue.open_gap().is_some() && self.remote.postponed.fetch_add(1, Ordering::Relaxed) < MAX_POSTPONED {
            return Ok(());
        }
        self.remote.postponed.store(0, Ordering::Relaxed);
        self.keep_sending_during(self.copies.raise_watermark(&self.cluster, epoch)).await
    }

    /// Runs `work`, which waits for other nodes of this cluster, and keeps sending new rows meanwhile.
    ///
    /// A node that is cut off from its own cluster still binds names. If it did not send them, the other cluster could
    /// bind them permanently to other keys. The replies are ignored here, and the rows stay in the queue, so that they
    /// are sent again when the replies can be merged.
    async fn keep_sending_during<T>(&self, work: impl Future<Output = T>) -> T {
        let sending = async {
            loop {
                sleep(MAX_HOLD_UP).await;
                for batch in batches(self.queue.peek_new()) {
                    self.copy(batch, false).await;
                }
            }
        };
        tokio::select! {
            output = work => output,
            never = sending => never,
        }
    }

    /// Waits until rows are queued, the conflicts are due to be resent, or `at_most_until` has passed.
    async fn wait_for_rows(&self, at_most_until: Option<Instant>) {
        let due = self.remote.conflicts.lock().due();
        match due.into_iter().chain(at_most_until).min() {
            Some(until) => timeout_at(until, self.queue.has_news.notified()).await.unwrap_or_default(),
            None => self.queue.has_news.notified().await,
        }
    }

    /// Sends the new rows, and the bindings in conflict if they are due.
    async fn send_waiting(&self) -> Result<(), StoreError> {
        let mut rows = self.queue.take_new();
        let conflicts = self.remote.conflicts.lock().take_due(Instant::now());
        for name in conflicts {
            match self.copies.claims.binding_here(&name).await? {
                Some(own) => rows.push(Row::Binding(bound(&name, &own))),
                None => self.remote.conflicts.lock().remove(&name),
            }
        }
        if !rows.is_empty() {
            self.send_rows(rows).await?;
            sleep(BATCH_DELAY).await;
        }
        Ok(())
    }

    /// Sends rows, and returns when they are durable in the other cluster.
    pub async fn send_rows(&self, rows: Vec<Row>) -> Result<(), StoreError> {
        let sent = stream::iter(batches(rows)).map(|batch| self.send_batch(batch, false));
        sent.buffer_unordered(MAX_BATCHES).try_collect().await
    }

    /// Sends one batch, and merges the rows that the other cluster has kept instead.
    pub async fn send_batch(&self, rows: Vec<Row>, is_complete: bool) -> Result<(), StoreError> {
        let mut agreed: HashSet<_> = rows.iter().filter_map(name_in).collect();
        let mut kept = self.copy(rows, is_complete).await;
        // The other cluster may dispute only the names in this batch, and each of them only once.
        kept.retain(|row| name_in(row).is_none_or(|name| agreed.remove(&name)));
        agreed.iter().for_each(|name| self.remote.conflicts.lock().remove(name));
        if kept.is_empty() { Ok(()) } else { self.keep_sending_during(self.merge_kept(kept)).await }
    }

    /// Asks the other cluster to store one batch, and returns the rows that it has kept instead.
    async fn copy(&self, rows: Vec<Row>, is_complete: bool) -> Vec<Row> {
        // The semaphore is never closed.
        let _permit = self.batches.acquire().await;
        let count = rows.len();
        let rows = rows.into_iter().map(|row| proto::Row { row: Some(row) }).collect();
        let kept = |reply| if let reply::Body::RowsCopied(copied) = reply { Some(copied.kept) } else { None };
        let copied = self.ask_until_answered(Body::CopyRows(CopyRows { rows, is_complete }), kept, || ());
        let kept = copied.await.into_iter().take(count).filter_map(|row| row.row).collect();
        self.copies.metrics.federation.rows_sent.inc_by(count as u64);
        kept
    }

    /// Merges the rows that the other cluster has kept. They come from the address that the operator has listed, so
    /// they may replace bindings that are later than the watermark.
    pub async fn merge_kept(&self, rows: Vec<Row>) -> Result<(), StoreError> {
        self.await_own_bindings().await;
        let watermark = self.copies.watermark(&self.cluster).await?;
        let (copies, cluster, (sender, merged)) = (self.copies.clone(), self.cluster.clone(), oneshot::channel());
        // Merge in a task that outlives the link, because other nodes must be told of any binding that gets stored.
        self.copies.supervisor.spawn_quiet(async move {
            let _ = sender.send(copies.merge_all(&cluster, rows, watermark).await.map(drop));
        });
        merged.await.unwrap_or(Err(StoreError::Stopped))
    }

    /// Waits until this store has caught up with the bindings of its own cluster.
    async fn await_own_bindings(&self) {
        while !self.copies.claims.has_all() {
            sleep(BATCH_DELAY).await;
        }
    }

    /// Repeats a request with backoff until it gets a reply that `expected` accepts.
    pub async fn ask_until_answered<T>(
        &self,
        request: Body,
        expected: fn(reply::Body) -> Option<T>,
        on_failure: impl Fn(),
    ) -> T {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            match self.client.ask(&self.cluster, None, request.clone(), TIMEOUT).await.map(expected) {
                Ok(Some(reply)) => return reply,
                Err(AskError::Failed(why)) if why == NOT_LISTED => {
                    self.remote.is_one_sided.store(true, Ordering::Relaxed)
                }
                Err(AskError::Failed(why)) => {
                    if let Some(left_out) = log_limiter::once_a_minute("copies refused") {
                        let (cluster, why) = (&self.cluster, &why[..why.floor_char_boundary(256)]);
                        tracing::warn!(
                            %cluster, why, left_out,
                            "another cluster cannot store key bindings; will retry"
                        );
                    }
                }
                Ok(None) | Err(_) => {}
            }
            on_failure();
            backoff.wait().await;
        }
    }
}

fn name_in(row: &Row) -> Option<Principal> {
    if let Row::Binding(bound) = row { convert::principal_from(bound.principal.as_ref()) } else { None }
}
