//! An attachment survives whatever moves the blobs of its store.

use waystation::mailbox::Goal;

use super::*;
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::on_disk;
use crate::support::regions::Regions;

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
