//! Which records nodes share in a database, and what a binding there does to the sessions of all of them.

use std::sync::Arc;

use bytes::Bytes;
use waystation::cluster::claims::bindings::{Binding, Bindings};
use waystation::domain::clock::Epoch;
use waystation::domain::principal::Principal;
use waystation::platform::time::now;
use waystation::store::Records;

use super::database::Database;
use crate::support::cluster::kill;
use crate::support::mailbox::proven_id;
use crate::support::p2p::{P2P, relay_id, reserved};
use crate::support::vault::key;
use crate::support::{TestMailbox, TestNode, as_settings, id, until, until_async};

/// Connects under the name of the key of seed 1, which nobody owns yet, and gets access.
async fn stranger(node: &TestNode) -> TestMailbox {
    let mut stranger = TestMailbox::plain(node.public, &proven_id(1)).await;
    assert_eq!(stranger.purge().await, 0);
    assert_eq!(node.node().metrics.mailbox.send_only.get(), 0);
    stranger
}

async fn loses_access(node: &TestNode) {
    until("the stranger may only send", || node.node().metrics.mailbox.send_only.get() == 1).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn strangers_at_all_nodes_lose_access_when_the_owner_proves_its_key() {
    let database = Database::new().await;
    let nodes = database.cluster(4, &[]).await;
    let mut strangers = Vec::new();
    for node in &nodes {
        strangers.push(stranger(node).await);
    }
    let mut owner = TestMailbox::proven(nodes[0].public, 1).await;
    for node in &nodes {
        loses_access(node).await;
    }
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("m", &proven_id(1), b"x").await;
    owner.expect_blob(b"x").await;
    for stranger in &mut strangers {
        stranger.settle().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_stranger_loses_access_although_the_node_that_bound_the_name_has_died_before_it_told_anybody() {
    let database = Database::new().await;
    let mut nodes = database.cluster(2, &[]).await;
    let _stranger = stranger(&nodes[0]).await;
    let bindings = Bindings::new(Arc::new(database.open().await));
    let binding = Binding { key: Bytes::copy_from_slice(&key(1).public_key().0), bound_at: Epoch(1) };
    bindings.create(&Principal::mailbox_client(&proven_id(1)), binding, true).await.unwrap();
    kill(&mut nodes, 1).await;
    loses_access(&nodes[0]).await;
    until_async("the binding counts as announced", async || bindings.unannounced(1).await.unwrap().is_empty()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_binding_outlives_all_nodes_that_knew_it() {
    let database = Database::new().await;
    let nodes = database.cluster(1, &[]).await;
    TestMailbox::proven(nodes[0].public, 1).await.store("m", &proven_id(1), b"x").await;
    drop(nodes);
    let nodes = database.cluster(1, &[]).await;
    let _stranger = TestMailbox::plain(nodes[0].public, &proven_id(1)).await;
    loses_access(&nodes[0]).await;
    TestMailbox::proven(nodes[0].public, 1).await.expect_blob(b"x").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn libp2p_registrations_stay_in_the_data_directory() {
    let database = Database::new().await;
    let settings = database.of_new_node(P2P);
    let start = async || TestNode::named("node", "registrations", "", &as_settings(&settings)).await;
    let node = start().await;
    let peer = reserved(&node).await;
    peer.register(relay_id(&node), "x", None).await.unwrap();
    node.stop().await;
    assert_eq!(database.open().await.scan(b"rendezvous/", None, 1, now()).await.unwrap(), []);
    let node = start().await;
    let (found, _) = reserved(&node).await.discover(relay_id(&node), Some("x"), None, None).await.unwrap();
    assert_eq!(found, [peer.id]);
}
