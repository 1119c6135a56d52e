//! Purges mailboxes in all stores: at once in those with a live node, and in the others when they are back.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;

use super::context::Context;
use super::local_store::{LocalStore, SWEEP};
use super::nodes::{NODE_TIMEOUT, Nodes, Remote, ack_result, confirmed, convert};
use crate::cluster::links::LinkRefused;
use crate::cluster::proto::{MailPurge, frame::Body};
use crate::domain::clock::{Epoch, Millis};
use crate::domain::mailbox::MailboxKey;
use crate::runtime::backoff::Backoff;
use crate::runtime::time;
use crate::store::{Applied, Record, RecordKind, Records, StoreError, Write};

/// Time-out for the answers of other nodes, after which the client gets its answer without them.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a purge counts as recent: longer than [`PURGE_TIMEOUT`], so that its client has the answer by then.
const RECENT: Duration = Duration::from_secs(4);

/// Maximum number of recent purges that are remembered: some 300 KiB. Beyond it, a client may be told too few deleted
/// blobs.
const MAX_RECENT: usize = 1 << 12;

/// Retry delays, from first to longest, for a node that did not answer.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// Number of purge records that are read, and repeated to another node or cluster, at a time: a quarter of the requests
/// that a cluster answers at once for each caller.
const PAGE: usize = 64;

/// Maximum number of purges kept for nodes that are away: some 30 MiB. Beyond it, a node that was away may still
/// deliver purged blobs, until they are purged again or expire.
const MAX_KEPT: usize = 1 << 17;

const PREFIX: &[u8] = RecordKind::Purge.prefix().as_bytes();

/// Purges of this node, and records of them for nodes that are away. After an error of the store, some of the blobs may
/// be deleted.
pub struct Purges {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    records: Arc<dyn Records>,
    nodes: Arc<Nodes>,
    kept: AtomicUsize,
    /// Mailboxes that were purged here recently.
    recent: Mutex<HashMap<MailboxKey, Instant>>,
}

impl Purges {
    pub fn new(
        context: &Arc<Context>,
        store: &Arc<LocalStore>,
        records: Arc<dyn Records>,
        nodes: &Arc<Nodes>,
    ) -> Arc<Self> {
        let context = context.clone();
        let store = store.clone();
        let nodes = nodes.clone();
        Arc::new(Self { context, store, records, nodes, kept: AtomicUsize::new(0), recent: Mutex::default() })
    }

    /// Purges a mailbox on all nodes. Returns the number of deleted blobs on the nodes that answered in time.
    pub async fn purge(self: &Arc<Self>, mailbox: MailboxKey) -> Result<u64, StoreError> {
        self.purge_all(MailPurge { mailbox: convert::mailbox(&mailbox), ..MailPurge::default() }).await
    }

    /// Purges the mailboxes of all devices of a client on all nodes. Returns the number of deleted messages.
    pub async fn purge_devices(self: &Arc<Self>, client: &str) -> Result<u64, StoreError> {
        self.purge_all(MailPurge { devices_of: client.to_owned(), ..MailPurge::default() }).await
    }

    async fn purge_all(self: &Arc<Self>, purge: MailPurge) -> Result<u64, StoreError> {
        let epoch = self.context.cluster.claims.next_epoch(Epoch(0)).0;
        let purge = MailPurge { until_ms: time::now().0, epoch, ..purge };
        // As on other nodes, blobs that come from now on stay. Their senders are told that they are stored.
        let your_until_ms = self.cutoff().await?.0;
        let here = self.apply(&MailPurge { your_until_ms, ..purge.clone() }).await?;
        Ok(here + self.purge_at(self.nodes.remotes(), &purge).await)
    }

    /// Applies a purge from a federated cluster on all nodes of this one. Returns the number of deleted blobs on the
    /// nodes that answered in time, or this node's time in milliseconds if the purge names no mailbox.
    pub async fn apply_in_cluster(self: &Arc<Self>, purge: &MailPurge) -> Result<u64, StoreError> {
        let here = self.apply(purge).await?;
        if record_key(purge).is_none() {
            return Ok(here);
        }
        if purge.your_until_ms > 0 {
            // `your_until_ms` is by this node's clock, so the other nodes are asked for their own time.
            let others = self.nodes.other_stores().into_iter().map(|(_, run)| Remote::Node(run));
            return Ok(here + self.purge_at(others, &MailPurge { your_until_ms: 0, ..purge.clone() }).await);
        }
        let replies = self.context.cluster.ask_stores(&Body::MailPurge(purge.clone()), NODE_TIMEOUT).await;
        let results = replies.into_iter().filter_map(|(_, reply)| ack_result(reply).ok());
        Ok(here + results.map(|result| result.deleted).sum::<u64>())
    }

    async fn purge_at(self: &Arc<Self>, remotes: impl Iterator<Item = Remote>, purge: &MailPurge) -> u64 {
        let asked = remotes.map(|remote| {
            let (this, purge, (sender, answer)) = (self.clone(), purge.clone(), oneshot::channel());
            // The task continues after the client has its answer. If this node restarts, the other node gets the purge
            // on the next link.
            self.context.until_stopped(async move {
                sender.send(this.retry_at(&remote, purge).await).unwrap_or_default();
            });
            tokio::time::timeout(PURGE_TIMEOUT, answer)
        });
        let answers = join_all(asked).await;
        answers.into_iter().filter_map(|answer| answer.ok()?.ok()).sum()
    }

    async fn ask(&self, remote: &Remote, purge: &MailPurge) -> Option<u64> {
        let result = ack_result(self.nodes.ask(remote, Body::MailPurge(purge.clone())).await);
        result.ok().map(|result| result.deleted)
    }

    /// Sends a purge until the receiver confirms it. Returns the number of deleted blobs. A receiver that is gone gets
    /// the purge when it is back.
    async fn retry_at(&self, remote: &Remote, mut purge: MailPurge) -> u64 {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let begun = Instant::now();
        while self.nodes.is_live(remote) {
            if purge.your_until_ms == 0
                && let Some(theirs) = self.ask(remote, &cutoff_query()).await
                // After the time-out the client has its answer, and blobs that arrived since must stay.
                && begun.elapsed() < PURGE_TIMEOUT
            {
                purge.your_until_ms = theirs;
            }
            if (purge.your_until_ms > 0 || begun.elapsed() >= PURGE_TIMEOUT)
                && let Some(count) = self.ask(remote, &purge).await
            {
                return count;
            }
            tokio::time::sleep(backoff.next(rand::random())).await;
        }
        0
    }

    /// Repeats all purges that this node has applied to a node or cluster whose link is new, unless that has the same
    /// store.
    pub async fn repeat(&self, to: &Remote) -> Result<(), LinkRefused> {
        if self.nodes.is_sibling(to) {
            return Ok(());
        }
        let mut after: Option<Bytes> = None;
        loop {
            let page = match self.records.scan(PREFIX, after.as_deref(), PAGE, time::now()).await {
                Ok(page) => page,
                Err(error) => {
                    self.context.store_failed("purges", &error);
                    return Ok(());
                }
            };
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(last.clone());
            let purges = page.into_iter().map(|(_, record)| MailPurge::decode(record.value).unwrap_or_default());
            let asked = purges.map(|purge| self.nodes.ask(to, Body::MailPurge(purge)));
            join_all(asked).await.into_iter().try_for_each(confirmed)?;
        }
    }

    /// Applies a purge on this node, unless it is a repetition and this purge, or a later one of the same mailbox, was
    /// applied already. Returns the number of deleted blobs.
    ///
    /// A purge that names no mailbox asks for a time in milliseconds: it is a [`cutoff_query`] or, if it has a time
    /// itself, the query by which a sweep compares the clocks.
    pub async fn apply(&self, purge: &MailPurge) -> Result<u64, StoreError> {
        let Some(key) = record_key(purge) else {
            let is_clock_query = purge.until_ms > 0;
            return Ok(if is_clock_query { time::now().0 } else { self.cutoff().await?.0 });
        };
        let is_known = self.recorded(&key).await?.is_some_and(|(_, newest)| newest.epoch >= purge.epoch);
        if is_known && purge.your_until_ms == 0 {
            return Ok(0);
        }
        let mut deleted = self.delete(purge, Millis(purge.until_ms.max(purge.your_until_ms))).await?;
        if is_known || !self.record(key, purge).await? {
            return Ok(deleted);
        }
        // A blob that was moved here before the purge was recorded, and so was not recognized as purged, is deleted
        // now.
        deleted += self.delete(purge, Millis(purge.until_ms)).await?;
        Ok(deleted)
    }

    /// Returns the time up to which this node has dated blobs. A purge up to it spares the blobs that come from now on.
    async fn cutoff(&self) -> Result<Millis, StoreError> {
        let now = time::now();
        // Blobs are dated ahead of the clock if that was set back.
        let is_ahead = self.store.blobs.last_time().await? > now;
        if is_ahead { self.store.blobs.close_time().await } else { Ok(now) }
    }

    /// Applies a purge that is recorded in the store which this node had before. False if the record is of another kind.
    pub async fn move_in(&self, key: &[u8], record: &Record) -> Result<bool, StoreError> {
        let purge = MailPurge::decode(record.value.clone()).ok().filter(|_| key.starts_with(PREFIX));
        let Some(purge) = purge else { return Ok(false) };
        self.apply(&purge).await.map(|_| true)
    }

    /// Records a purge for nodes that are away, unless a later one of the same mailbox was recorded meanwhile. False if
    /// too many are kept.
    async fn record(&self, key: Bytes, purge: &MailPurge) -> Result<bool, StoreError> {
        let kept = MailPurge { your_until_ms: 0, ..purge.clone() }.encode_to_vec();
        // All blobs that it would delete have expired by then.
        let record = Record::until(kept, Millis(purge.until_ms).plus(self.context.config.ttl));
        loop {
            let known = self.recorded(&key).await?;
            if known.as_ref().is_some_and(|(_, newest)| newest.epoch >= purge.epoch) {
                return Ok(true);
            }
            if known.is_none() && self.kept.fetch_add(1, Ordering::Relaxed) >= MAX_KEPT {
                self.context.metrics.drop_one("mailbox", "purges_kept");
                return Ok(false);
            }
            let expected = known.map(|(value, _)| value);
            let write = Write::PutIf { key: key.clone(), expected, record: record.clone() };
            if self.records.apply(vec![write], time::now()).await? == Applied::Done {
                return Ok(true);
            }
        }
    }

    /// Returns the record of a purge, encoded and decoded.
    async fn recorded(&self, key: &[u8]) -> Result<Option<(Bytes, MailPurge)>, StoreError> {
        let record = self.records.get(key, time::now()).await?;
        Ok(record.map(|Record { value, .. }| (value.clone(), MailPurge::decode(value).unwrap_or_default())))
    }

    async fn delete(&self, purge: &MailPurge, until: Millis) -> Result<u64, StoreError> {
        let mailboxes = match purge.devices_of.as_str() {
            "" => convert::mailbox_from(&purge.mailbox).into_iter().collect(),
            client => self.store.device_mailboxes(client).await?,
        };
        let mut deleted = 0;
        for mailbox in mailboxes {
            self.remember(mailbox);
            deleted += self.store.purge(mailbox, until).await?;
        }
        Ok(deleted)
    }

    fn remember(&self, mailbox: MailboxKey) {
        let mut recent = self.recent.lock();
        let now = Instant::now();
        recent.retain(|_, since| now.duration_since(*since) < RECENT);
        if recent.len() < MAX_RECENT {
            recent.insert(mailbox, now);
        }
    }

    /// Whether a mailbox was purged here so recently that other nodes may still have to delete its blobs, and count
    /// them for the client.
    pub fn is_recent(&self, mailbox: &MailboxKey) -> bool {
        self.recent.lock().get(mailbox).is_some_and(|since| since.elapsed() < RECENT)
    }

    /// Returns the time up to which a mailbox was purged, as far as this node knows. `client`: the owner of the device,
    /// for a device mailbox.
    pub async fn purged_until(&self, mailbox: &MailboxKey, client: Option<&str>) -> Result<Millis, StoreError> {
        let purge = match client {
            Some(client) => MailPurge { devices_of: client.to_owned(), ..MailPurge::default() },
            None => MailPurge { mailbox: convert::mailbox(mailbox), ..MailPurge::default() },
        };
        let Some(key) = record_key(&purge) else { return Ok(Millis(0)) };
        Ok(Millis(self.recorded(&key).await?.map_or(0, |(_, newest)| newest.until_ms)))
    }

    /// Corrects the number of records, which expire.
    pub async fn count(&self) {
        let mut count = 0;
        let mut after = None::<Bytes>;
        loop {
            match self.records.scan(PREFIX, after.as_deref(), PAGE, time::now()).await {
                Ok(page) => {
                    let Some((last, _)) = page.last() else { break };
                    after = Some(last.clone());
                    count += page.len();
                }
                Err(error) => return self.context.loop_failed(SWEEP, "purges", &error),
            }
        }
        self.kept.store(count, Ordering::Relaxed);
    }
}

/// Returns the request for the [cutoff](Purges::cutoff) of another node. On the wire it is an empty purge, because nodes
/// of all releases answer that.
fn cutoff_query() -> MailPurge {
    MailPurge::default()
}

/// Key of the record of a purge; `None` if it names no mailbox.
fn record_key(purge: &MailPurge) -> Option<Bytes> {
    match purge.devices_of.as_str() {
        "" => Some(
            [PREFIX, b"mailbox/", hex::encode(convert::mailbox_from(&purge.mailbox)?.0).as_bytes()].concat().into(),
        ),
        client => Some([PREFIX, b"devices/", client.as_bytes()].concat().into()),
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use futures::FutureExt;
    use futures::future::{BoxFuture, OptionFuture};

    use super::*;
    use crate::domain::mailbox::{MessageKey, Quota, SenderKey};
    use crate::mailbox::context::tests::context;
    use crate::mailbox::parts::Parts;
    use crate::store::tests::Hooks;
    use crate::store::{Mailboxes, MemoryMailboxes, MemoryRecords, Moment, NewBlob, Put};

    /// A future that the next look-up of a record awaits before it returns.
    #[derive(Default)]
    struct SlowLookup(Mutex<Option<BoxFuture<'static, ()>>>);

    #[async_trait]
    impl Hooks for SlowLookup {
        async fn after_get(&self) {
            let work = OptionFuture::from(self.0.lock().take());
            work.await;
        }
    }

    /// The purges of a node whose first look-up of a record returns only once `work` has ended.
    fn purges(blobs: &Arc<dyn Mailboxes>, work: impl FnOnce(Arc<Purges>) -> BoxFuture<'static, ()>) -> Arc<Purges> {
        let memory = || MemoryRecords::new(1 << 20);
        let slow = Arc::new((memory(), SlowLookup::default()));
        let records: Arc<dyn Records> = slow.clone();
        let Parts { purges, .. } = Parts::new(context(Arc::new(memory())), blobs, &records);
        *slow.1.0.lock() = Some(work(purges.clone()));
        purges
    }

    #[tokio::test]
    async fn an_older_purge_does_not_replace_the_record_of_a_newer_one() {
        let (blobs, mailbox): (Arc<dyn Mailboxes>, _) = (Arc::new(MemoryMailboxes::new()), MailboxKey::blobs("m"));
        let now = time::now();
        let purge = move |epoch: u64| MailPurge {
            mailbox: convert::mailbox(&mailbox),
            until_ms: now.0 + epoch,
            epoch,
            ..MailPurge::default()
        };
        let newer = move |purges: Arc<Purges>| async move { assert_eq!(purges.apply(&purge(2)).await, Ok(0)) }.boxed();
        let purges = purges(&blobs, newer);
        assert_eq!(purges.apply(&purge(1)).await, Ok(0));
        assert_eq!(purges.purged_until(&mailbox, None).await, Ok(Millis(now.0 + 2)));
    }

    #[tokio::test]
    async fn a_blob_stored_during_a_purge_is_kept() {
        let (blobs, mailbox): (Arc<dyn Mailboxes>, _) = (Arc::new(MemoryMailboxes::new()), MailboxKey::blobs("m"));
        let put = move |blobs: Arc<dyn Mailboxes>, id: &'static str| async move {
            let (message, from) = (MessageKey::of("s", "m", id), SenderKey([1; 16]));
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob = NewBlob { mailbox, message, rank: 0, from, header, receipt, body };
            let at = Moment { now: time::now(), horizon: Millis(0) };
            assert!(matches!(blobs.put(blob, Quota::UNLIMITED, at).await, Ok(Put::Stored(_))));
        };
        put(blobs.clone(), "before").await;
        let later = blobs.clone();
        let purges = purges(&blobs, |_| {
            async move {
                let purged = time::now();
                while time::now() == purged {}
                put(later, "during").await;
            }
            .boxed()
        });
        assert_eq!(purges.purge(mailbox).await, Ok(1));
        assert_eq!(blobs.usage().await.map(|left| left.blobs), Ok(1));
    }
}
