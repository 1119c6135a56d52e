//! A backlog in another region is fetched in few pages. Delivery marks, acknowledgments and slow clients do not delay
//! other work.

use std::collections::HashSet;

use serde_json::json;
use waystation::cluster::proto::frame::Body;

use super::regions::{Regions, acknowledge, body, expect_backlog, fill};
use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_federation::FakeFederation;
use crate::support::gate::Gate;
use crate::support::id;
use crate::support::metrics::metric_is;

/// The size of a file's chunks in the client library.
const CHUNK: usize = 512 << 10;

#[apply(on_both_backends)]
#[ignore = "needs a quiet machine"]
#[tokio::test]
async fn many_small_blobs_come_in_few_pulls_while_no_mark_is_answered() {
    let regions = Regions::start().await;
    let mut sender = fill(&regions.far[1], 0..1000, 256).await;
    FakeFederation::transparent(&regions.near).be_patient();
    let marks = Gate::install(&regions.far[0], |body| matches!(body, Body::MailMark(_)));
    let mut recipient = regions.recipient().await;
    expect_backlog(&mut recipient, 0..1000, 256).await;
    assert!(regions.take_pulls() <= 2 && marks.count() <= 1);

    marks.open();
    let mut delivered = HashSet::new();
    while delivered.len() < 1000 {
        let receipt = sender.next().await.payload;
        assert!(receipt["status"] == "Delivered" && delivered.insert(receipt["message_id"].to_string()), "{receipt}");
    }
}

#[apply(on_both_backends)]
#[ignore = "needs a quiet machine"]
#[tokio::test]
async fn large_blobs_of_two_nodes_come_in_few_pulls_and_in_order() {
    let regions = Regions::start().await;
    for part in 0..4 {
        fill(&regions.far[part % 2], part * 24..(part + 1) * 24, 62_500).await;
    }
    expect_backlog(&mut regions.recipient().await, 0..96, 62_500).await;
    // With the page size that is used within a cluster, this backlog would take 32 pulls.
    assert!(regions.take_pulls() <= 8);
}

/// The recipient acknowledges 500 blobs of the other region, and stores a blob of its own while a gate holds back the
/// frames that `selects` picks. Returns the number of those frames.
async fn acknowledge_behind(selects: fn(&mut Body) -> bool) -> usize {
    let regions = Regions::start().await;
    fill(&regions.far[1], 0..500, 1).await;
    let mut recipient = regions.recipient().await;
    let blobs = expect_backlog(&mut recipient, 0..500, 1).await;
    FakeFederation::transparent(&regions.near).be_patient();
    let acks = Gate::install(&regions.far[0], selects);
    for blob in &blobs {
        acknowledge(&mut recipient, blob).await;
    }
    recipient.store("own", &id('c'), b"x").await;
    assert_eq!(regions.near.node().metrics.mailbox.tombstones_written.get(), 0, "no request has timed out");

    acks.open();
    recipient.ping().await;
    let deleted = regions.far.iter().map(|node| node.node().metrics.mailbox.acknowledged.get());
    assert_eq!(deleted.sum::<u64>(), 500, "a pong confirms the acknowledgments before it");
    acks.count()
}

#[apply(on_both_backends)]
#[ignore = "needs a quiet machine"]
#[tokio::test]
async fn stored_does_not_wait_for_distant_acknowledgments_and_these_share_requests() {
    let requests = acknowledge_behind(|body| matches!(body, Body::MailAck(_))).await;
    assert!(requests < 400, "{requests}");
}

#[tokio::test]
async fn a_purge_covers_the_blobs_that_were_read_ahead() {
    let regions = Regions::start().await;
    fill(&regions.far[0], 0..48, CHUNK).await;
    let mut recipient = regions.recipient().await;
    recipient.expect_blob(&body(0, CHUNK)).await;
    recipient.send("purge", &json!({"type": "PurgeRequest"}), b"").await;
    metric_is(regions.far[0].public, "waystation_mailbox_purged_total", |count| count == 48.0).await;
    let written = regions.near.node().metrics.mailbox.delivered.get();
    while recipient.next().await.payload["type"] != "CaughtUp" {}
    assert!(regions.near.node().metrics.mailbox.delivered.get() <= written + 1, "only one blob was being written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn clients_that_do_not_read_give_their_pages_back_and_miss_no_blob() {
    let regions = Regions::start().await;
    fill(&regions.far[0], 0..48, CHUNK).await;
    let mut stalled = Vec::new();
    for _ in 0..24 {
        let mut phone = regions.recipient().await;
        phone.expect_blob(&body(0, CHUNK)).await;
        stalled.push(phone);
    }
    expect_backlog(&mut regions.recipient().await, 0..48, CHUNK).await;
    let dropped = r#"waystation_dropped_total{queue="mailbox",reason="read_ahead"}"#;
    metric_is(regions.near.public, dropped, |count| count > 0.0).await;
    expect_backlog(&mut stalled[0], 1..48, CHUNK).await;
}
