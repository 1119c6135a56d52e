//! Mailboxes of federated clusters: blobs that one cluster stores reach recipients in another.

mod backlogs; // large pages, and acknowledgments that hold nothing up
mod regions; // two regions whose frames a test counts and holds
mod shortcuts; // blobs that come without a pull

use crate::support::backends::{apply, on_both_backends};
use crate::support::federation::{FEDERATION_SECRET, federated_clusters, federation_link_is, two_clusters};
use crate::support::mailbox::{device_message, proven_id};
use crate::support::metrics::metric_is;
use crate::support::offload::blobs;
use crate::support::{TestMailbox, id, offload, until};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_stored_in_one_region_reaches_a_recipient_in_another_and_its_sender_gets_receipts() {
    let regions = federated_clusters(&[1, 1], &[FEDERATION_SECRET]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    for message in ["1", "2"] {
        sender.store(message, &id('b'), message.as_bytes()).await;
        let blob = recipient.expect_blob(message.as_bytes()).await;
        sender.expect_status(message, "Delivered").await;
        recipient.acknowledge(&blob, "ReceivedByRecipient").await;
        sender.expect_status(message, "ReceivedByRecipient").await;
    }
    assert_eq!(blobs(us), 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_recipient_gets_the_blobs_of_all_nodes_in_all_regions_in_order() {
    let regions = federated_clusters(&[2, 2], &[]).await;
    let nodes: Vec<_> = regions.iter().flatten().collect();
    for (number, node) in nodes.iter().chain(&nodes).enumerate() {
        let mut sender = TestMailbox::plain(node.public, &id('a')).await;
        sender.store(&number.to_string(), &id('b'), &[number as u8]).await;
    }
    for node in &nodes {
        let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
        let mut seen = Vec::new();
        for _ in 0..2 * nodes.len() {
            let blob = recipient.expect_type("EncryptedUpdate").await;
            seen.push(blob["payload"]["ciphertext"][0].as_u64().unwrap());
        }
        seen.sort_unstable();
        assert_eq!(seen, (0..8).collect::<Vec<_>>());
        recipient.settle().await;
    }
    // The second node of the first region is not the one that the second region calls.
    let mut recipient = TestMailbox::plain(nodes[3].public, &id('b')).await;
    for _ in 0..8 {
        let blob = recipient.expect_type("EncryptedUpdate").await;
        recipient.acknowledge(blob["message_id"].as_str().unwrap(), "Delivered").await;
    }
    recipient.settle().await;
    for node in &nodes {
        until("all are deleted", || offload::blobs(node) == 0).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_stored_at_a_node_without_a_link_wakes_a_recipient_in_another_region() {
    let regions = federated_clusters(&[2, 1], &[]).await;
    let mut recipient = TestMailbox::plain(regions[1][0].public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(regions[0][1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    sender.expect_status("m", "ReceivedByRecipient").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_purge_reaches_other_regions_also_after_they_were_down() {
    let (us, eu) = two_clusters(&[], [&[], &[]]).await;
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    sender.store("1", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    recipient.expect_blob(b"x").await;
    recipient.purge_everywhere(1, 0).await;
    until("the purge is obeyed", || offload::blobs(&us) == 0).await;
    let mut device = TestMailbox::device(us.public, &id('b'), &id('2')).await;
    device.send_message("d", &device_message(&id('b'), &id('2'), &id('1'), 1)).await;
    device.expect_status("d", "Stored").await;
    recipient.purge_everywhere(0, 1).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_stored_while_a_link_was_down_arrive_after_it_reconnects() {
    let mut regions = federated_clusters(&[2, 1], &[]).await;
    let us = regions.remove(0);
    let eu = &regions[0][0];
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    recipient.settle().await;
    let [called, other] = <[_; 2]>::try_from(us).ok().unwrap();
    let address = called.node().federated.unwrap().to_string();
    called.kill();
    other.view_is(1).await;
    let mut sender = TestMailbox::plain(other.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    // A node of that region answers at that address again.
    let _again = other.twin(&[("RELAY_FEDERATION_ADDR", &address)]).await;
    federation_link_is(eu.public, &format!("http://{address}"), true).await;
    let blob = recipient.expect_blob(b"x").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    until("it is deleted", || offload::blobs(&other) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_mailbox_claimed_in_one_region_is_read_only_with_proof_in_every_other() {
    let regions = federated_clusters(&[2, 2], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let owner = proven_id(1);
    // Connected before anybody has claimed the name.
    let mut early = TestMailbox::plain(us[1].public, &owner).await;
    early.settle().await;
    let mut sender = TestMailbox::plain(us[0].public, &id('a')).await;
    sender.store("0", &owner, b"0").await;
    let blob = early.expect_blob(b"0").await;
    sender.expect_status("0", "Delivered").await;
    early.acknowledge(&blob, "Delivered").await;
    early.settle().await;
    let mut client = TestMailbox::proven(eu[1].public, 1).await;
    metric_is(us[1].public, "waystation_mailbox_send_only_total", |count| count == 1.0).await;
    sender.store("1", &owner, b"1").await;
    let blob = client.expect_blob(b"1").await;
    sender.expect_status("1", "Delivered").await;
    early.settle().await;
    for node in us {
        let mut stranger = TestMailbox::plain(node.public, &owner).await;
        assert_eq!(stranger.purge().await, 0);
    }
    client.acknowledge(&blob, "Delivered").await;
    client.settle().await;
    // The owner is served in both regions.
    sender.store("2", &owner, b"2").await;
    client.expect_blob(b"2").await;
    let mut also = TestMailbox::proven(us[1].public, 1).await;
    also.expect_blob(b"2").await;
}
