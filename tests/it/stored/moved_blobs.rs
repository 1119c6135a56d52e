//! Blobs that a release moved between two nodes are still found, and its refusal and its block of an address still hold.
//! `tests/stored/moved_blobs.py` makes these samples.

use serde_json::Value;
use tokio_tungstenite::tungstenite::Error;

use super::{expected_in, folders_with, integer, list, start_cluster, text, unpack_nodes};
use crate::support::mailbox::{pose_as_release_0_6, proven_id};
use crate::support::socket::Socket;
use crate::support::{TestMailbox, TestNode, id, until};

const NODES: [&str; 2] = ["full", "roomy"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn moved_blobs_arrive_once_and_in_order_and_acknowledgments_delete_them() {
    for folder in folders_with("roomy.tar.gz") {
        let (expected, copies) = (expected_in(&folder), unpack_nodes(&folder, &NODES));
        let nodes = start_cluster(&copies).await;
        let mailboxes: Vec<_> = list(&expected["mailboxes"]).iter().map(text).collect();

        // The first blob of each mailbox has moved, so only its forwarding entry can keep the repeat out.
        pose_as_release_0_6(&nodes[0]).await;
        let mut sender = TestMailbox::plain(nodes[0].public, text(&expected["sender"])).await;
        for mailbox in &mailboxes {
            sender.store("0", mailbox, b"repeat").await;
        }
        sender.close().await;
        for (node, id) in nodes.iter().zip(NODES) {
            assert_eq!(node.count_blobs(), expected["blobs_of_nodes"][id], "at {id}");
        }

        // Each mailbox is read at another node.
        for (node, mailbox) in nodes.iter().zip(mailboxes) {
            let mut recipient = TestMailbox::plain(node.public, mailbox).await;
            for blob in recipient.expect_blobs(&blobs(&expected)).await {
                recipient.acknowledge(&blob, "ReceivedByRecipient").await;
            }
            recipient.settle().await;
        }
        until("all blobs are deleted", || nodes.iter().all(|node| node.count_blobs() == 0)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_refusal_and_the_block_of_an_address_hold_at_both_nodes() {
    for folder in folders_with("roomy.tar.gz") {
        let (expected, copies) = (expected_in(&folder), unpack_nodes(&folder, &NODES));
        for (node, id) in start_cluster(&copies).await.iter().zip(NODES) {
            only_the_refused_address_is_dropped(node, id, &expected).await;
            let blocked = text(&expected["blocked_address"]).parse().unwrap();
            let refusal = Socket::open(node.public, "/", Some(blocked)).await.err();
            assert!(matches!(&refusal, Some(Error::Http(response)) if response.status() == 403), "{refusal:?}");
        }
    }
}

async fn only_the_refused_address_is_dropped(node: &TestNode, message_id: &str, expected: &Value) {
    let (seed, refused) = (integer(&expected["refuser_key"]), text(&expected["refused_address"]).parse().unwrap());
    let mailbox = proven_id(seed);
    TestMailbox::plain_from(node.public, &id('d'), refused).await.store(message_id, &mailbox, b"spam").await;
    TestMailbox::plain(node.public, &id('e')).await.store(message_id, &mailbox, b"letter").await;

    let mut owner = TestMailbox::proven(node.public, seed).await;
    let letter = owner.expect_blob(b"letter").await;
    owner.acknowledge(&letter, "ReceivedByRecipient").await;
    owner.settle().await;
}

/// The blobs of each mailbox, in their order.
fn blobs(expected: &Value) -> Vec<Vec<u8>> {
    let (count, size): (usize, usize) = (integer(&expected["blobs_per_mailbox"]), integer(&expected["blob_bytes"]));
    (0..count).map(|index| format!("{index:<size$}").into_bytes()).collect()
}
