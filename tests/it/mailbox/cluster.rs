//! Mailboxes of a cluster: blobs that one node stores reach recipients on all others.
//!
//! Tests without `on_both_backends` are about blobs that only one node of a cluster has, which a shared store rules out.

use serde_json::json;

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{SECRET, all_meet, heal, kill, others_know, split};
use crate::support::mailbox::{device_message, store_backlog};
use crate::support::{TestMailbox, TestNode, id, offload, until};

/// Stores one blob after the other, each on the next node. Returns their bodies in this order.
async fn store_in_turn(nodes: &[TestNode], recipient: &str, count: usize) -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    for number in 0..count {
        let node = &nodes[number % nodes.len()];
        let mut sender = TestMailbox::plain(node.public, &id('a')).await;
        let body = format!("blob {number}").into_bytes();
        sender.store(&format!("m{number}"), recipient, &body).await;
        bodies.push(body);
    }
    bodies
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_stored_on_one_node_reaches_a_recipient_on_another_and_its_sender_gets_receipts() {
    let nodes = TestNode::cluster(3, &[SECRET]).await;
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    sender.store("m", &id('b'), b"hello").await;
    let blob = recipient.expect_blob(b"hello").await;
    sender.expect_status("m", "Delivered").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    sender.expect_status("m", "ReceivedByRecipient").await;
    recipient.close().await;
    let mut again = TestMailbox::plain(nodes[2].public, &id('b')).await;
    assert_eq!(again.purge().await, 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_sender_that_has_moved_gets_receipts_at_its_new_node() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    sender.store("m", &id('b'), b"hello").await;
    sender.close().await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.settle().await;
    others_know(&nodes[1]).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"hello").await;
    sender.expect_status("m", "Delivered").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    sender.expect_status("m", "ReceivedByRecipient").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_recipient_gets_the_blobs_of_all_nodes_in_order_and_its_acknowledgments_delete_them() {
    let nodes = TestNode::cluster(3, &[]).await;
    let bodies = store_in_turn(&nodes, &id('b'), 9).await;
    let mut recipient = TestMailbox::plain(nodes[2].public, &id('b')).await;
    let ids = recipient.expect_blobs(&bodies).await;
    for blob in &ids[..6] {
        recipient.acknowledge(blob, "ReceivedByRecipient").await;
    }
    recipient.settle().await;
    recipient.close().await;
    for node in &nodes {
        let mut again = TestMailbox::plain(node.public, &id('b')).await;
        assert_eq!(again.expect_blobs(&bodies[6..]).await, ids[6..]);
        again.settle().await;
    }
    let mut last = TestMailbox::plain(nodes[0].public, &id('b')).await;
    last.expect_blobs(&bodies[6..]).await;
    last.purge_everywhere(3, 0).await;
    for node in &nodes {
        until("the purge is obeyed", || offload::blobs(node) == 0).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_backlog_of_many_pages_is_delivered_once_and_in_order_while_more_arrives() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut senders = Vec::new();
    for node in &nodes {
        senders.push(TestMailbox::plain(node.public, &id('a')).await);
    }
    for number in 0..300_usize {
        let sender = &mut senders[number % 2];
        sender.store(&number.to_string(), &id('b'), &number.to_be_bytes()).await;
    }
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    for number in 300..400_usize {
        let sender = &mut senders[number % 2];
        sender.update(&number.to_string(), &id('b'), &number.to_be_bytes()).await;
    }
    let mut last_of = [None, None];
    for _ in 0..400 {
        let message = recipient.expect_type("EncryptedUpdate").await;
        let body: Vec<u8> = serde_json::from_value(message["payload"]["ciphertext"].clone()).unwrap();
        let number = usize::from_be_bytes(body.try_into().unwrap());
        // Those of one node keep their order, whatever comes meanwhile.
        assert!(last_of[number % 2] < Some(number), "{number} after {last_of:?}");
        last_of[number % 2] = Some(number);
    }
    recipient.settle().await;
}

#[tokio::test]
async fn a_purge_reaches_every_node_also_after_a_partition() {
    let mut nodes = TestNode::cluster(3, &[]).await;
    store_in_turn(&nodes, &id('b'), 3).await;
    nodes[0].block(&nodes[2]);
    nodes[1].block(&nodes[2]);
    for (node, count) in [(0, 2), (1, 2), (2, 1)] {
        nodes[node].view_is(count).await;
    }
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    for _ in 0..2 {
        recipient.expect_type("EncryptedUpdate").await;
    }
    recipient.purge_everywhere(2, 0).await;
    nodes[0].unblock(&nodes[2]);
    nodes[1].unblock(&nodes[2]);
    all_meet(&nodes).await;
    let away = nodes.pop().unwrap();
    until("the purge is obeyed", || away.node().metrics.mailbox.blobs.get() == 0).await;
}

#[tokio::test]
async fn blobs_of_an_unreachable_node_arrive_on_the_same_connection_when_it_returns() {
    let nodes = TestNode::cluster(3, &[]).await;
    let bodies = store_in_turn(&nodes, &id('b'), 3).await;
    for other in &nodes[..2] {
        other.block(&nodes[2]);
    }
    for (node, count) in [(0, 2), (1, 2), (2, 1)] {
        nodes[node].view_is(count).await;
    }
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.expect_blobs(&bodies[..2]).await;
    recipient.settle().await;
    for other in &nodes[..2] {
        other.unblock(&nodes[2]);
    }
    let blob = recipient.expect_blob(&bodies[2]).await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    until("it is deleted", || nodes[2].node().metrics.mailbox.blobs.get() == 0).await;
}

#[tokio::test]
async fn an_acknowledgment_for_an_unreachable_node_deletes_the_blob_when_it_returns() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    nodes[0].unblock(&nodes[1]);
    sender.expect_status("m", "Delivered").await;
    sender.expect_status("m", "ReceivedByRecipient").await;
    until("it is deleted", || nodes[1].node().metrics.mailbox.blobs.get() == 0).await;
    recipient.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_acknowledged_while_its_node_is_unreachable_is_not_delivered_again() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    recipient.close().await;
    heal(&nodes).await;
    // The first sender gets its receipt at any moment now.
    TestMailbox::plain(nodes[1].public, &id('c')).await.store("n", &id('b'), b"y").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.expect_blob(b"y").await;
    recipient.settle().await;
    until("only the other is left", || offload::blobs(&nodes[1]) == 1).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_message_that_two_nodes_store_is_delivered_once_and_deleted_on_both() {
    let nodes = TestNode::cluster(2, &[]).await;
    for node in &nodes {
        let mut sender = TestMailbox::plain(node.public, &id('a')).await;
        sender.store("m", &id('b'), b"x").await;
    }
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    recipient.settle().await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    for node in &nodes {
        until("both are deleted", || offload::blobs(node) == 0).await;
    }
}

/// Stores a message at a node, and disconnects.
async fn send_briefly(node: &TestNode, message: &str) {
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.update(message, &id('b'), b"x").await;
    // A receipt that the sender has got at another node may still be on its way to this one.
    while sender.expect_type("Acknowledgment").await["payload"]["status"] != "Stored" {}
    sender.close().await;
}

/// Receives and acknowledges a message, whose sender gets the next receipts for it.
async fn receive(recipient: &mut TestMailbox, sender: &mut TestMailbox, message: &str) {
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status(message, "Delivered").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    sender.expect_status(message, "ReceivedByRecipient").await;
    recipient.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_sender_of_a_message_that_two_nodes_store_gets_each_receipt_once() {
    let nodes = TestNode::cluster(2, &[]).await;
    for node in &nodes {
        send_briefly(node, "m").await;
    }
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    receive(&mut recipient, &mut sender, "m").await;
    sender.store("n", &id('b'), b"x").await;
    receive(&mut recipient, &mut sender, "n").await;
    send_briefly(&nodes[1], "n").await;
    until("the copy is deleted", || offload::blobs(&nodes[1]) == 0).await;
    sender.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn messages_between_devices_of_a_client_are_delivered_across_nodes_at_once_and_later() {
    let nodes = TestNode::cluster(2, &[]).await;
    let client = id('c');
    let mut phone = TestMailbox::device(nodes[0].public, &client, &id('1')).await;
    let mut laptop = TestMailbox::device(nodes[1].public, &client, &id('2')).await;
    laptop.settle().await;
    let message = |version: u64| device_message(&client, &id('1'), &id('2'), version);
    // The second has a lower version than the message before it.
    for version in [5, 3] {
        phone.send_message(&version.to_string(), &message(version)).await;
        phone.expect_status(&version.to_string(), "Stored").await;
        let delivered = laptop.expect_type("DeviceSyncMessage").await;
        assert_eq!(delivered["payload"]["version"], version);
        let ack = json!({"type": "DeviceSyncAck", "message_id": delivered["message_id"], "synced_version": version});
        laptop.send_message("a", &ack).await;
    }
    // Otherwise the next connection may read before the last acknowledgment is written.
    laptop.settle().await;
    laptop.close().await;
    phone.send_message("later", &message(7)).await;
    phone.expect_status("later", "Stored").await;
    let mut laptop = TestMailbox::device(nodes[1].public, &client, &id('2')).await;
    assert_eq!(laptop.expect_type("DeviceSyncMessage").await["payload"]["version"], 7);
    laptop.purge_everywhere(0, 1).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_recipient_gets_its_blobs_at_another_node_when_its_own_dies() {
    let mut nodes = TestNode::cluster(3, &[]).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    let mut recipient = TestMailbox::plain(nodes[2].public, &id('b')).await;
    sender.store("1", &id('b'), b"1").await;
    recipient.expect_blob(b"1").await;
    sender.expect_status("1", "Delivered").await;
    kill(&mut nodes, 2).await;
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    let first = recipient.expect_blob(b"1").await;
    sender.store("2", &id('b'), b"2").await;
    let second = recipient.expect_blob(b"2").await;
    sender.expect_status("2", "Delivered").await;
    for blob in [first, second] {
        recipient.acknowledge(&blob, "Delivered").await;
    }
    recipient.settle().await;
    until("both are deleted", || offload::blobs(&nodes[0]) == 0).await;
}

#[tokio::test]
async fn a_second_copy_that_arrives_much_later_is_not_delivered() {
    let nodes = TestNode::cluster(2, &[]).await;
    for node in &nodes {
        let mut sender = TestMailbox::plain(node.public, &id('a')).await;
        sender.store("m", &id('b'), b"x").await;
        sender.close().await;
    }
    split(&nodes).await;
    let bodies = store_backlog(&nodes[0], &id('b')).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let copy = recipient.expect_blob(b"x").await;
    recipient.expect_blobs(&bodies).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("last", &id('b'), b"last").await;
    nodes[0].unblock(&nodes[1]);
    recipient.expect_blob(b"last").await;
    recipient.acknowledge(&copy, "ReceivedByRecipient").await;
    recipient.settle().await;
    for (node, blobs) in nodes.iter().zip([300, 1]) {
        until("both copies are deleted", || node.node().metrics.mailbox.blobs.get() == blobs).await;
    }
}

#[tokio::test]
async fn a_blob_acknowledged_long_after_delivery_while_its_node_is_unreachable_is_not_delivered_again() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("l", &id('b'), b"w").await;
    sender.store("m", &id('b'), b"x").await;
    let bodies = store_backlog(&nodes[0], &id('b')).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let first = recipient.expect_blob(b"w").await;
    let blob = recipient.expect_blob(b"x").await;
    recipient.expect_blobs(&bodies).await;
    recipient.acknowledge(&first, "Delivered").await;
    recipient.settle().await;
    until("the first is deleted", || nodes[1].node().metrics.mailbox.blobs.get() == 1).await;
    split(&nodes).await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    recipient.close().await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    for blob in recipient.expect_blobs(&bodies).await {
        recipient.acknowledge(&blob, "Delivered").await;
    }
    recipient.settle().await;
    recipient.close().await;
    heal(&nodes).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('d')).await;
    sender.store("n", &id('b'), b"y").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.expect_blob(b"y").await;
    recipient.settle().await;
}

#[tokio::test]
async fn a_returning_node_delivers_no_blob_that_was_purged_or_acknowledged_meanwhile() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    for recipient in ['b', 'c'] {
        sender.store("m", &id(recipient), b"x").await;
    }
    let mut acknowledging = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let mut purging = TestMailbox::plain(nodes[0].public, &id('c')).await;
    let blob = acknowledging.expect_blob(b"x").await;
    purging.expect_blob(b"x").await;
    for _ in 0..2 {
        sender.expect_status("m", "Delivered").await;
    }
    split(&nodes).await;
    acknowledging.acknowledge(&blob, "Delivered").await;
    acknowledging.settle().await;
    assert_eq!(purging.purge().await, 0);
    for recipient in ['b', 'c'] {
        sender.store("n", &id(recipient), b"y").await;
    }
    nodes[0].unblock(&nodes[1]);
    nodes[1].view_is(2).await;
    for recipient in ['b', 'c'] {
        let mut recipient = TestMailbox::plain(nodes[1].public, &id(recipient)).await;
        recipient.expect_blob(b"y").await;
    }
}
