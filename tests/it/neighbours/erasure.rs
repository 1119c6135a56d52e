//! Deleted data disappears from the files on disk, and erasing a user leaves nothing but that user's key bindings.

use std::path::Path;

use serde_json::json;

use super::user;
use crate::support::admin::{self, printed};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{device_message, proof, proven_id, with};
use crate::support::regions::Regions;
use crate::support::{TestMailbox, TestNode, id, on_disk, until, until_async};

/// Whether any file under `path` contains these bytes. A file that vanishes during the search counts as a match,
/// because a compaction may have copied its contents to a new file.
fn is_in_files(path: &Path, bytes: &[u8]) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_in_files(&entry.path(), bytes)),
        Err(_) => std::fs::read(path).ok().is_none_or(|contents| memchr::memmem::find(&contents, bytes).is_some()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_blobs_leave_the_files_on_request_and_at_the_interval() {
    for interval in ["0", "1"] {
        let folder = tempfile::tempdir().unwrap();
        let node =
            TestNode::start(&[&on_disk(folder.path())[..], &[("RELAY_COMPACTION_INTERVAL_SECS", interval)]].concat())
                .await;
        let (admin, mut sender, letter) = (node.node().admin, user(&node, 1).await, rand::random::<[u8; 32]>());
        sender.store("in a sorted file", &id('a'), &letter).await;
        sender.store("in a blob file", &id('a'), &letter.repeat(100)).await;
        sender.store("beside it", &id('b'), &[7; 50_000]).await;
        printed(admin, &["compact"]).await;
        sender.store("in the log", &id('a'), &letter).await;
        assert!(is_in_files(folder.path(), &letter));
        printed(admin, &["purge", "--routing-id", &id('a')]).await;
        if interval == "0" {
            printed(admin, &["compact"]).await;
        }
        until("no file has the letter", || !is_in_files(folder.path(), &letter)).await;
        Application::open(node.public, handshake(&id('b'))).await.expect_blob(&[7; 50_000]).await;
    }
}

async fn proofs_at(node: &TestNode) -> usize {
    let mut stranger = TestMailbox::plain(node.public, &id('e')).await;
    stranger.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": [id('1'), id('2')]})).await;
    stranger.next_message().await["payload"]["proofs"].as_array().unwrap().len()
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_reaches_a_region_that_was_cut_off_and_spares_other_users() {
    let regions =
        Regions::start(&[1, 2], &[("RELAY_RECOVERY_RATE_LIMIT", "100000"), ("RELAY_RATE_LIMIT", "100000")]).await;
    let (operator, home) = (&regions[0][0], &regions[1][1]);
    for (seed, digit) in [(1, '1'), (2, '2')] {
        let with_token = || with(proof(seed), json!({"routing_token": id(digit)}));
        TestMailbox::with(operator.public, &with_token()).await.close().await;
        let mut client = TestMailbox::proven(home.public, seed).await;
        client
            .send_message("p", &json!({"type": "RecoveryProofStore", "key_hash": id(digit), "proof_data": [1]}))
            .await;
        client.expect_status("p", "Stored").await;
        client.send_message("d", &device_message(&proven_id(seed), &id('c'), &id('d'), 1)).await;
        client.expect_status("d", "Stored").await;
        client.store("to the token", &id(digit), b"x").await;
        client.close().await;
        TestMailbox::plain(home.public, &id('f')).await.store("to the id", &proven_id(seed), b"x").await;
    }
    regions.split().await;
    let erased = admin::run(operator.node().admin, &["erase", &proven_id(1).to_uppercase()]).await;
    assert!(!erased.status.success(), "a region has not confirmed");
    regions.heal().await;
    until_async("half of the blobs are left", async || home.node().mailbox.blobs().await == Ok(3)).await;
    for node in regions.nodes() {
        until_async("one proof is left", async || proofs_at(node).await == 1).await;
    }
    let mut thief = Application::attempt(operator.public, with(proof(3), json!({"routing_token": id('1')}))).await;
    assert_eq!(thief.next().await.payload["reason"], "not_owner");
}
