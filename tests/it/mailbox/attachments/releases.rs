//! Who can end an attachment, and what a node that is out of reach means for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use waystation::cluster::proto::{frame::Body, reply};

use super::*;
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{all_settle, heal, split};
use crate::support::intercept::{self, Verdict};
use crate::support::regions::Regions;
use crate::support::{on_disk, until};

const SWEEPS: (&str, &str) = ("RELAY_CLEANUP_INTERVAL", "1");

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_changes_nodes_and_regions_is_read_everywhere_until_its_last_release() {
    let regions = Regions::start(&[2, 1], &[]).await;
    let nodes: Vec<_> = regions.nodes().map(|node| node.public).collect();
    all_settle(&regions[0]).await;
    for (node, chunks) in nodes.iter().zip([0..3, 2..5, 4..6]) {
        upload(*node, chunks).await;
    }
    ask_as(nodes[1], OWNER, &finish(&[BOB, CAROL])).await;
    for node in &nodes {
        ask_as(*node, CAROL, &release()).await;
        download(*node, 0..6).await;
    }
    ask_as(nodes[2], BOB, &release()).await;
    assert!(are_empty(regions.nodes()));
    ask_as(nodes[0], BOB, &release()).await;
    is_gone(nodes[0]).await;
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_when_all_recipients_release_at_once_at_different_nodes() {
    let nodes = TestNode::cluster(3, &[]).await;
    let recipients: Vec<_> = (10..22).collect();
    for (index, node) in (0..).zip(&nodes) {
        upload(node.public, index..index + 1).await;
    }
    ask_as(nodes[0].public, OWNER, &finish(&recipients)).await;
    join_all(nodes.iter().map(|node| download(node.public, 0..3))).await;
    let mut clients = join_all(recipients.iter().map(|seed| user(nodes[usize::from(seed % 3)].public, *seed))).await;
    let release = release();
    join_all(clients.iter_mut().map(|client| ask(client, &release, b""))).await;
    assert!(are_empty(&nodes));
}

#[tokio::test]
async fn a_recipient_can_neither_change_nor_delete_the_file_of_the_others() {
    let node = TestNode::start(&[]).await;
    upload(node.public, 0..1).await;
    ask_as(node.public, OWNER, &finish(&[BOB, CAROL])).await;
    let for_bob = with(release(), json!({"recipient_id": proven_id(BOB)}));
    let mut carol = user(node.public, CAROL).await;
    // These name an attachment of her own.
    ask(&mut carol, &store(0), b"forged").await;
    for request in [finish(&[CAROL]), request("Withdraw", json!({})), release(), release()] {
        ask(&mut carol, &request, b"").await;
    }
    carol.is_refused(&for_bob, b"", "not_owner").await;
    user(node.public, 9).await.is_refused(&release(), b"", "not_owner").await;
    let mut impostor = Application::idle(node.public, json!({"type": "Handshake", "client_id": proven_id(BOB)})).await;
    impostor.is_refused(&release(), b"", "not_owner").await;
    download(node.public, 0..1).await;

    ask_as(node.public, OWNER, &for_bob).await;
    assert!(are_empty([&node]));
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_withdrawal_a_purge_of_the_sender_and_an_erasure_leave_only_the_files_of_others() {
    let owner = proven_id(OWNER);
    for command in [&[][..], &["purge", "--sender", &owner], &["erase", &owner]] {
        let nodes = TestNode::cluster(2, &[]).await;
        upload(nodes[0].public, 0..2).await;
        upload(nodes[1].public, 2..3).await;
        ask_as(nodes[0].public, OWNER, &finish(&[BOB, CAROL])).await;
        ask_as(nodes[1].public, CAROL, &release()).await;
        ask(&mut user(nodes[1].public, CAROL).await, &store(0), b"her own").await;
        match command {
            [] => ask_as(nodes[1].public, OWNER, &request("Withdraw", json!({}))).await,
            _ => drop(printed(nodes[0].node().admin, command).await),
        }
        is_gone(nodes[1].public).await;
        assert_eq!(nodes[1].count_blobs(), 1, "{command:?}");
        let mut owner = user(nodes[0].public, OWNER).await;
        owner.is_refused(&store(0), b"again", "not_found").await;
        owner.is_refused(&finish(&[BOB]), b"", "not_found").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_attachment_goes_at_the_end_of_its_lifetime() {
    let node = TestNode::start(&[SWEEPS]).await;
    let (mut owner, brief) = (user(node.public, OWNER).await, json!({"ttl_secs": 1}));
    ask(&mut owner, &store(0), b"lasts until the upload is finished").await;
    ask(&mut owner, &with(store(1), brief.clone()), b"brief").await;
    ask(&mut owner, &with(finish(&[BOB, CAROL]), brief), b"").await;
    ask_as(node.public, CAROL, &release()).await;
    until("the chunk, the manifest and the release have expired", || node.count_blobs() == 1).await;
    owner.is_refused(&fetch(1), b"", "not_found").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_cut_off_makes_its_chunks_wait_and_later_deletes_what_the_other_has() {
    for (seed, end) in [(BOB, release()), (OWNER, request("Withdraw", json!({})))] {
        let regions = Regions::start(&[1, 1], &[SWEEPS]).await;
        let (near, far) = (&regions[0][0], &regions[1][0]);
        upload(far.public, 0..1).await;
        let (mut owner, mut client) = (user(near.public, OWNER).await, user(near.public, seed).await);
        ask(&mut owner, &store(1), &chunk(1)).await;
        ask(&mut owner, &finish(&[BOB]), b"").await;
        regions.split().await;
        client.is_refused(&fetch(0), b"", "unavailable").await;
        ask(&mut client, &end, b"").await;
        assert_eq!((near.count_blobs(), far.count_blobs()), (0, 1));
        regions.heal().await;
        until("the leftover is deleted", || are_empty([far])).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_is_out_of_reach_only_delays_the_deletion() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let settings = |at: usize| [&on_disk(folders[at].path())[..], &[SWEEPS]].concat();
    let nodes = TestNode::start(&settings(0)).await.joined_by(1, &settings(1)).await;
    upload(nodes[0].public, 0..1).await;
    ask_as(nodes[0].public, OWNER, &finish(&[BOB, CAROL])).await;
    let (mut bob, mut carol) = (user(nodes[0].public, BOB).await, user(nodes[1].public, CAROL).await);
    ask(&mut carol, &release(), b"").await;
    split(&nodes).await;
    carol.is_refused(&fetch(0), b"", "unavailable").await;
    carol.is_refused(&release(), b"", "unavailable").await;
    ask(&mut bob, &release(), b"").await;
    assert_eq!(nodes[0].count_blobs(), 3);
    heal(&nodes).await;
    until("the attachment is deleted", || are_empty(&nodes)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_releases_stay_until_the_manifest_is_deleted() {
    let nodes = TestNode::cluster(2, &[]).await;
    upload(nodes[0].public, 0..1).await;
    ask_as(nodes[0].public, OWNER, &finish(&[BOB, CAROL])).await;
    ask_as(nodes[1].public, CAROL, &release()).await;
    let fails = Arc::new(AtomicBool::new(true));
    intercept::mailbox_frames(&nodes[0], move |_, body| match body {
        Body::MailPurge(purge) if purge.released && fails.swap(false, Ordering::Relaxed) => {
            Verdict::Reply(reply::Body::Failed("the disk is busy".to_owned()))
        }
        _ => Verdict::Pass,
    });
    user(nodes[1].public, BOB).await.is_refused(&release(), b"", "unavailable").await;
    assert_eq!(nodes[1].count_blobs(), 1);
    ask_as(nodes[1].public, BOB, &release()).await;
    assert!(are_empty(&nodes));
}
