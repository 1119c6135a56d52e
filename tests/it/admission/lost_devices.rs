//! A device that never returns does not stop its user's other devices, nor those who write to it.

use serde_json::json;
use waystation::crypto::identity::ClientId;

use super::{SECRET, call, mailbox, socket, token};
use crate::support::admin::printed;
use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::all_settle;
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::regions::Regions;
use crate::support::vault::key;
use crate::support::{TestMailbox, TestNode, id};

/// Room for eight blobs of [`BLOB`], which count as 1,000 bytes each.
const QUOTA: (&str, &str) = ("RELAY_SUBJECT_MAX_STORAGE_BYTES", "8000");
const BLOB: &[u8] = &[0; 488];

const PHONE: u8 = 2;

/// Connects the phone, which sends no receipts, so that the laptop gets nothing but the answers to its requests.
async fn phone(node: &TestNode) -> Application {
    let opened = socket(node.public, "/", &token("alice")).await;
    let mut phone = Application::attempt_on(opened, with(proof(PHONE), json!({"suppress_presence": true}))).await;
    phone.expect("HandshakeAck").await;
    phone.expect("CaughtUp").await;
    phone
}

/// Connects Alice's laptop, and fills her quota with blobs for a device that is gone.
async fn laptop_at_its_quota(node: &TestNode) -> Application {
    let mut laptop = mailbox(node.public, &token("alice"), 1).await;
    for number in 0..8 {
        laptop.store(&number.to_string(), &id('b'), BLOB).await;
    }
    laptop.is_refused(&update(&id('b')), BLOB, "subject_quota").await;
    laptop
}

/// Expects that the phone gets a quarter of the quota, and no more while it acknowledges nothing.
async fn expect_margin(laptop: &mut Application, phone: &mut Application) {
    let to = proven_id(PHONE);
    laptop.is_refused(&update(&to), &[0; 8000], "subject_quota").await;
    laptop.store("a", &to, BLOB).await;
    laptop.store("b", &to, BLOB).await;
    laptop.is_refused(&update(&to), BLOB, "subject_quota").await;
    phone.expect_blob(BLOB).await;
    phone.expect_blob(BLOB).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_connected_recipient_gets_blobs_beyond_the_quota_up_to_a_margin() {
    let nodes = TestNode::cluster(2, &[SECRET, QUOTA]).await;
    all_settle(&nodes).await;
    let mut phone = phone(&nodes[1]).await;
    let mut laptop = laptop_at_its_quota(&nodes[0]).await;
    expect_margin(&mut laptop, &mut phone).await;
    let reply = call(nodes[0].public, "POST", &format!("/v1/mailboxes/{}", id('b')), &token("alice")).await;
    assert_eq!(reply.expect(409)["reason"], "subject_quota");
}

#[tokio::test]
async fn the_margin_is_also_for_a_recipient_in_another_region() {
    let regions = Regions::start(&[1, 1], &[SECRET, QUOTA]).await;
    let mut phone = phone(&regions[1][0]).await;
    expect_margin(&mut laptop_at_its_quota(&regions[0][0]).await, &mut phone).await;
}

#[tokio::test]
async fn mail_for_a_key_that_is_blocked_for_good_is_refused_in_all_regions() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (admin, node) = (regions[1][0].node().admin, &regions[0][0]);
    let [lost, lost_peer, paused] = [3, 4, 5].map(proven_id);
    printed(admin, &["block", &lost]).await;
    printed(admin, &["block", &ClientId(key(4).public_key().0).peer_id()]).await;
    printed(admin, &["block", &paused, "--for", "1h"]).await;

    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    let copies = [&lost, &id('b'), &lost_peer, &paused].map(|to| json!({"recipient_id": to, "message_id": to}));
    sender.send("frame", &json!({"type": "MulticastUpdate", "recipients": copies}), b"x").await;
    sender.expect_refusal(&lost, "recipient_gone").await;
    sender.expect_stored(&id('b')).await;
    sender.expect_refusal(&lost_peer, "recipient_gone").await;
    sender.expect_stored(&paused).await;
    sender.is_refused(&json!({"type": "RoomQuery", "recipient_id": lost, "bytes": 1}), b"", "recipient_gone").await;
    let reply = call(node.public, "POST", &format!("/v1/mailboxes/{}", lost.to_uppercase()), "").await;
    assert_eq!(reply.expect(410)["reason"], "recipient_gone");
    let mut vauchi = TestMailbox::quiet(node.public, &id('c')).await;
    vauchi.update("m", &lost, b"x").await;
    vauchi.expect_status("m", "Failed").await;
    assert_eq!(node.count_blobs(), 2);

    printed(admin, &["unblock", &lost]).await;
    sender.store("again", &lost, b"x").await;
}

#[tokio::test]
async fn many_refusals_for_a_lost_device_do_not_close_the_connection() {
    let node = TestNode::start(&[SECRET]).await;
    printed(node.node().admin, &["block", &proven_id(PHONE)]).await;
    let mut sender = mailbox(node.public, &token("backend"), 1).await;
    for _ in 0..1000 {
        sender.is_refused(&update(&proven_id(PHONE)), b"x", "recipient_gone").await;
    }
    sender.store("m", &id('b'), b"x").await;
}
