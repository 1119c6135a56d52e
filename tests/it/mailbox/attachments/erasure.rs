//! An erasure removes all of a user's files and mail, however the user is named and however late a store learns of it.

use waystation::crypto::identity::ClientId;

use super::*;
use crate::postgres::database::Database;
use crate::support::admin::{printed, run};
use crate::support::cluster::{all_meet, heal, split};
use crate::support::regions::Regions;
use crate::support::vault::key;
use crate::support::{TestMailbox, on_disk, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_id_stands_for_its_key_in_every_command() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (admin, peer) = (nodes[0].node().admin, ClientId(key(OWNER).public_key().0).peer_id());
    for command in [&["purge", "--sender", &peer][..], &["purge", "--routing-id", &peer], &["erase", &peer]] {
        user(nodes[1].public, OWNER).await.store(command[1], &proven_id(OWNER), b"x").await;
        if command[0] == "erase" {
            upload(nodes[1].public, 0..2).await;
        }
        printed(admin, command).await;
        assert!(are_empty(&nodes), "{command:?}");
    }
    printed(admin, &["block", &peer]).await;
    assert_eq!(Application::attempt(nodes[0].public, proof(OWNER)).await.next().await.payload["reason"], "blocked");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_purge_does_not_cancel_an_erasure_that_a_node_has_missed() {
    let nodes = TestNode::cluster(2, &[]).await;
    upload(nodes[1].public, 0..2).await;
    ask_as(nodes[1].public, OWNER, &finish(&[BOB])).await;
    split(&nodes).await;
    run(nodes[0].node().admin, &["erase", &proven_id(OWNER)]).await;
    TestMailbox::proven(nodes[0].public, OWNER).await.purge_everywhere(0, 0).await;
    heal(&nodes).await;
    is_gone(nodes[1].public).await;
    until("the file is deleted", || are_empty(&nodes)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_covers_a_routing_token_that_was_bound_elsewhere_during_a_break() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (operator, home) = (&regions[0][0], &regions[1][0]);
    regions.split().await;
    TestMailbox::with(home.public, &with(proof(OWNER), json!({"routing_token": id('1')}))).await.close().await;
    for recipient in ['1', '2'] {
        user(home.public, BOB).await.store("m", &id(recipient), b"x").await;
    }
    run(operator.node().admin, &["erase", &proven_id(OWNER)]).await;
    regions.heal().await;
    until("only the other user's blob is left", || home.count_blobs() == 1).await;
    TestMailbox::plain(operator.public, &id('2')).await.expect_blob(b"x").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_file_of_a_user_who_was_erased_meanwhile_does_not_move_into_a_database() {
    let (database, directory) = (Database::new().await, tempfile::tempdir().unwrap());
    let on_its_disk = [&on_disk(directory.path())[..], &[("RELAY_NODE_ID", "mover")]].concat();
    let mut nodes = database.cluster(1, &[]).await;
    nodes.push(nodes[0].join(&on_its_disk).await);
    all_meet(&nodes).await;
    upload(nodes[1].public, 0..2).await;
    ask_as(nodes[1].public, OWNER, &finish(&[BOB])).await;
    user(nodes[1].public, BOB).await.store("m", &id('2'), b"x").await;
    nodes[1].websockets_are(0).await;
    nodes.remove(1).stop().await;
    nodes[0].view_is(1).await;

    run(nodes[0].node().admin, &["erase", &proven_id(OWNER)]).await;
    let mover = nodes[0].join(&[&on_its_disk[..], &database.settings()].concat()).await;
    // This blob is the newest, and so moves last.
    TestMailbox::quiet(mover.public, &id('2')).await.expect_blob(b"x").await;
    assert_eq!(mover.node().mailbox.blobs().await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_confirms_an_erasure_only_once_all_its_nodes_have_it() {
    let regions = Regions::start(&[1, 2], &[]).await;
    let is_confirmed = async || {
        run(regions[0][0].node().admin, &["erase", &proven_id(OWNER), "--ignore-not-found"]).await.status.success()
    };
    until_async("both regions confirm", is_confirmed).await;
    split(&regions[1]).await;
    until("each node misses the other", || regions[1].iter().all(|it| !it.node().cluster.roll.now().absent.is_empty()))
        .await;
    assert!(!is_confirmed().await);
    heal(&regions[1]).await;
    until_async("both regions confirm again", is_confirmed).await;
}
