//! A push subscription takes effect in every region, and so does its cancellation.

use serde_json::json;
use waystation::cluster::replicated_records::SharedKind;
use waystation::domain::mailbox::MailboxKey;

use super::{Setup, connect, has_filter, request, store};
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{proof, proven_id};
use crate::support::regions::Regions;
use crate::support::{TestNode, until_async};

/// Waits until the node has the subscription of this seed, or its tombstone if `wanted` is false.
async fn is_subscribed(node: &TestNode, seed: u8, wanted: bool) {
    // An incomplete filter matches every mailbox, and may become complete before it contains this mailbox. So the check
    // below means something only once the filter is complete.
    has_filter(node).await;
    let (records, mailbox) = (&node.node().cluster.records, MailboxKey::blobs(&proven_id(seed)));
    until_async("the subscription is copied", async || {
        let record = records.fetch(SharedKind::Subscription, &hex::encode(mailbox.0)).await.unwrap();
        record.is_some_and(|record| record.value.is_empty() != wanted) && records.may_be_subscribed(mailbox)
    })
    .await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_in_any_region_wakes_the_device_until_it_unsubscribes_in_any() {
    let mut setup = Setup::new().await;
    let regions = Regions::start(&[1, 3], &setup.with(&[])).await;
    let key = setup.subscribe(&regions[0][0], 1).await;
    for node in regions.nodes() {
        is_subscribed(node, 1, true).await;
    }
    regions.split().await;
    for node in regions.nodes() {
        assert_eq!(setup.wake(node, 1).await, key);
    }

    let (mut device, _) = connect(&regions[1][2], proof(1)).await;
    request(&mut device, &json!({"type": "PushUnsubscribe"})).await;
    regions.heal().await;
    for node in regions.nodes() {
        is_subscribed(node, 1, false).await;
        store(node, 1).await;
        setup.expect_no_push(node).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_block_suspends_pushes_and_an_erasure_in_another_region_ends_them() {
    let mut setup = Setup::new().await;
    let regions = Regions::start(&[1, 1], &setup.with(&[])).await;
    let (home, other) = (&regions[0][0], &regions[1][0]);
    setup.subscribe(home, 1).await;
    printed(home.node().admin, &["block", &proven_id(1), "--for", "1h"]).await;
    store(home, 1).await;
    setup.expect_no_push(home).await;
    printed(home.node().admin, &["unblock", &proven_id(1)]).await;
    setup.wake(home, 1).await;
    printed(other.node().admin, &["erase", &proven_id(1)]).await;
    store(home, 1).await;
    setup.expect_no_push(home).await;
}

#[tokio::test]
async fn the_release_of_a_name_ends_its_pushes() {
    let setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    setup.subscribe(&node, 1).await;
    printed(node.node().admin, &["release", &proven_id(1)]).await;
    is_subscribed(&node, 1, false).await;
    store(&node, 1).await;
    setup.expect_no_push(&node).await;
}
