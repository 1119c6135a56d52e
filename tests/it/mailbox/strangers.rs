//! A client without a key proof must neither read the blobs of a bound name, nor delete them by a purge or an
//! acknowledgment, even if its own node has not seen the key binding yet.

use serde_json::json;
use waystation::cluster::proto::{MailAck, MailAuthor, MailPurge, frame::Body};
use waystation::domain::mailbox::{BlobId, MailboxKey};
use waystation::platform::time::now;

use crate::support::application::{Application, handshake};
use crate::support::cluster::{heal, split};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::two_clusters;
use crate::support::intercept::{self, Verdict};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::offload::{HUGE_STORAGE, STORAGE, ZERO_THRESHOLD, blobs};
use crate::support::{TIMEOUT, TestMailbox, TestNode, id, until, until_async};

/// Partitions two nodes. The second node holds a blob, and binds the recipient's name during the partition. Returns the
/// nodes, a client without a proof on the first node that received the blob earlier, and the blob's id.
async fn bound_in_a_split() -> (Vec<TestNode>, TestMailbox, String) {
    let nodes = TestNode::cluster(2, &[]).await;
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("m", &proven_id(1), b"x").await;
    let mut stranger = TestMailbox::quiet(nodes[0].public, &proven_id(1)).await;
    let blob = stranger.expect_blob(b"x").await;
    split(&nodes).await;
    TestMailbox::proven(nodes[1].public, 1).await.close().await;
    (nodes, stranger, blob)
}

async fn the_owner_gets_its_blob_after_the_healing(nodes: &[TestNode]) {
    heal(nodes).await;
    for node in nodes {
        TestMailbox::proven(node.public, 1).await.expect_blob(b"x").await;
    }
    assert_eq!(blobs(&nodes[1]), 1);
}

#[tokio::test]
async fn a_purge_without_a_proof_ends_with_the_split() {
    let (nodes, mut stranger, _) = bound_in_a_split().await;
    assert_eq!(stranger.purge().await, 0);
    the_owner_gets_its_blob_after_the_healing(&nodes).await;
}

#[tokio::test]
async fn an_acknowledgment_without_a_proof_ends_with_the_split() {
    let (nodes, mut stranger, blob) = bound_in_a_split().await;
    stranger.acknowledge(&blob, "Delivered").await;
    stranger.settle().await;
    assert_eq!(nodes[0].node().metrics.mailbox.tombstones_written.get(), 1);
    the_owner_gets_its_blob_after_the_healing(&nodes).await;
}

#[tokio::test]
async fn a_store_gives_no_blob_to_a_stranger_whose_node_lacks_the_binding() {
    let nodes = TestNode::cluster(2, &[]).await;
    let _stranger = Application::idle(nodes[0].public, handshake(&proven_id(1))).await;
    for node in &nodes {
        intercept::frames(node, &node.node().cluster.services.cluster, |_, body| match body {
            Body::Claim(_) | Body::Bound(_) | Body::BindingsSpread(_) | Body::BindingQuery(_) => Verdict::Lose,
            _ => Verdict::Pass,
        });
    }
    let mut sender = Application::idle(nodes[1].public, with(handshake(&id('a')), json!({"to_keys": true}))).await;
    sender.store("m", &proven_id(1), b"x").await;
    let metrics = &nodes[0].node().metrics.mailbox;
    until("the stranger's node has tried", || metrics.failed_pulls.get() + metrics.delivered.get() > 0).await;
    assert_eq!(metrics.delivered.get(), 0);
    TestMailbox::proven(nodes[1].public, 1).await.expect_blob(b"x").await;
}

#[tokio::test]
async fn a_store_deletes_nothing_for_another_key_than_that_of_the_token() {
    let (nodes, token) = (TestNode::cluster(2, &[]).await, id('7'));
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("m", &token, b"x").await;
    let mut owner = TestMailbox::with(nodes[1].public, &with(proof(1), json!({"routing_token": token}))).await;
    let message = u64::from_be_bytes(owner.expect_blob(b"x").await.parse::<BlobId>().unwrap().message().to_bytes());
    let blobs_after = async |key: Vec<u8>| {
        let mailbox = bytes::Bytes::from(MailboxKey::blobs(&token).0.to_vec());
        let author = Some(MailAuthor { name: token.clone(), key: key.into(), of_devices: false });
        let ack = MailAck { mailbox: mailbox.clone(), message, author: author.clone(), ..MailAck::default() };
        let purge = MailPurge { mailbox, until_ms: now().0, author, ..MailPurge::default() };
        for frame in [Body::MailAck(ack), Body::MailPurge(purge)] {
            assert!(nodes[0].node().cluster.ask_all(&frame, TIMEOUT).await[0].1.is_ok());
        }
        blobs(&nodes[1])
    };
    assert_eq!((blobs_after(Vec::new()).await, blobs_after(vec![2; 32]).await), (1, 1));
    assert_eq!(blobs_after(hex::decode(proven_id(1)).unwrap()).await, 0);
}

#[tokio::test]
async fn a_purge_without_a_proof_deletes_no_moved_blob_in_a_cluster_that_knows_the_key() {
    let (us, eu) = two_clusters(&[STORAGE], [&[ZERO_THRESHOLD], &[HUGE_STORAGE]]).await;
    TestMailbox::plain(us.public, &id('a')).await.store("m", &proven_id(1), &[7; 10_000]).await;
    until("the blob has moved", || blobs(&us) == 0 && blobs(&eu) == 1).await;
    let federation = FakeFederation::transparent(&us);
    federation.ask_only(|body| !matches!(body, Body::MailPurge(_) | Body::MailAck(_)));
    let mut stranger = TestMailbox::quiet(us.public, &proven_id(1)).await;
    stranger.expect_blob(&[7; 10_000]).await;
    assert_eq!(stranger.purge().await, 0);
    TestMailbox::proven(eu.public, 1).await.close().await;
    federation.ask_only(|_| true);
    let is_forwarded = async || us.node().mailbox.forwarding_entries(None).await.unwrap().is_empty();
    until_async("the other cluster has answered", is_forwarded).await;
    assert_eq!(blobs(&eu), 1);
    TestMailbox::proven(us.public, 1).await.expect_blob(&[7; 10_000]).await;
}
