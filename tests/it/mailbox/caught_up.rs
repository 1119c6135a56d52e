//! `CaughtUp` follows the backlog. It reports the backlog as complete only if every store that may hold a part of it
//! was read.

use futures::FutureExt;
use futures::future::join_all;
use serde_json::json;
use waystation::admin::proto::DrainRequest;
use waystation::cluster::proto::frame::Body;

use crate::support::admin::{LONG_DRAIN, admin, printed};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, is_store_shared, on_both_backends};
use crate::support::cluster::{all_settle, heal, kill, split};
use crate::support::federation::{federated_clusters_by_proxy, is_federated};
use crate::support::intercept::Verdict;
use crate::support::mailbox::{proof, proven_id, store_backlog};
use crate::support::{TestMailbox, TestNode, id, in_time, intercept, until, until_async};

/// Stores one blob for the recipient at each of these nodes.
async fn store_at(nodes: impl IntoIterator<Item = &TestNode>) {
    for node in nodes {
        TestMailbox::plain(node.public, &id('a')).await.store(&node.public.to_string(), &proven_id(1), b"x").await;
    }
}

/// Connects the recipient. Returns the number of blobs before `CaughtUp`, and either `complete` or the reason for the
/// gap.
async fn visit(node: &TestNode) -> (usize, String) {
    let (blobs, verdict) = Application::open(node.public, proof(1)).await.backlog().await;
    (blobs.len(), verdict)
}

async fn catch_up(recipient: &mut Application) -> (Vec<Vec<u8>>, String) {
    recipient.send("again", &json!({"type": "CatchUp"}), b"").await;
    recipient.expect("Pong").await;
    recipient.backlog().await
}

/// Reconnects until the backlog is reported as complete, which does not happen while links are new. A complete backlog
/// must have exactly this many blobs.
async fn becomes_complete(node: &TestNode, blobs: usize) {
    until_async("the backlog is complete", async || {
        let (count, verdict) = visit(node).await;
        assert!(count == blobs || verdict == "unavailable", "{count} blobs, {verdict}");
        verdict == "complete"
    })
    .await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn it_follows_all_pages_of_all_nodes_and_comes_once() {
    let nodes = TestNode::cluster(3, &[]).await;
    store_at(&nodes).await;
    let blobs = 3 + store_backlog(&nodes[1], &proven_id(1)).await.len();
    becomes_complete(&nodes[0], blobs).await;

    let mut client = Application::idle(nodes[0].public, handshake(&id('c'))).await;
    for message in ["one", "two"] {
        client.store(message, &id('c'), b"x").await;
        client.expect_blob(b"x").await;
    }
    client.ping().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_dead_node_with_a_disk_of_its_own_leaves_a_gap_until_it_is_dismissed() {
    let mut nodes = TestNode::cluster(3, &[]).await;
    store_at(&nodes).await;
    becomes_complete(&nodes[0], 3).await;
    let dead = nodes[2].node().cluster.me.node.to_string();
    kill(&mut nodes, 2).await;
    if is_store_shared() {
        return assert_eq!(visit(&nodes[0]).await, (3, "complete".to_owned()));
    }
    assert_eq!(visit(&nodes[0]).await, (2, "unavailable".to_owned()));
    printed(nodes[1].node().admin, &["dismiss", &dead]).await;
    becomes_complete(&nodes[0], 2).await;
}

#[tokio::test]
async fn a_node_that_fails_just_after_its_first_blob_leaves_a_gap() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    all_settle(&nodes).await;
    store_at(&nodes[1..]).await;
    nodes.remove(1).stop().await;
    let absent = || nodes[0].node().membership.absent_runs();
    until("the other node is absent", || !absent().is_empty()).await;
    assert!(absent()[0].has_blobs || !absent()[0].has_left);
    assert_eq!(visit(&nodes[0]).await, (0, "unavailable".to_owned()));
}

#[tokio::test]
async fn an_evacuated_node_leaves_no_gap() {
    let nodes = TestNode::cluster(2, &[]).await;
    store_at(&nodes).await;
    admin(&nodes[1]).await.drain(DrainRequest { evacuate: true, ..LONG_DRAIN }).await.unwrap();
    let [staying, leaving] = <[TestNode; 2]>::try_from(nodes).ok().unwrap();
    leaving.drain().await;
    staying.view_is(1).await;
    becomes_complete(&staying, 2).await;
}

#[tokio::test]
async fn the_blobs_behind_a_partition_follow_when_it_heals() {
    let nodes = TestNode::cluster(2, &[]).await;
    store_at(&nodes).await;
    becomes_complete(&nodes[0], 2).await;
    split(&nodes).await;
    let mut recipient = Application::open(nodes[0].public, proof(1)).await;
    assert_eq!(recipient.backlog().await, (vec![b"x".to_vec()], "unavailable".to_owned()));
    assert_eq!(catch_up(&mut recipient).await, (vec![], "unavailable".to_owned()));
    heal(&nodes).await;
    recipient.expect_blob(b"x").await;
    until_async("the gap has closed", async || catch_up(&mut recipient).await == (vec![], "complete".to_owned())).await;
    split(&nodes).await;
    assert_eq!(catch_up(&mut recipient).await, (vec![], "unavailable".to_owned()));
}

#[tokio::test]
async fn a_node_that_returns_need_not_wait_for_the_end_of_a_long_backlog() {
    let nodes = TestNode::cluster(2, &[("RELAY_WRITE_TIMEOUT_SECS", "3600")]).await;
    store_at([&nodes[1]]).await;
    // This is more than the socket takes, so the delivery stops halfway until the recipient reads.
    let mut sender = Application::idle(nodes[0].public, handshake(&id('a'))).await;
    for number in 0..80 {
        sender.store(&number.to_string(), &proven_id(1), &[0; 200_000]).await;
    }
    let (announced, mut announcements) = tokio::sync::mpsc::unbounded_channel();
    split(&nodes).await;
    let mut recipient = Application::open(nodes[0].public, proof(1)).await;
    recipient.expect_blob(&[0; 200_000]).await;
    intercept::watch(&nodes[0], &nodes[0].node().cluster.services.mailbox, move |body, _| {
        if matches!(body, Body::MailWaiting(_)) {
            announced.send(()).ok();
        }
    });
    heal(&nodes).await;
    announcements.recv().await;
    let (blobs, _) = recipient.backlog().await;
    assert!(blobs[..79].contains(&b"x".to_vec()));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn catching_up_finds_a_blob_whose_announcement_was_lost() {
    let nodes = TestNode::cluster(2, &[]).await;
    becomes_complete(&nodes[0], 0).await;
    let mut recipient = Application::idle(nodes[0].public, proof(1)).await;
    let (lose, mut lost) = tokio::sync::mpsc::unbounded_channel();
    intercept::mailbox_frames(&nodes[0], move |_, body| match body {
        Body::MailWaiting(_) => {
            let _ = lose.send(());
            Verdict::Lose
        }
        _ => Verdict::Pass,
    });
    store_at([&nodes[1]]).await;
    in_time("the announcement is lost", lost.recv()).await;
    // Something else may wake the delivery first, so the blob can come before the answer. A busy node may report a gap.
    let mut has_blob = false;
    until_async("the backlog is complete", async || {
        recipient.send("again", &json!({"type": "CatchUp"}), b"").await;
        let (frames, verdict) = recipient.backlog().await;
        has_blob |= frames.iter().any(|contents| contents == b"x");
        verdict == "complete"
    })
    .await;
    assert!(has_blob);
}

#[tokio::test]
async fn a_live_node_that_does_not_answer_leaves_a_gap() {
    let nodes = TestNode::cluster(2, &[]).await;
    store_at(&nodes).await;
    becomes_complete(&nodes[0], 2).await;
    intercept::pages(&nodes[1], |_| std::future::pending().boxed());
    assert_eq!(visit(&nodes[0]).await, (1, "unavailable".to_owned()));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn it_covers_every_store_of_other_regions() {
    let (mut regions, proxies) = federated_clusters_by_proxy(&[1, 2], &[]).await;
    store_at(regions.iter().flatten()).await;
    becomes_complete(&regions[0][0], 3).await;

    kill(&mut regions[1], 1).await;
    let (blobs, verdict) = if is_store_shared() { (3, "complete") } else { (2, "unavailable") };
    assert_eq!(visit(&regions[0][0]).await, (blobs, verdict.to_owned()));

    proxies[1].disconnect();
    is_federated(&regions[0][0], 0).await;
    assert_eq!(visit(&regions[0][0]).await, (1, "unavailable".to_owned()));
}

#[tokio::test]
async fn a_client_that_may_only_send_is_told_so() {
    let node = TestNode::start(&[("RELAY_REQUIRE_PROOF", "true")]).await;
    let mut client = Application::open(node.public, handshake(&id('a'))).await;
    assert_eq!(client.backlog().await, (vec![], "not_owner".to_owned()));
}

#[tokio::test]
async fn a_backlog_is_not_complete_without_a_blob_whose_entry_in_the_index_is_lost() {
    let nodes = TestNode::cluster(3, &[]).await;
    all_settle(&nodes).await;
    becomes_complete(&nodes[1], 0).await;
    // Nothing tells the other nodes that they no longer hear the holder.
    for node in &nodes[1..] {
        let (services, holder) = (&node.node().cluster.services, nodes[0].node().cluster.me.clone());
        intercept::frames(node, &services.cluster, move |from, body| match body {
            Body::IndexUpdate(_) if *from == holder => Verdict::Lose,
            _ => Verdict::Pass,
        });
        intercept::mailbox_frames(node, |_, body| match body {
            Body::MailWaiting(_) => Verdict::Lose,
            _ => Verdict::Pass,
        });
    }
    // Among this many mailboxes, each node owns some in the index.
    let recipients = Vec::from_iter("0123456789bcdef".chars().map(id));
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    for recipient in &recipients {
        sender.store(recipient, recipient, b"x").await;
    }
    let visit =
        async |recipient: &String| Application::open(nodes[1].public, handshake(recipient)).await.backlog().await;
    for (blobs, verdict) in join_all(recipients.iter().map(visit)).await {
        assert!(blobs.len() == 1 || verdict == "unavailable", "{blobs:?}, {verdict}");
    }
}
