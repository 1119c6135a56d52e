//! Blobs with their own lifetime (`ttl_secs`). Blobs that cause no push are tested in `push/waking.rs`.

use std::time::Duration;

use serde_json::json;
use waystation::platform::time::now;

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::federation::two_clusters;
use crate::support::mailbox::with;
use crate::support::{TestNode, http, id, until, until_async};

async fn store_for(sender: &mut Application, text: &str, seconds: u64) {
    sender.send(text, &with(update(&id('b')), json!({"ttl_secs": seconds})), text.as_bytes()).await;
    sender.expect_stored(text).await;
}

/// Waits until all blobs that were stored so far are more than `seconds` old.
async fn outlive(seconds: u64) {
    let end = now().plus(Duration::from_secs(seconds));
    until("the lifetime is over", || now() > end).await;
}

async fn backlog(node: &TestNode) -> Vec<String> {
    let (blobs, _) = Application::open(node.public, handshake(&id('b'))).await.backlog().await;
    blobs.into_iter().map(|blob| String::from_utf8(blob).unwrap()).collect()
}

async fn only_live_blobs_arrive(holder: &TestNode, other: &TestNode) {
    let mut sender = Application::idle(holder.public, handshake(&id('a'))).await;
    for (text, seconds) in [("second", 1), ("hour", 3600), ("for ever", u64::MAX)] {
        store_for(&mut sender, text, seconds).await;
    }
    for seconds in ["1", "3600"] {
        let path = format!("/v1/mailboxes/{}?ttl_secs={seconds}", id('b'));
        http(holder.public, "POST", &path).body(seconds).send().await.expect(201);
    }
    outlive(1).await;
    let mut recipient = Application::open(other.public, handshake(&id('b'))).await;
    let mut arrived = recipient.backlog().await.0;
    while arrived.len() < 3 {
        arrived.push(recipient.next().await.contents);
    }
    assert_eq!(arrived, ["hour", "for ever", "3600"].map(str::as_bytes));
    store_for(&mut sender, "typing", 60).await;
    recipient.expect_blob(b"typing").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_reaches_another_node_only_within_its_lifetime() {
    let nodes = TestNode::cluster(2, &[]).await;
    only_live_blobs_arrive(&nodes[0], &nodes[1]).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_reaches_another_region_only_within_its_lifetime() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    only_live_blobs_arrive(&us, &eu).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn expired_notices_make_room_for_mail_at_its_first_attempt() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "10")]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    for notice in 0..5 {
        store_for(&mut sender, &notice.to_string(), 1).await;
    }
    outlive(1).await;
    let mail = ["a", "b", "c", "d", "e"];
    for text in mail {
        sender.send(text, &update(&id('b')), text.as_bytes()).await;
    }
    for text in mail {
        sender.expect_stored(text).await;
    }
    sender.is_refused(&update(&id('b')), b"x", "sender_share").await;
    assert_eq!(backlog(&node).await, mail);
}

#[tokio::test]
async fn a_lifetime_survives_an_evacuation() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = Application::idle(nodes[0].public, handshake(&id('a'))).await;
    store_for(&mut sender, "hour", 3600).await;
    store_for(&mut sender, "moment", 3).await;
    nodes[0].node().mailbox.evacuate(|_| {}).await.unwrap();
    outlive(3).await;
    until_async("only the longer one is left", async || backlog(&nodes[1]).await == ["hour"]).await;
    assert!(nodes[1].count_blobs() > 0);
}

#[tokio::test]
async fn a_lifetime_or_flag_that_cannot_be_read_stores_nothing() {
    let node = TestNode::start(&[]).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    for (name, value) in [("ttl_secs", json!(0)), ("ttl_secs", json!(-1)), ("ttl_secs", json!(1.5)), ("wake", json!(2))]
    {
        sender.is_refused(&with(update(&id('b')), json!({name: value})), b"x", "malformed").await;
        http(node.public, "POST", &format!("/v1/mailboxes/{}?{name}={value}", id('b'))).send().await.expect(400);
    }
    assert_eq!(node.count_blobs(), 0);
}
