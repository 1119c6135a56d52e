//! Tests of how a single node orders, applies and records purges.

use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};

use super::*;
use crate::context::tests::{bind, context, context_in};
use crate::nodes::convert;
use crate::parts::Parts;
use waystation_cluster::Cluster;
use waystation_cluster::purges::PurgeHandler;
use waystation_cluster::roll::Expected;
use waystation_domain::mailbox::attachment::OwnerHash;
use waystation_domain::mailbox::{MessageKey, Quota, SenderKey};
use waystation_observe::metrics::Metrics;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::testing::Hooks;
use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Moment, NewBlob, Put, RecordKind, Records};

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

/// Creates the [`Purges`] of a node whose first read of a record returns only after `work` has run, to simulate a race.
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
    let now = time::now().shifted(-1000);
    let purge = move |epoch: u64| MailPurge {
        mailbox: convert::mailbox(&mailbox),
        until_ms: now.0 + epoch,
        epoch,
        ..MailPurge::default()
    };
    let newer = move |purges: Arc<Purges>| {
        async move { assert_eq!(purges.apply(&purge(2)).await, Ok(Purged::NOTHING)) }.boxed()
    };
    let purges = purges(&blobs, newer);
    assert_eq!(purges.apply(&purge(1)).await, Ok(Purged::NOTHING));
    assert_eq!(purges.all_of(&mailbox, None).await.unwrap()[0].until_ms, now.0 + 2);
}

#[tokio::test]
async fn a_reader_waits_for_the_purge_of_its_mailbox_in_a_slow_store() {
    let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
    let [own, other] = ["own", "other"].map(|name| [Subject::Mailbox(MailboxKey::blobs(name))]);
    let (answer, answered) = tokio::sync::oneshot::channel::<()>();
    let purges = purges(&blobs, |_| answered.map(drop).boxed());
    let purge = MailPurge { until_ms: time::now().0, epoch: 1, ..own[0].purge() };
    let (mut applying, mut reader) = (Box::pin(purges.apply(&purge)), Box::pin(purges.until_applied(&own)));
    assert!(futures::poll!(&mut applying).is_pending() && futures::poll!(&mut reader).is_pending());
    assert!(purges.until_applied(&other).now_or_never().is_some());
    drop(answer);
    assert_eq!(applying.await, Ok(Purged::NOTHING));
    assert!(reader.now_or_never().is_some());
}

#[tokio::test]
async fn a_blob_stored_during_a_purge_is_kept() {
    let (blobs, mailbox): (Arc<dyn Mailboxes>, _) = (Arc::new(MemoryMailboxes::new()), MailboxKey::blobs("m"));
    let put = move |blobs: Arc<dyn Mailboxes>, id: &'static str| async move {
        let (message, from) = (MessageKey::of("s", "m", id), SenderKey([1; 16]));
        let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
        let blob = NewBlob { mailbox, message, rank: 0, from, header, receipt, body, lifetime: None };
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
    assert_eq!(purges.purge(Subject::Mailbox(mailbox), None).await, Ok(1));
    assert_eq!(blobs.usage().await.map(|left| left.blobs), Ok(1));
}

/// A node without a cluster. Tests give the times of blobs and purges in its mailbox `m` as seconds since an hour ago.
struct Node {
    parts: Parts,
    records: Arc<dyn Records>,
    begin: Millis,
}

impl Node {
    fn new() -> Self {
        Self::with(Arc::new(MemoryRecords::new(1 << 20)))
    }

    fn with(records: Arc<dyn Records>) -> Self {
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let parts = Parts::new(context(records.clone()), &blobs, &records);
        Self { parts, records, begin: time::now().shifted(-3_600_000) }
    }

    fn at(&self, second: u64) -> Millis {
        self.begin.plus(Duration::from_secs(second))
    }

    async fn put(&self, second: u64) {
        let (mailbox, message) = (MailboxKey::blobs("m"), MessageKey::of("s", "m", &second.to_string()));
        let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
        let blob =
            NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
        let at = Moment { now: self.at(second), horizon: Millis(0) };
        assert!(matches!(self.parts.store.blobs.put(blob, Quota::UNLIMITED, at).await, Ok(Put::Stored(_))));
    }

    /// Applies a repeated purge, and returns the number of deleted blobs.
    async fn apply(&self, second: u64, epoch: u64, author: Option<MailAuthor>) -> u64 {
        let purge = MailPurge { until_ms: self.at(second).0, epoch, author, ..subject().purge() };
        self.parts.purges.apply(&purge).await.unwrap().deleted
    }

    async fn purged_until(&self) -> Millis {
        let purges = self.parts.purges.all_of(&MailboxKey::blobs("m"), None).await.unwrap();
        Millis(purges.first().map_or(0, |purge| purge.until_ms))
    }
}

fn subject() -> Subject<'static> {
    Subject::Mailbox(MailboxKey::blobs("m"))
}

/// Returns the author for a client under the name `m`, which has proven the given key, or none.
fn by(key: Option<u8>) -> Option<MailAuthor> {
    let key = key.map(|byte| vec![byte; 32]).unwrap_or_default().into();
    Some(MailAuthor { name: "m".to_owned(), key, of_devices: false })
}

#[tokio::test]
async fn purges_are_ordered_by_their_times_and_not_by_their_epochs() {
    let node = Node::new();
    assert_eq!(node.apply(1, 900, None).await, 0);
    node.put(2).await;
    assert_eq!(node.apply(3, 100, None).await, 1);
    assert_eq!((node.apply(1, 900, None).await, node.purged_until().await), (0, node.at(3)));
}

#[tokio::test]
async fn a_purge_keeps_the_time_with_which_it_came_first() {
    let node = Node::new();
    node.apply(1, 7, None).await;
    node.put(2).await;
    assert_eq!((node.apply(3, 7, None).await, node.purged_until().await), (0, node.at(1)));
}

#[tokio::test]
async fn a_purge_of_a_stranger_does_not_replace_that_of_the_owner() {
    for order in [[(1, None), (2, by(None))], [(2, by(None)), (1, None)]] {
        let node = Node::new();
        for (second, author) in order {
            node.apply(second, second, author).await;
        }
        assert_eq!(node.purged_until().await, node.at(2));
        bind(&node.parts.context, &Principal::mailbox_client("m"), 1, 1).await;
        assert_eq!(node.purged_until().await, node.at(1));
    }
}

#[tokio::test]
async fn older_releases_read_the_latest_purge_of_a_record_and_their_records_are_read() {
    use prost::Message;
    let (node, key) = (Node::new(), [PURGES, b"mailbox/", hex::encode(MailboxKey::blobs("m").0).as_bytes()].concat());
    let older = MailPurge { until_ms: node.at(1).0, epoch: 1, ..subject().purge() };
    node.records.put(key.clone().into(), Record::lasting(older.encode_to_vec()), time::now()).await.unwrap();
    assert_eq!(node.purged_until().await, node.at(1));
    node.apply(2, 2, by(None)).await;
    let read = MailPurge::decode(node.records.get(&key, time::now()).await.unwrap().unwrap().value).unwrap();
    assert_eq!((read.mailbox, read.until_ms, read.epoch), (older.mailbox, node.at(2).0, 2));
}

#[tokio::test]
async fn the_purge_of_a_key_is_applied_when_that_key_wins_its_token() {
    let (node, token) = (Node::new(), Principal::mailbox_token("m"));
    node.put(1).await;
    bind(&node.parts.context, &token, 2, 20).await;
    assert_eq!(node.apply(2, 1, by(Some(1))).await, 0);
    bind(&node.parts.context, &token, 1, 10).await;
    node.parts.purges.owner_changed(&token, &vec![1; 32].into());
    let is_deleted = async {
        while node.parts.store.blobs.usage().await.unwrap().blobs > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), is_deleted).await.unwrap();
}

#[tokio::test]
async fn a_purge_that_cannot_be_kept_fails_while_a_store_is_down() {
    let node = Node::new();
    node.parts.purges.records.kept.store(usize::MAX / 2, Ordering::Relaxed);
    node.put(1).await;
    assert_eq!(node.parts.purges.purge(subject(), None).await, Ok(1));
    let seen = format!("{}down", RecordKind::SeenStore.prefix());
    node.records.put(seen.into(), Record::lasting(Bytes::new()), time::now()).await.unwrap();
    assert_eq!(node.parts.purges.purge(subject(), None).await, Err(PurgeError::NotKept));
    node.parts.purges.count().await;
    assert_eq!(node.parts.purges.purge(subject(), None).await, Ok(0));
}

#[tokio::test]
async fn the_number_of_purges_follows_the_storage_quota() {
    let node = Node::new();
    node.parts.purges.records.kept.store(1_000_000, Ordering::Relaxed);
    assert_eq!(node.parts.purges.apply(&subject().purge()).await, Ok(Purged { deleted: 0, is_safe: true }));
}

#[tokio::test]
async fn an_erasure_is_kept_beside_an_earlier_or_a_later_purge() {
    for order in [[(1, true), (2, false)], [(2, false), (1, true)]] {
        let node = Node::new();
        for (second, erases) in order {
            let purge = MailPurge { until_ms: node.at(second).0, epoch: second, erases, ..subject().purge() };
            node.parts.purges.apply(&purge).await.unwrap();
        }
        assert_eq!(node.parts.purges.erased_until(subject()).await, Ok(Some(node.at(1))));
        assert_eq!(node.purged_until().await, node.at(2));
    }
}

#[tokio::test]
async fn an_erasure_finds_all_names_of_a_key_without_reading_those_of_other_users() {
    let scans = Arc::new(Mutex::new(Vec::new()));
    let seen = scans.clone();
    let before_scan = move |prefix: &[u8]| {
        seen.lock().push(prefix.to_vec());
        std::future::ready(Ok::<_, StoreError>(())).boxed()
    };
    let (node, key) = (Node::with(Arc::new((MemoryRecords::new(1 << 20), before_scan))), [1; 32]);
    bind(&node.parts.context, &Principal::mailbox_token("m"), 1, 1).await;
    bind(&node.parts.context, &Principal::mailbox_token("of another key"), 2, 1).await;
    node.put(1).await;
    node.parts.store.complete_belongings().await.unwrap();
    scans.lock().clear();
    let erased = node.parts.purges.erase(&hex::encode(key), Some(key)).await.unwrap();
    assert_eq!((erased.names, erased.blobs), (1, 1));
    let scans = scans.lock().clone();
    let is_of_user = |prefix: &Vec<u8>| {
        let names = [&OwnerHash::of(&key).0[..], &hex::encode(key).into_bytes()];
        names.iter().any(|name| prefix.windows(name.len()).any(|part| part == *name))
    };
    assert_eq!(scans.iter().find(|prefix| !is_of_user(prefix)).map(|prefix| prefix.escape_ascii().to_string()), None);
}

#[tokio::test]
async fn a_node_that_was_declared_dead_waits_a_minute_for_the_others_unless_it_has_their_purges() {
    let Parts { purges, context, .. } = Node::new().parts;
    let waits_after = |seconds: u64| purges.awaits_others(Some(Millis(1_000)), Millis(1_000 + seconds * 1_000));
    assert!(!waits_after(0), "no other node has a store");
    context.cluster.roll.expect(Expected { nodes: ["other".parse().unwrap()].into(), ..Expected::default() });
    assert_eq!([waits_after(59), waits_after(60), purges.awaits_others(None, Millis(0))], [true, false, false]);
    purges.compared_at.store(1_000, Ordering::Relaxed);
    assert!(!waits_after(0));
}

#[tokio::test]
async fn a_node_that_was_declared_dead_also_waits_for_others_to_which_it_has_no_link_yet() {
    let (cluster, _) = Cluster::with_silent_node().await;
    let (blobs, records) = crate::connection::tests::memory();
    let Parts { purges, .. } = Parts::new(context_in(cluster, Metrics::new(), Supervisor::new()), &blobs, &records);
    let waits_after = |seconds: u64| purges.awaits_others(Some(Millis(1_000)), Millis(1_000 + seconds * 1_000));
    assert_eq!([14, 15].map(waits_after), [true, false]);
}
