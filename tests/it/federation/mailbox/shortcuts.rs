//! Blobs that reach another region without a pull, because they come inline with their announcement or with the reply to a
//! new session.

use std::time::{Duration, Instant};

use futures::future::join_all;
use serde_json::json;
use waystation::cluster::proto::frame::Body;

use super::regions::{Regions, acknowledge, body, expect_backlog, fill};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::clock::STOPPABLE_CLOCK;
use crate::support::cluster::others_know;
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::federated_clusters;
use crate::support::gate::Gate;
use crate::support::mailbox::proven_id;
use crate::support::metrics::counter_is;
use crate::support::{TestMailbox, TestNode, id, until};

/// An inline blob is used for a second of the wall clock, which the relay counts in whole milliseconds.
const INLINE_LIFE: Duration = Duration::from_millis(990);

async fn caught_up() -> (Regions, Application) {
    let regions = Regions::start().await;
    FakeFederation::transparent(&regions.near).be_patient();
    let mut recipient = regions.recipient().await;
    expect_backlog(&mut recipient, 0..0, 0).await;
    (regions, recipient)
}

fn is_announcement(body: &mut Body) -> bool {
    matches!(body, Body::MailWaiting(_))
}

fn has_blob(body: &mut Body) -> bool {
    matches!(body, Body::MailWaiting(waiting) if waiting.attached.is_some())
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_new_blob_of_any_node_needs_no_pull_also_behind_unacknowledged_ones() {
    let (regions, mut recipient) = caught_up().await;
    let inline = Gate::install(&regions.near, has_blob);
    inline.open();
    for (number, node) in regions.far.iter().chain(&regions.far).enumerate() {
        let mut sender = Application::idle(node.public, handshake(&format!("a{number:063x}"))).await;
        regions.take_pulls();
        let begun = Instant::now();
        sender.store(&number.to_string(), &proven_id(1), &body(number, 1000)).await;
        recipient.expect_blob(&body(number, 1000)).await;
        let (pulls, took) = (regions.take_pulls(), begun.elapsed());
        counter_is(|| inline.count(), number + 1).await;
        // No test can stop the wall clock. The mailbox crate tests both sides of this limit.
        assert!(pulls == 0 || took > INLINE_LIFE, "{pulls} pulls within {took:?}");
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_short_backlog_of_several_nodes_needs_no_pull_and_keeps_its_order() {
    let regions = Regions::with(&[STOPPABLE_CLOCK]).await;
    for number in 0..4 {
        fill(&regions.far[number % 2], number..number + 1, 1000).await;
    }
    others_know(&regions.far[1]).await;
    let _clocks = join_all(regions.far.iter().chain([&regions.near]).map(TestNode::stop_clock)).await;
    // A late announcement of the last blob could overtake the reply, whose pages would then be dropped.
    Gate::install(&regions.near, is_announcement);
    expect_backlog(&mut regions.recipient().await, 0..4, 1000).await;
    assert_eq!(regions.take_pulls(), 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_does_not_overtake_one_whose_announcement_is_late_and_that_one_comes_once() {
    let (regions, mut recipient) = caught_up().await;
    let late = Gate::install(
        &regions.near,
        |frame| matches!(frame, Body::MailWaiting(news) if news.attached.as_ref().is_some_and(|blob| blob.body == body(0, 1))),
    );
    for number in 0..2 {
        fill(&regions.far[1], number..number + 1, 1).await;
    }
    for number in 0..2 {
        recipient.expect_blob(&body(number, 1)).await;
    }
    late.open();
    fill(&regions.far[1], 2..3, 1).await;
    recipient.expect_blob(&body(2, 1)).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_that_is_purged_on_its_way_is_not_delivered() {
    let (regions, mut recipient) = caught_up().await;
    let late = Gate::install(&regions.near, is_announcement);
    fill(&regions.far[0], 0..1, 1).await;
    until("the blob is on its way", || late.count() > 0).await;
    recipient.send("purge", &json!({"type": "PurgeRequest"}), b"").await;
    recipient.expect("PurgeResponse").await;
    late.open();
    fill(&regions.far[0], 1..2, 1).await;
    recipient.expect_blob(&body(1, 1)).await;
}

#[tokio::test]
async fn no_blob_is_inline_while_half_a_mebibyte_is_unconfirmed() {
    const BYTES: usize = 64 << 10;
    let (regions, mut recipient) = caught_up().await;
    let confirmations =
        Gate::install(&regions.far[0], |body| matches!(body, Body::MailInterest(it) if it.confirmed > 0));
    let inline = Gate::install(&regions.near, has_blob);
    inline.open();
    let mut deliver = async |number: usize| {
        fill(&regions.far[0], number..number + 1, BYTES).await;
        let blob = recipient.expect_blob(&body(number, BYTES)).await;
        acknowledge(&mut recipient, &blob.id).await;
        recipient.ping().await;
    };
    for number in 0..12 {
        deliver(number).await;
    }
    assert_eq!(inline.count(), 8);
    confirmations.open();
    deliver(12).await;
    counter_is(|| inline.count(), 9).await;
}

#[tokio::test]
async fn a_backlog_is_reported_after_the_question_for_it_has_failed() {
    let regions = Regions::start().await;
    TestMailbox::plain(regions.far[1].public, &id('a')).await.store("m", &proven_id(1), b"x").await;
    FakeFederation::transparent(&regions.near).fail(|body| matches!(body, Body::MailHolds(_)));
    TestMailbox::proven(regions.near.public, 1).await.expect_blob(b"x").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_local_blob_sends_nothing_to_another_region() {
    let (regions, mut recipient) = caught_up().await;
    let frames = Gate::install(&regions.far[0], |body| {
        matches!(body, Body::MailWaiting(_) | Body::MailMark(_) | Body::MailAck(_) | Body::MailNotice(_))
    });
    fill(&regions.near, 0..1, 1).await;
    let blob = recipient.expect_blob(&body(0, 1)).await;
    acknowledge(&mut recipient, &blob.id).await;
    until("it is deleted", || regions.near.node().metrics.mailbox.acknowledged.get() == 1).await;
    // Opening a session in each region flushes both links, because its reply is queued behind all earlier frames.
    fill(&regions.near, 1..1, 0).await;
    fill(&regions.far[0], 2..2, 0).await;
    assert_eq!((frames.count(), regions.take_pulls()), (0, 0));
}

#[tokio::test]
async fn the_backlogs_of_two_other_regions_are_merged_although_one_answers_late() {
    let regions = federated_clusters(&[1, 1, 1], &[]).await;
    let [home, quick, late] = [0, 1, 2].map(|region| &regions[region][0]);
    TestMailbox::plain(late.public, &id('a')).await.store("1", &id('b'), b"earlier").await;
    TestMailbox::plain(quick.public, &id('a')).await.store("2", &id('b'), b"later").await;
    FakeFederation::transparent(home).be_patient();
    let gate = Gate::install(late, |body| matches!(body, Body::MailHolds(_)));
    let mut recipient = Application::open(home.public, handshake(&id('b'))).await;
    until("the quick region has answered", || home.node().metrics.mailbox.pulled.get() > 0).await;
    TestMailbox::plain(home.public, &id('c')).await.store("3", &id('b'), b"local").await;
    recipient.expect_blob(b"local").await;
    gate.open();
    assert_eq!(recipient.backlog().await.0, [&b"earlier"[..], b"later"]);
}
