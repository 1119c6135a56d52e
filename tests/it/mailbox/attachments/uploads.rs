//! An upload is finished only when all its chunks are found.

use super::*;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{all_settle, kill};
use crate::support::regions::Regions;

fn finish_after(chunks: u64) -> Value {
    with(finish(&[BOB]), json!({"chunks": chunks}))
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn every_chunk_must_be_at_some_node_of_some_region() {
    let regions = Regions::start(&[2, 1], &[]).await;
    let nodes: Vec<_> = regions.nodes().map(|node| node.public).collect();
    all_settle(&regions[0]).await;
    // One look-up covers 256 chunks.
    for (node, chunks) in nodes.iter().zip([0..100, 100..200, 200..260]) {
        upload(*node, chunks).await;
    }
    upload(nodes[0], 261..262).await;
    for node in &nodes {
        assert_eq!(answer(&mut user(*node, OWNER).await, &finish_after(262), b"").await.0["reason"], "not_found");
    }
    upload(nodes[1], 260..261).await;
    user(nodes[0], OWNER).await.is_refused(&finish_after(u64::MAX), b"", "too_large").await;
    ask_as(nodes[2], OWNER, &finish_after(262)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_chunks_of_a_dead_node_must_be_sent_again() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    upload(nodes[1].public, 0..2).await;
    kill(&mut nodes, 1).await;
    upload(nodes[0].public, 2..3).await;
    let mut owner = user(nodes[0].public, OWNER).await;
    owner.is_refused(&finish(&[BOB]), b"", "unavailable").await;
    upload(nodes[0].public, 0..1).await;
    owner.is_refused(&finish_after(3), b"", "unavailable").await;
    upload(nodes[0].public, 1..2).await;
    ask(&mut owner, &finish_after(3), b"").await;
    download(nodes[0].public, 0..3).await;
}

#[tokio::test]
async fn a_chunk_that_arrives_after_its_withdrawal_does_not_stay() {
    let nodes = TestNode::cluster(2, &[]).await;
    upload(nodes[0].public, 0..1).await;
    ask_as(nodes[1].public, OWNER, &request("Withdraw", json!({}))).await;
    crate::support::until("the first chunk is gone", || are_empty(&nodes)).await;
    user(nodes[0].public, OWNER).await.is_refused(&store(1), &chunk(1), "not_found").await;
    assert!(are_empty(&nodes));
}
