//! Runs with one federated cluster that has room, and does not answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;

use super::journal::{Item, JournalEntry};
use super::receive::{Arrival, Origin};
use super::select::BATCH;
use super::send::{OFFER_TIMEOUT, Transfer};
use super::{Goal, Offload, codec};
use crate::context::Context;
use crate::context::tests::{context, sharing};
use crate::local_store::{BlobHeader, Target};
use crate::parts::Parts;
use crate::purges::Subject;
use waystation_cluster::proto::{MailMoveOutcome, MailMoving, MailPurge};
use waystation_cluster::purges::PURGES;
use waystation_cluster::testing::FakeClient;
use waystation_config::{Config, FederationConfig};
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey, Quota, SenderKey};
use waystation_platform::time;
use waystation_store::testing::Hooks;
use waystation_store::{
    Mailboxes, MemoryMailboxes, MemoryRecords, NewBlob, Put, Records, RocksStore, StoreError, TransferBlob,
};

/// A node that is federated with that cluster.
fn node(blobs: &Arc<dyn Mailboxes>, records: Arc<dyn Records>) -> (Parts, Arc<Offload>) {
    node_with(context(records.clone()), blobs, records)
}

/// Two such nodes that share a store.
fn siblings() -> [(Parts, Arc<Offload>); 2] {
    let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
    let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
    ["a", "b"].map(|node| node_with(sharing(node, records.clone()), &blobs, records.clone()))
}

fn node_with(context: Context, blobs: &Arc<dyn Mailboxes>, records: Arc<dyn Records>) -> (Parts, Arc<Offload>) {
    let parts = Parts::new(context, blobs, &records);
    parts.context.cluster.federation.client.fill(Arc::new(FakeClient::linked()));
    let federation =
        FederationConfig { enabled: true, offload_threshold: 0.0, ..Config::from_pairs([]).unwrap().federation };
    let offload = Offload::new(&federation, &parts, Box::new(|_| None));
    (parts, offload)
}

/// Stores blobs with this header. Without a valid one, a blob may not move.
async fn fill(parts: &Parts, count: usize, header: Bytes) -> Vec<Item> {
    let mailbox = MailboxKey::blobs("r");
    let put = |number: usize| {
        let message = MessageKey::of("s", "r", &number.to_string());
        let (header, receipt, body) = (header.clone(), Bytes::new(), vec![7; 1000].into());
        let blob =
            NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
        parts.store.blobs.put(blob, Quota::UNLIMITED, parts.context.moment())
    };
    let stored = join_all((0..count).map(put)).await.into_iter().map(|put| match put {
        Ok(Put::Stored(id)) => (mailbox, id),
        other => panic!("not stored: {other:?}"),
    });
    stored.collect()
}

/// Resets the count of bytes that were read on the only blocking thread, and returns it.
async fn bytes_read() -> u64 {
    let read = || {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        let read = counters.metric(PerfMetric::GetReadBytes);
        counters.reset();
        read
    };
    spawn_blocking(read).await.unwrap()
}

#[test]
fn a_run_skips_blobs_that_the_last_one_could_not_move() {
    /// Several pages.
    const BLOBS: usize = 1000;
    let directory = TempDir::new().unwrap();
    // RocksDB counts by thread, and this one does all reads of blobs.
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let rocks = Arc::new(RocksStore::open(directory.path()).unwrap());
        let (blobs, records): (Arc<dyn Mailboxes>, Arc<dyn Records>) = (rocks.clone(), rocks);
        let (parts, offload) = node(&blobs, records);
        fill(&parts, BLOBS, Bytes::new()).await;
        let run = async || {
            bytes_read().await;
            assert_eq!(offload.run(Goal::Below(0.0), &mut |_| {}).await.unwrap().blobs, 0);
            bytes_read().await
        };
        let (first, second) = (run().await, run().await);
        assert!(first > BLOBS as u64 * 1000 && second < first / 3, "{first}, {second}");
    });
}

#[tokio::test]
async fn the_oldest_blobs_are_offered_again_once_the_outcome_of_their_last_offer_is_known() {
    let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
    let (parts, offload) = node(&blobs, Arc::new(MemoryRecords::new(1 << 20)));
    let items = fill(&parts, BATCH.blobs + 1, BlobHeader::encode("s")).await;
    let open = JournalEntry::new(Target::Cluster(crate::ClusterName("elsewhere".into())), items.clone());
    offload.journal.write(&open).await.unwrap();
    let run = async || offload.run(Goal::Below(0.0), &mut |_| {}).await.unwrap();
    run().await;
    offload.journal.write(&JournalEntry { items: Vec::new(), ..open }).await.unwrap();
    run().await;
    let (mailbox, id) = items[0];
    assert!(offload.journal.offered().await.unwrap().contains(mailbox, id.message()));
}

/// Stores one blob that may move.
async fn one_blob(parts: &Parts) -> TransferBlob {
    let (mailbox, id) = fill(parts, 1, BlobHeader::encode("s")).await[0];
    let blob = parts.store.blobs.get_for_transfer(mailbox, BlobPosition { rank: 0, id }, parts.context.moment());
    blob.await.unwrap().unwrap()
}

#[tokio::test]
async fn a_node_refuses_blobs_that_come_from_its_own_store() {
    let [(parts, a), (_, b)] = siblings();
    let (blobs, devices) = (&[one_blob(&parts).await], &super::Devices::new());
    let moving = a.encode(Transfer { blobs, devices, here: None, timeout: OFFER_TIMEOUT }, Some(1));
    for from in [Origin::Node, Origin::Cluster] {
        assert_eq!(b.receive(moving.clone(), from).await[0].outcome(), MailMoveOutcome::Closed);
    }
}

#[tokio::test]
async fn a_node_refuses_a_copy_of_a_message_that_another_node_of_its_store_has_offered() {
    let [(parts, a), (_, b)] = siblings();
    let copy = codec::encode(&one_blob(&parts).await, 1, parts.context.moment());
    let outcome = async || b.receive(vec![copy.clone()], Origin::Cluster).await[0].outcome();
    assert_eq!(outcome().await, MailMoveOutcome::Taken);
    a.run(Goal::Below(0.0), &mut |_| {}).await.unwrap();
    assert_eq!(outcome().await, MailMoveOutcome::Moving);
}

#[tokio::test(start_paused = true)]
async fn a_node_offers_nothing_while_another_of_its_store_has_the_lease() {
    let [(parts, a), (_, b)] = siblings();
    one_blob(&parts).await;
    let _moving = a.lease.acquire().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(60), b.relieve(true)).await.is_err());
    assert_eq!(a.journal.entries().await.unwrap(), []);
    a.relieve(true).await.unwrap();
    assert_eq!(b.journal.entries().await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_blob_from_a_clock_that_is_ahead_waits_and_keeps_its_id() {
    let ([(source, _), _], [(target, offload), _]) = (siblings(), siblings());
    let mut blob = one_blob(&source).await;
    blob.position.id = blob.position.id.shifted(50);
    offload.receive(vec![codec::encode(&blob, 0, source.context.moment())], Origin::Node).await;
    let stored = target.store.blob_of(blob.mailbox, blob.position.id.message()).await.unwrap();
    assert_eq!(stored.unwrap().position, blob.position);
}

#[tokio::test]
async fn a_blob_that_a_purge_has_spared_is_accepted_although_it_seems_to_predate_the_purge() {
    let ([(source, _), _], [(target, offload), _]) = (siblings(), siblings());
    let blob = one_blob(&source).await;
    target.purges.purge(Subject::Mailbox(blob.mailbox), None).await.unwrap();
    let epoch = target.purges.all_of(&blob.mailbox, None).await.unwrap()[0].epoch;
    for (spared_by, outcome) in [(epoch - 1, MailMoveOutcome::Moving), (epoch, MailMoveOutcome::Taken)] {
        let moving = MailMoving { spared_by: vec![spared_by], ..codec::encode(&blob, 0, source.context.moment()) };
        assert_eq!(offload.receive(vec![moving], Origin::Node).await[0].outcome(), outcome);
    }
}

/// The first look-up of a purge is slow to return what it has found. A longer jump of the paused clock would look as
/// if the wall clock had been set back.
#[derive(Default)]
struct SlowPurgeLookup {
    has_begun: AtomicBool,
    is_running: AtomicBool,
}

#[async_trait]
impl Hooks for SlowPurgeLookup {
    async fn before_get(&self, key: &[u8]) -> Result<(), StoreError> {
        let is_first = key.starts_with(PURGES) && !self.has_begun.swap(true, Ordering::Relaxed);
        self.is_running.store(is_first, Ordering::Relaxed);
        Ok(())
    }

    async fn after_get(&self) {
        if self.is_running.swap(false, Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_ends_only_after_the_imports_that_have_not_seen_it() {
    let [(source, _), _] = siblings();
    let blob = one_blob(&source).await;
    let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
    let (target, offload) = node(&blobs, Arc::new((MemoryRecords::new(1 << 20), SlowPurgeLookup::default())));
    let moving = vec![codec::encode(&blob, 1, source.context.moment())];
    let receiving = tokio::spawn(async move { offload.receive(moving, Origin::Cluster).await[0].outcome() });
    tokio::time::sleep(Duration::from_millis(10)).await;
    let erasure =
        MailPurge { until_ms: time::now().0, epoch: 1, erases: true, ..Subject::Mailbox(blob.mailbox).purge() };
    target.purges.apply(&erasure).await.unwrap();
    assert!(receiving.is_finished());
    assert_eq!(blobs.usage().await.unwrap().blobs, 0);
    assert_eq!(receiving.await.unwrap(), MailMoveOutcome::Moving);
}

#[tokio::test]
async fn a_withdrawal_deletes_and_refuses_chunks_that_seem_to_be_later() {
    let [(Parts { context, store, purges, .. }, offload), _] = siblings();
    let mailbox = MailboxKey::attachment(&[1; 32], &[2; 32]);
    let chunk = crate::attachments::blob(mailbox, 1, SenderKey([1; 16]), "chunk".into(), None);
    let message = chunk.message;
    assert!(matches!(store.blobs.put(chunk, Quota::UNLIMITED, context.moment()).await, Ok(Put::Stored(_))));
    let blob = store.blob_of(mailbox, message).await.unwrap().unwrap();
    let withdrawal = MailPurge { until_ms: time::now().0 - 60_000, epoch: 1, ..Subject::Mailbox(mailbox).purge() };
    assert_eq!(purges.apply(&withdrawal).await.unwrap().deleted, 1);
    assert_eq!(offload.is_purged(&Arrival { blob, client: None, spared_by: Vec::new() }).await, Ok(true));
}
