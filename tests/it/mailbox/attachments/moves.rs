//! An attachment survives whatever moves the blobs of its store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use waystation::cluster::proto::frame::Body;
use waystation::mailbox::Goal;

use super::*;
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::all_settle;
use crate::support::intercept::{Verdict, frames, watch};
use crate::support::offload::{HUGE_STORAGE, ZERO_THRESHOLD};
use crate::support::regions::Regions;
use crate::support::{TestMailbox, on_disk, until};

const CHUNKS: Range<u64> = 0..120;

/// Stores a file for Bob and Carol, which Carol has already.
async fn store_for_bob(node: &TestNode) {
    upload(node.public, CHUNKS).await;
    ask_as(node.public, OWNER, &finish(&[BOB, CAROL])).await;
    ask_as(node.public, CAROL, &release()).await;
}

async fn bob_gets_it(node: &TestNode) {
    download(node.public, CHUNKS).await;
    ask_as(node.public, BOB, &release()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_read_during_and_after_an_evacuation() {
    let nodes = TestNode::cluster(3, &[]).await;
    store_for_bob(&nodes[0]).await;
    let (left, ()) = tokio::join!(nodes[0].node().mailbox.evacuate(|_| {}), download(nodes[1].public, CHUNKS));
    assert_eq!(left, Ok(0));
    bob_gets_it(&nodes[2]).await;
    assert!(are_empty(&nodes));
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_larger_than_a_mailbox_is_read_during_and_after_an_offload() {
    let regions = Regions::start(&[1, 1], &[("RELAY_MAX_STORAGE_PER_USER", "100000")]).await;
    let (source, target) = (&regions[0][0], &regions[1][0]);
    store_for_bob(source).await;
    let offload = until_async("only the manifest and the release are left", async || {
        source.node().mailbox.offload(Goal::Fast(0.0), |_| {}).await.unwrap();
        source.count_blobs() == 2
    });
    tokio::join!(offload, download(target.public, CHUNKS));
    bob_gets_it(source).await;
    assert!(are_empty(regions.nodes()));
}

#[tokio::test]
async fn a_file_is_read_from_a_restored_backup() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    store_for_bob(&node).await;
    printed(node.node().admin, &["backup", "first"]).await;
    node.stop().await;
    let restored = TestNode::start(&on_disk(&folder.path().join("backups/first"))).await;
    bob_gets_it(&restored).await;
    assert!(are_empty([&restored]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chunk_is_found_although_its_entry_in_the_index_is_lost() {
    // One of the two nodes owns the attachment in the index.
    for (holder, reader) in [(0, 1), (1, 0)] {
        let nodes = TestNode::cluster(2, &[]).await;
        let (mut owner, reader) = (user(nodes[holder].public, OWNER).await, &nodes[reader]);
        is_gone(reader.public).await;
        all_settle(&nodes).await;
        frames(reader, &reader.node().cluster.services.cluster, |_, body| match body {
            Body::IndexUpdate(_) => Verdict::Lose,
            _ => Verdict::Pass,
        });
        ask(&mut owner, &store(0), &chunk(0)).await;
        download(reader.public, 0..1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_fall_silent_however_many_chunks_and_mailboxes_have_moved() {
    let often = [("RELAY_CLEANUP_INTERVAL", "1"), ("RELAY_FEDERATION_CAPACITY_INTERVAL", "1")];
    let full = TestNode::start(&[&often[..], &[ZERO_THRESHOLD, ("RELAY_MAX_STORAGE_BYTES", "4MiB")]].concat()).await;
    store_for_bob(&full).await;
    let mut sender = TestMailbox::plain(full.public, &id('a')).await;
    for number in 0..50 {
        sender.store(&number.to_string(), &format!("{number:064}"), b"x").await;
    }
    // The rule that the other node must stay clearly emptier leaves the newest blobs here.
    let mut filler = TestMailbox::plain(full.public, &id('c')).await;
    for number in 0..50 {
        filler.store(&number.to_string(), &id('d'), &[0; 10_000]).await;
    }
    let nodes = full.joined_by(1, &[&often[..], &[HUGE_STORAGE]].concat()).await;
    until("the chunks and the mailboxes have moved", || nodes[1].count_blobs() >= CHUNKS.end + 50).await;
    let count = Arc::new(AtomicU64::new(0));
    for node in &nodes {
        let services = &node.node().cluster.services;
        for (service, count) in [(&services.cluster, count.clone()), (&services.mailbox, count.clone())] {
            watch(node, service, move |body, _| match body {
                // Each sweep asks once for the time, and a full node asks for room.
                Body::MailPurge(purge) if purge.mailbox.is_empty() => {}
                Body::MailCopies(copies) if copies.messages.is_empty() => {}
                _ => drop(count.fetch_add(1, Ordering::Relaxed)),
            });
        }
    }
    // Each periodic task runs twice in this time. A busy machine can only make the nodes seem more silent.
    let sent = || count.load(Ordering::Relaxed);
    until_async("the nodes are silent", async || {
        let before = sent();
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        sent() == before
    })
    .await;
    bob_gets_it(&nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_finished_and_released_after_a_backup_outlasts_its_restore() {
    let data = tempfile::tempdir().unwrap();
    let start = async || TestNode::named("node", "restored", "", &on_disk(data.path())).await;
    let restore = async |node: TestNode| {
        node.stop().await;
        let mut command = crate::support::process::waystation(&["restore", "half"]);
        assert!(command.env("RELAY_DATA_DIR", data.path()).output().await.unwrap().status.success());
        start().await
    };
    let node = start().await;
    upload(node.public, 0..CHUNKS.end / 2).await;
    printed(node.node().admin, &["backup", "half"]).await;
    store_for_bob(&node).await;
    let node = restore(node).await;
    bob_gets_it(&node).await;
    assert!(are_empty([&node]));
    assert!(are_empty([&restore(node).await]));
}
