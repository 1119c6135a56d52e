//! Access to mailboxes: once an owner has proven its key, a mailbox is read only with proof of that key.

use serde_json::json;

use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{device_message, proof, proven_id, with};
use crate::support::{TestMailbox, TestNode, id, until};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_claimed_mailbox_is_read_acknowledged_and_purged_by_its_owner_only() {
    let node = TestNode::start(&[]).await;
    let owner = TestMailbox::proven(node.public, 1).await;
    owner.close().await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("m", &proven_id(1), b"secret").await;

    let mut impostor = TestMailbox::device(node.public, &proven_id(1), &id('d')).await;
    assert_eq!(impostor.purge().await, 0);
    impostor.send_message("s", &device_message(&proven_id(1), "d", &id('d'), 1)).await;
    impostor.expect_status("s", "Failed").await;
    impostor.store("it may send", &id('c'), b"x").await;
    until("the impostor only sends", || node.node().metrics.mailbox.send_only.get() == 1).await;

    let mut owner = TestMailbox::proven(node.public, 1).await;
    let blob = owner.expect_blob(b"secret").await;
    sender.expect_status("m", "Delivered").await;
    impostor.acknowledge(&blob, "ReceivedByRecipient").await;
    impostor.settle().await;
    assert_eq!(owner.purge().await, 1);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn only_the_owner_of_a_name_gets_receipts_for_its_messages() {
    let node = TestNode::start(&[]).await;
    let mut owner = TestMailbox::proven(node.public, 1).await;
    let mut impostor = TestMailbox::plain(node.public, &proven_id(1)).await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    owner.store("m", &id('b'), b"x").await;
    let blob = recipient.expect_blob(b"x").await;
    owner.expect_status("m", "Delivered").await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    owner.expect_status("m", "ReceivedByRecipient").await;
    impostor.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_session_without_proof_loses_access_when_the_owner_proves_its_key() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut before = TestMailbox::plain(node.public, &proven_id(1)).await;
    sender.store("1", &proven_id(1), b"open").await;
    let seen = before.expect_blob(b"open").await;
    sender.expect_status("1", "Delivered").await;

    let mut owner = TestMailbox::proven(node.public, 1).await;
    owner.expect_blob(b"open").await;
    sender.store("2", &proven_id(1), b"closed").await;
    owner.expect_blob(b"closed").await;
    sender.expect_status("2", "Delivered").await;
    before.acknowledge(&seen, "ReceivedByRecipient").await;
    assert_eq!(before.purge().await, 0);
    assert_eq!(owner.purge().await, 2);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_captured_handshake_is_refused() {
    let node = TestNode::start(&[]).await;
    let captured = proof(1);
    TestMailbox::with(node.public, &captured).await.close().await;
    TestMailbox::attempt(node.public, &captured).await.ended().await;
    assert_eq!(node.node().metrics.mailbox.handshake_errors.get(), 1);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_invalid_proof_ends_the_connection_and_an_incomplete_one_is_ignored() {
    let node = TestNode::start(&[]).await;
    for wrong in [
        json!({"signature": "00".repeat(64)}),
        json!({"timestamp": 1}),
        json!({"nonce": "00"}),
        json!({"client_id": proven_id(1).to_uppercase()}),
        json!({"client_id": id('a')}),
    ] {
        TestMailbox::attempt(node.public, &with(proof(1), wrong)).await.ended().await;
    }
    let mut part = proof(1);
    part.as_object_mut().unwrap().remove("nonce");
    TestMailbox::with(node.public, &with(part, json!({"signature": "00".repeat(64)}))).await;
    let claims = &node.node().cluster.claims;
    let principal = waystation::domain::principal::Principal::mailbox_client(&proven_id(1));
    assert_eq!(claims.is_owned(&principal).await, Ok(false));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_token_belongs_to_the_first_client_that_proved_a_key_with_it() {
    let node = TestNode::start(&[]).await;
    let token = json!({"routing_token": id('e')});
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("m", &id('e'), b"x").await;
    TestMailbox::with(node.public, &with(proof(1), token.clone())).await.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    // Another client can read it neither by the token nor by the id.
    let stranger = with(json!({"type": "Handshake", "client_id": id('b')}), token.clone());
    assert_eq!(TestMailbox::with(node.public, &stranger).await.purge().await, 0);
    assert_eq!(TestMailbox::plain(node.public, &id('e')).await.purge().await, 0);
    TestMailbox::attempt(node.public, &with(proof(2), token.clone())).await.ended().await;
    let mut owner = TestMailbox::with(node.public, &with(proof(1), token)).await;
    owner.expect_blob(b"x").await;
    assert_eq!(owner.purge().await, 1);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_token_that_is_a_claimed_id_is_refused() {
    let node = TestNode::start(&[]).await;
    TestMailbox::proven(node.public, 1).await;
    let token = json!({"routing_token": proven_id(1)});
    TestMailbox::attempt(node.public, &with(proof(2), token.clone())).await.ended().await;
    let stranger = with(json!({"type": "Handshake", "client_id": id('b')}), token);
    TestMailbox::attempt(node.public, &stranger).await.ended().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_routing_token_equal_to_another_clients_id_is_lost_to_that_client() {
    let node = TestNode::start(&[]).await;
    let squat = with(proof(2), json!({"routing_token": proven_id(1)}));
    let mut squatter = TestMailbox::with(node.public, &squat).await;
    let mut owner = TestMailbox::proven(node.public, 1).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("m", &proven_id(1), b"x").await;
    owner.expect_blob(b"x").await;
    assert_eq!(squatter.purge().await, 0);
    assert_eq!(owner.purge().await, 1);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_claim_is_valid_on_all_nodes() {
    let nodes = TestNode::cluster(2, &[]).await;
    let captured = proof(1);
    TestMailbox::with(nodes[0].public, &captured).await;
    TestMailbox::attempt(nodes[1].public, &captured).await.ended().await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("m", &proven_id(1), b"x").await;
    assert_eq!(TestMailbox::plain(nodes[1].public, &proven_id(1)).await.purge().await, 0);
    let mut owner = TestMailbox::proven(nodes[1].public, 1).await;
    owner.expect_blob(b"x").await;
    assert_eq!(owner.purge().await, 1);
}
