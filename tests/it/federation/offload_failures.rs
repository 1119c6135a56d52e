//! Offers of blobs that fail midway, are lost or damaged: no blob is lost, and none is stored twice for long.

use std::sync::Arc;

use tempfile::TempDir;
use waystation::cluster::proto::frame::Body;

use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{FEDERATION_SECRET, is_federated, two_clusters};
use crate::support::metrics::{count, counter_is, metric_is};
use crate::support::offload::{
    BODY, HUGE_STORAGE, STORAGE, ZERO_THRESHOLD, acknowledge, blobs, fill, fill_for_one_offer, numbers, read,
};
use crate::support::{Process, TestMailbox, TestNode, as_settings, free_port, id, until};

/// Two linked clusters of one node each. The first moves all its blobs to the second.
async fn two() -> (TestNode, TestNode) {
    two_clusters(&[FEDERATION_SECRET, STORAGE], [&[ZERO_THRESHOLD], &[HUGE_STORAGE]]).await
}

/// The same, with six blobs that are at both, because the answers of the second are lost.
async fn six_at_both() -> (TestNode, TestNode, Arc<FakeFederation>) {
    let (us, eu) = two().await;
    let federation = FakeFederation::losing_answers(&us);
    fill_for_one_offer(&us, &federation).await;
    until("all are there, and here too", || blobs(&us) == 6 && blobs(&eu) == 6).await;
    (us, eu, federation)
}

/// Offers in the journal of a node.
fn journal_entries(node: &TestNode) -> i64 {
    node.node().metrics.offload.journal_entries.get()
}

/// Each of the six blobs is delivered once, at either cluster.
async fn are_delivered_once(us: &TestNode, eu: &TestNode) {
    for node in [us, eu] {
        let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
        assert_eq!(numbers(&read(&mut recipient, 6).await), [0, 1, 2, 3, 4, 5]);
        recipient.settle().await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn offers_whose_answers_were_lost_are_recovered_and_no_blob_stays_twice() {
    let (us, eu, federation) = six_at_both().await;
    until("the journal has an entry", || journal_entries(&us) > 0).await;
    are_delivered_once(&us, &eu).await;
    // One is acknowledged while it lies on both sides, and another where only one of them is notified.
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 6).await;
    acknowledge(&mut recipient, &seen[..1]).await;
    until("both know the acknowledgment", || blobs(&us) == 5 && blobs(&eu) == 5).await;
    federation.repair();
    until("nothing stays here", || blobs(&us) == 0).await;
    until("the entry is settled", || journal_entries(&us) == 0).await;
    assert_eq!(blobs(&eu), 5);
    acknowledge(&mut recipient, &seen[1..]).await;
    until("nothing is left", || blobs(&eu) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_partial_answer_to_an_offer_counts_and_the_rest_is_recovered() {
    let (us, eu) = two().await;
    let federation = FakeFederation::losing_offers(&us);
    fill(&us, 0, 6).await;
    federation.change(|blobs| blobs.truncate(4), |answers| answers.truncate(2));
    until("some came, and not all were answered for", || blobs(&us) + blobs(&eu) > 6).await;
    federation.repair();
    until("all have moved", || blobs(&us) == 0 && blobs(&eu) == 6).await;
    are_delivered_once(&us, &eu).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn damaged_blobs_and_those_that_moved_before_are_refused_and_kept() {
    let (us, eu) = two().await;
    let mut turn = 0;
    let _federation = FakeFederation::install(
        &us,
        move |blobs| {
            for blob in blobs {
                turn += 1;
                match turn % 3 {
                    0 => {
                        let mut body = blob.body.to_vec();
                        body[BODY / 2] ^= 1;
                        blob.body = body.into();
                    }
                    1 => blob.hops = 2,
                    _ => blob.place.as_mut().unwrap().rank = 1,
                }
            }
        },
        |_| (),
    );
    fill(&us, 0, 6).await;
    counter_is(|| count(&eu.node().metrics.offload.refused_here, "unfit") >= 6, true).await;
    assert_eq!((blobs(&us), blobs(&eu)), (6, 0));
    are_delivered_once(&us, &eu).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_are_offered_again_if_their_target_loses_its_disk() {
    let (us, eu, federation) = six_at_both().await;
    // It forgets all, as if its disk was lost.
    let address = eu.node().federated.unwrap().to_string();
    eu.stop().await;
    let eu = TestNode::start(&[
        HUGE_STORAGE,
        FEDERATION_SECRET,
        ("RELAY_REGION", "region-1"),
        ("RELAY_FEDERATION_ENABLED", "true"),
        ("RELAY_FEDERATION_ADDR", &address),
        ("RELAY_FEDERATION_CALLERS", "region-0"),
        ("RELAY_FEDERATION_CAPACITY_INTERVAL", "1"),
    ])
    .await;
    federation.repair();
    until("all have moved", || blobs(&us) == 0 && blobs(&eu) == 6).await;
    is_federated(&us, 1).await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    assert_eq!(read(&mut recipient, 6).await.len(), 6);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_acknowledged_while_its_cluster_is_down_is_not_delivered_again() {
    let (us, eu) = two().await;
    fill(&us, 0, 3).await;
    until("they have moved", || blobs(&us) == 0 && blobs(&eu) == 3).await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 3).await;
    let real = us.node().cluster.federation.client.get().unwrap();
    us.node().cluster.federation.client.clear();
    acknowledge(&mut recipient, &seen).await;
    drop(recipient);
    assert_eq!(blobs(&eu), 3);
    us.node().cluster.federation.client.fill(real);
    until("it gets the acknowledgment later", || blobs(&eu) == 0).await;
    for node in [&us, &eu] {
        TestMailbox::plain(node.public, &id('b')).await.settle().await;
    }
}

/// Acknowledges the first `count` of six blobs at a node. It forwards nothing until it may ask again.
async fn acknowledge_here_only(node: &TestNode, federation: &FakeFederation, count: usize) {
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    let seen = read(&mut recipient, 6).await;
    federation.ask_only(|_| false);
    acknowledge(&mut recipient, &seen[..count]).await;
}

/// Fails every request that forwards the acknowledgment of one message: the first that is forwarded.
fn fail_for_one(federation: &FakeFederation) {
    let mut first = None;
    federation.fail(move |body| match body {
        Body::MailAck(ack) => *first.get_or_insert(ack.message) == ack.message,
        _ => false,
    });
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_acknowledgment_that_cannot_be_forwarded_delays_no_other() {
    let (us, eu) = two().await;
    let federation = FakeFederation::transparent(&us);
    fill(&us, 0, 6).await;
    until("they have moved", || blobs(&us) == 0 && blobs(&eu) == 6).await;
    acknowledge_here_only(&us, &federation, 6).await;
    assert_eq!(blobs(&eu), 6);
    fail_for_one(&federation);
    federation.ask_only(|_| true);
    until("it gets the other acknowledgments", || blobs(&eu) == 1).await;
    federation.fail(|_| false);
    until("it gets that one as well", || blobs(&eu) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_acknowledgments_of_offered_blobs_outlast_their_journal_entry() {
    let (us, eu, federation) = six_at_both().await;
    acknowledge_here_only(&us, &federation, 6).await;
    until("all are acknowledged here", || blobs(&us) == 0).await;
    assert_eq!(blobs(&eu), 6);
    fail_for_one(&federation);
    federation.ask_only(|_| true);
    federation.repair();
    until("it gets the other acknowledgments", || blobs(&eu) == 1).await;
    until("the entry has ended", || journal_entries(&us) == 0).await;
    federation.fail(|_| false);
    until("it gets that one as well", || blobs(&eu) == 0 && journal_entries(&us) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_acknowledgment_that_cannot_be_forwarded_outlasts_the_offer_of_the_other_blobs() {
    let (us, eu, federation) = six_at_both().await;
    acknowledge_here_only(&us, &federation, 1).await;
    until("one is acknowledged here", || blobs(&us) == 5).await;
    federation.fail(|body| matches!(body, Body::MailAck(_)));
    federation.ask_only(|_| true);
    federation.repair();
    until("the others have moved", || blobs(&us) == 0).await;
    assert_eq!(blobs(&eu), 6);
    federation.fail(|_| false);
    until("the other cluster gets the acknowledgment", || blobs(&eu) == 5 && journal_entries(&us) == 0).await;
}

/// A node of its own cluster that can be killed and started again.
struct Region {
    settings: Vec<(&'static str, String)>,
    process: Process,
    _disk: TempDir,
}

impl Region {
    async fn start(name: &str, port: u16, other: u16, threshold: &str, storage: &str) -> Self {
        let disk = TempDir::new().unwrap();
        let settings = vec![
            ("RELAY_STORAGE_BACKEND", "rocksdb".to_owned()),
            ("RELAY_DATA_DIR", disk.path().display().to_string()),
            ("RELAY_DISK_RESERVE_BYTES", "0".to_owned()),
            ("RELAY_RATE_LIMIT", "1000000".to_owned()),
            ("RELAY_MAX_SENDER_SHARE", "1".to_owned()),
            ("RELAY_MAX_BLOBS_PER_USER", "0".to_owned()),
            ("RELAY_REGION", name.to_owned()),
            ("RELAY_FEDERATION_ENABLED", "true".to_owned()),
            ("RELAY_FEDERATION_ADDR", format!("127.0.0.1:{port}")),
            ("RELAY_FEDERATION_PEERS", format!("http://127.0.0.1:{other}")),
            ("RELAY_FEDERATION_CAPACITY_INTERVAL", "1".to_owned()),
            ("RELAY_FEDERATION_OFFLOAD_THRESHOLD", threshold.to_owned()),
            ("RELAY_MAX_STORAGE_BYTES", storage.to_owned()),
            // Also the interval at which stored blobs are counted.
            ("RELAY_CLEANUP_INTERVAL", "1".to_owned()),
        ];
        let process = Process::start(&as_settings(&settings)).await;
        Self { settings, process, _disk: disk }
    }

    async fn kill_and_start(&mut self) {
        self.process.sigkill();
        self.process.ended().await;
        self.process = Process::start(&as_settings(&self.settings)).await;
    }
}

/// Enough that moving them takes several batches.
const MANY: usize = 2_400;

#[apply(on_both_backends)]
#[ignore = "slow"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_blob_is_stored_once_though_either_cluster_is_killed_during_an_offload() {
    let (here, there) = (free_port(), free_port());
    let mut us = Region::start("us", here, there, "0", "16777216").await;
    let mut sender = TestMailbox::plain(us.process.public, &id('a')).await;
    for number in 0..MANY {
        sender.update(&number.to_string(), &id('b'), number.to_string().as_bytes()).await;
    }
    for number in 0..MANY {
        sender.expect_status(&number.to_string(), "Stored").await;
    }
    drop(sender);
    let mut eu = Region::start("eu", there, here, "0.8", HUGE_STORAGE.1).await;
    for round in 1..=3_u32 {
        // More blobs arrive between two kills than are in flight at once.
        let enough = f64::from(round) * 600.0;
        metric_is(eu.process.public, "waystation_mailbox_blobs", |count| count >= enough).await;
        match round % 2 {
            1 => us.kill_and_start().await,
            _ => eu.kill_and_start().await,
        }
    }
    metric_is(eu.process.public, "waystation_mailbox_blobs", |count| count == MANY as f64).await;
    // This comes second, because a node that has just started on PostgreSQL omits the count, which reads as zero.
    metric_is(us.process.public, "waystation_mailbox_blobs", |count| count == 0.0).await;
    let mut recipient = TestMailbox::plain(us.process.public, &id('b')).await;
    let mut seen = Vec::new();
    for _ in 0..MANY {
        let blob = recipient.expect_type("EncryptedUpdate").await;
        let text: Vec<u8> = serde_json::from_value(blob["payload"]["ciphertext"].clone()).unwrap();
        seen.push(String::from_utf8(text).unwrap().parse::<usize>().unwrap());
    }
    recipient.settle().await;
    seen.sort_unstable();
    assert_eq!(seen, (0..MANY).collect::<Vec<_>>());
}
