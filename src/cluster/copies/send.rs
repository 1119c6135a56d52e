//! Sends a federated cluster the rows that are new to this node, and raises its watermark once it has confirmed them.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::{BATCH_BYTES, BATCH_ROWS, Copies, NOT_LISTED, Peer, SPREAD_TIME};
use crate::cluster::claims::bindings::bound;
use crate::cluster::convert;
use crate::cluster::copy_queues::CopyQueue;
use crate::cluster::federation_api::{ClusterName, FederationClient};
use crate::cluster::links::AskError;
use crate::cluster::proto::{self, CopyRows, frame::Body, reply, row::Row};
use crate::domain::clock::Epoch;
use crate::domain::principal::Principal;
use crate::observe::log_limiter;
use crate::runtime::backoff::Backoff;
use crate::store::StoreError;

/// Timeout for a cluster to compare or store some rows.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Backoff for a request that the cluster has not confirmed, and for starting anew after the store has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The pause after a batch, in which further rows gather.
const BATCH_PAUSE: Duration = Duration::from_millis(50);

/// How long new rows are held up while the sender waits for the other nodes of its own cluster.
const MAX_HOLD_UP: Duration = Duration::from_millis(250);

/// Most batches under way. They take a tenth of a second on a line of 10 Mbit/s.
const MAX_BATCHES: usize = 4;

/// How often a watermark waits for a comparison, which makes two minutes at least. Without a limit, a cluster that
/// drags the comparison out could take every new name.
const MAX_POSTPONED: u32 = 60;

/// Sends rows over one link, and is dropped with it.
pub(super) struct Sender {
    pub copies: Arc<Copies>,
    pub queue: Arc<CopyQueue>,
    client: Arc<dyn FederationClient>,
    cluster: ClusterName,
    peer: Arc<Peer>,
    batches: Semaphore,
}

impl Copies {
    pub(super) async fn run_senders(self: Arc<Self>) {
        self.senders.run(RETRY, |cluster| self.clone().send_to(cluster)).await;
    }

    /// Keeps a cluster up to date, if it is linked and takes copies. Returns false when the store fails.
    async fn send_to(self: Arc<Self>, cluster: ClusterName) -> bool {
        let client = self.federation.client.get().filter(|client| client.linked_clusters().contains(&cluster));
        let Some(client) = client else { return true };
        if client.takes_copies(&cluster) != Some(true) {
            self.queues.close(&cluster);
            return true;
        }
        let (queue, peer) = (self.queues.open(&cluster), self.peer(&cluster));
        // Another cluster may answer at the address now.
        peer.has_sent_all.store(false, Ordering::Relaxed);
        queue.add_gap();
        let sender = Sender { copies: self, queue, client, cluster, peer, batches: Semaphore::new(MAX_BATCHES) };
        let comparisons = async {
            sender.await_own_bindings().await;
            sender.copies.load_progress(&sender.cluster).await?;
            sender.close_gaps().await
        };
        let Err(error) = tokio::try_join!(sender.send_news(), comparisons);
        if let Some(left_out) = log_limiter::once_a_minute("copy rows") {
            tracing::error!(%error, left_out, "cannot use the store to copy key bindings to another cluster; will retry");
        }
        false
    }
}

impl Sender {
    async fn send_news(&self) -> Result<Infallible, StoreError> {
        loop {
            let needs_confirmation = self.queue.take_needs_confirmation();
            let epoch = self.copies.claims.next_epoch(Epoch::default());
            self.send_waiting().await?;
            match needs_confirmation {
                true => self.confirm(epoch).await?,
                false => self.await_news(None).await,
            }
        }
    }

    /// Raises the watermark to `epoch`. That waits until earlier bindings, and any rivals of them in the other cluster,
    /// have had the time to spread.
    async fn confirm(&self, epoch: Epoch) -> Result<(), StoreError> {
        let until = Instant::now() + SPREAD_TIME;
        while Instant::now() < until {
            self.await_news(Some(until)).await;
            self.send_waiting().await?;
        }
        self.send(self.queue.take_old()).await?;
        self.send_batch(Vec::new(), false).await?;
        self.send_waiting().await?;
        if self.queue.open_gap().is_some() && self.peer.postponed.fetch_add(1, Ordering::Relaxed) < MAX_POSTPONED {
            return Ok(());
        }
        self.peer.postponed.store(0, Ordering::Relaxed);
        self.keep_sending_during(self.copies.raise_watermark(&self.cluster, epoch)).await
    }

    /// Sends new rows while `work` waits for this node's cluster. A node that is cut off from that still binds names, and
    /// the other cluster would give them away for good. The rows stay in the queue, so that they are sent again once
    /// the reply can be merged.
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

    async fn await_news(&self, at_most_until: Option<Instant>) {
        let due = self.peer.conflicts.lock().due();
        match due.into_iter().chain(at_most_until).min() {
            Some(until) => timeout_at(until, self.queue.has_news.notified()).await.unwrap_or_default(),
            None => self.queue.has_news.notified().await,
        }
    }

    /// Sends the new rows, and the bindings in conflict if they are due.
    async fn send_waiting(&self) -> Result<(), StoreError> {
        let mut rows = self.queue.take_new();
        let conflicts = self.peer.conflicts.lock().take_due(Instant::now());
        for name in conflicts {
            rows.extend(self.copies.claims.binding_here(&name).await?.map(|own| Row::Binding(bound(&name, &own))));
        }
        if !rows.is_empty() {
            self.send(rows).await?;
            sleep(BATCH_PAUSE).await;
        }
        Ok(())
    }

    /// Sends rows, and returns when they are durable in the other cluster.
    pub async fn send(&self, rows: Vec<Row>) -> Result<(), StoreError> {
        let sent = stream::iter(batches(rows)).map(|batch| self.send_batch(batch, false));
        sent.buffer_unordered(MAX_BATCHES).try_collect().await
    }

    /// Sends one batch, and merges the rows that the other cluster has kept instead.
    pub async fn send_batch(&self, rows: Vec<Row>, is_complete: bool) -> Result<(), StoreError> {
        let mut agreed: HashSet<_> = rows.iter().filter_map(name_in).collect();
        let mut kept = self.copy(rows, is_complete).await;
        // The cluster may only dispute the names that it was sent just now.
        kept.retain(|row| name_in(row).is_none_or(|name| agreed.remove(&name)));
        agreed.iter().for_each(|name| self.peer.conflicts.lock().remove(name));
        if kept.is_empty() { Ok(()) } else { self.keep_sending_during(self.merge_kept(kept)).await }
    }

    /// Has the other cluster store one batch, and returns the rows that it has kept instead.
    async fn copy(&self, rows: Vec<Row>, is_complete: bool) -> Vec<Row> {
        // The semaphore is never closed.
        let _permit = self.batches.acquire().await;
        let count = rows.len();
        let rows = rows.into_iter().map(|row| proto::Row { row: Some(row) }).collect();
        let copied = self.ask(Body::CopyRows(CopyRows { rows, is_complete }), |reply| match reply {
            reply::Body::RowsCopied(copied) => Some(copied.kept),
            _ => None,
        });
        let kept = copied.await.into_iter().take(count).filter_map(|row| row.row).collect();
        self.copies.metrics.federation.rows_sent.inc_by(count as u64);
        kept
    }

    async fn merge_kept(&self, rows: Vec<Row>) -> Result<(), StoreError> {
        self.await_own_bindings().await;
        let watermark = self.copies.watermark(&self.cluster).await?;
        let (copies, cluster, (sender, merged)) = (self.copies.clone(), self.cluster.clone(), oneshot::channel());
        // This goes on if the link ends: other nodes have to learn of a binding that is stored.
        self.copies.supervisor.spawn_quiet(async move {
            sender.send(copies.merge_all(&cluster, rows, watermark).await.map(drop)).unwrap_or_default();
        });
        merged.await.unwrap_or(Err(StoreError::Stopped))
    }

    async fn await_own_bindings(&self) {
        while !self.copies.claims.has_all() {
            sleep(BATCH_PAUSE).await;
        }
    }

    /// Repeats a request until it gets a reply that `expected` accepts.
    pub async fn ask<T>(&self, request: Body, expected: fn(reply::Body) -> Option<T>) -> T {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            match self.client.ask(&self.cluster, None, request.clone(), TIMEOUT).await.map(expected) {
                Ok(Some(reply)) => return reply,
                Err(AskError::Failed(why)) if why == NOT_LISTED => {
                    self.peer.is_one_sided.store(true, Ordering::Relaxed)
                }
                Err(AskError::Failed(why)) => {
                    if let Some(left_out) = log_limiter::once_a_minute("copies refused") {
                        let (cluster, why) = (&self.cluster, &why[..why.floor_char_boundary(256)]);
                        tracing::warn!(%cluster, why, left_out, "another cluster cannot store key bindings; will retry");
                    }
                }
                Ok(None) | Err(_) => {}
            }
            sleep(backoff.next(rand::random())).await;
        }
    }
}

fn name_in(row: &Row) -> Option<Principal> {
    if let Row::Binding(bound) = row { convert::principal_from(bound.principal.as_ref()) } else { None }
}

fn batches(rows: Vec<Row>) -> Vec<Vec<Row>> {
    let mut batches: Vec<(usize, Vec<Row>)> = Vec::new();
    for row in rows {
        match batches.last_mut().filter(|(bytes, batch)| *bytes < BATCH_BYTES && batch.len() < BATCH_ROWS) {
            Some((bytes, batch)) => {
                *bytes += row.encoded_len();
                batch.push(row);
            }
            None => batches.push((row.encoded_len(), vec![row])),
        }
    }
    batches.into_iter().map(|(_, batch)| batch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_bounded_in_rows_and_in_bytes() {
        let row = |bytes| Row::Replicated(proto::SharedRecord { value: vec![0; bytes].into(), ..Default::default() });
        let sizes = |rows| batches(rows).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(vec![row(1); BATCH_ROWS + 1]), [BATCH_ROWS, 1]);
        assert_eq!(sizes(vec![row(BATCH_BYTES / 4); 9]), [4, 4, 1]);
    }
}
