//! The extension `raw`, with which a blob's contents travel as plain bytes instead of a JSON array.

use serde_json::json;
use tokio_tungstenite::tungstenite::Message;

use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::federation::two_clusters;
use crate::support::mailbox::{device_message, with};
use crate::support::{TestMailbox, TestNode, id};

fn all_values(bytes: usize) -> Vec<u8> {
    (0..=255).cycle().take(bytes).collect()
}

/// Exchanges blobs of up to the maximum size, and device sync messages, between a `raw` client on `here` and a Vauchi
/// client on `there`.
async fn exchange(here: &TestNode, there: &TestNode) {
    let (a, b, phone, laptop) = (id('a'), id('b'), id('1'), id('2'));
    let mut new = Application::idle(here.public, with(handshake(&a), json!({"device_id": phone}))).await;
    let old = with(handshake(&a), json!({"device_id": laptop, "routing_token": b}));
    let mut old = TestMailbox::with(there.public, &old).await;
    for contents in [all_values(0), all_values(1000), vec![255; 1_048_064]] {
        new.store(&contents.len().to_string(), &b, &contents).await;
        old.expect_blob(&contents).await;
    }
    old.store("back", &a, &all_values(1000)).await;
    assert_eq!(new.expect_blob(&all_values(1000)).await.payload["sender_id"], "S");

    let without_contents = |from, to| {
        let mut message = device_message(&a, from, to, 7);
        message.as_object_mut().unwrap().remove("encrypted_payload");
        message
    };
    new.send("sync", &without_contents(&phone, &laptop), &[7]).await;
    new.expect_stored("sync").await;
    assert_eq!(old.next_message().await["payload"], device_message(&a, &phone, &laptop, 7));
    old.send_message("sync", &device_message(&a, &laptop, &phone, 7)).await;
    let received = new.next().await;
    assert_eq!((received.payload, received.contents), (without_contents(&laptop, &phone), vec![7]));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn new_and_old_clients_exchange_blobs_across_nodes() {
    let nodes = TestNode::cluster(2, &[]).await;
    exchange(&nodes[0], &nodes[1]).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn new_and_old_clients_exchange_blobs_across_regions() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    exchange(&us, &eu).await;
}

#[tokio::test]
async fn each_extension_works_without_the_other() {
    let node = TestNode::start(&[]).await;
    let only = |client, feature| with(handshake(&id(client)), json!({"features": [feature, "later"]}));
    let mut raw = Application::open(node.public, only('a', "raw")).await;
    let mut answers = Application::idle(node.public, only('b', "answers")).await;
    raw.send("p", &json!({"type": "Ping"}), b"").await;
    raw.store("m", &id('b'), &[1, 2]).await;
    assert_eq!(answers.next().await.payload["ciphertext"], json!([1, 2]));
}

#[tokio::test]
async fn a_blob_that_is_too_long_as_an_array_waits_for_a_raw_connection_and_delays_no_other() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "8192"), ("RELAY_SEND_QUEUE_BYTES", "16384")]).await;
    let blobs = vec![vec![255; 7000], vec![1; 7000]];
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    sender.store("long", &id('b'), &blobs[0]).await;
    sender.store("short", &id('b'), &blobs[1]).await;
    let mut arrays = Application::open(node.public, with(handshake(&id('b')), json!({"features": ["answers"]}))).await;
    assert_eq!(arrays.next().await.payload["ciphertext"], json!(blobs[1]));
    assert_eq!(arrays.backlog().await, (vec![], "too_large".to_owned()));
    let mut raw = Application::open(node.public, handshake(&id('b'))).await;
    assert_eq!(raw.backlog().await, (blobs, "complete".to_owned()));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn both_extensions_work_over_noise() {
    let node = TestNode::start(&[]).await;
    let mut client = Application::attempt_over_noise(node.public, handshake(&id('a'))).await;
    let limits = client.expect("HandshakeAck").await.payload["limits"].take();
    assert_eq!(limits["frame_bytes"], 65_519);
    assert_eq!(client.backlog().await.1, "complete");
    let largest = all_values(limits["blob_bytes"].as_u64().unwrap() as usize);
    client.store("m", &id('a'), &largest).await;
    client.expect_blob(&largest).await;
    client.socket.send_raw(Message::Binary(vec![7; 60].into())).await;
    client.expect_refusal("", "malformed").await;
    client.ping().await;

    let mut refused = Application::attempt_over_noise(node.public, handshake("no id")).await;
    refused.expect_refusal("h", "malformed").await;
    assert_eq!(refused.socket.closed().await.0, 4400);
}
