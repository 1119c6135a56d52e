//! A blob that was written to a key reaches only that key, also if the key has never connected.

use serde_json::{Value, json};
use waystation::domain::principal::Principal;

use crate::admission::{SECRET, token};
use crate::support::admin::printed;
use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::regions::Regions;
use crate::support::{Socket, TestNode, http, id, on_disk, until_async};

async fn sender(node: &TestNode) -> Application {
    Application::idle(node.public, with(handshake(&id('a')), json!({"to_keys": true}))).await
}

async fn post(node: &TestNode, target: &str) -> u16 {
    http(node.public, "POST", &format!("/v1/mailboxes/{target}")).body("x").send().await.status.as_u16()
}

async fn backlog(node: &TestNode, handshake: Value) -> (Vec<Vec<u8>>, String) {
    Application::open(node.public, handshake).await.backlog().await
}

/// Checks that the key's one blob goes neither to a client without a proof nor to another key, but to its owner.
async fn only_the_key_reads(node: &TestNode, seed: u8) {
    assert_eq!(backlog(node, handshake(&proven_id(seed))).await, (vec![], "not_owner".to_owned()));
    let thief = with(proof(99), json!({"routing_token": proven_id(seed)}));
    Application::attempt(node.public, thief).await.expect_refusal("h", "not_owner").await;
    assert_eq!(backlog(node, proof(seed)).await.0, [b"x"]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_first_blob_binds_the_key_however_it_is_sent() {
    let nodes = TestNode::cluster(3, &[]).await;
    let mut lurker = Application::idle(nodes[2].public, handshake(&proven_id(1))).await;
    let mut sender = sender(&nodes[0]).await;
    sender.store("m", &proven_id(1), b"x").await;
    let copies = [2, 3].map(|seed| json!({"recipient_id": proven_id(seed), "message_id": "copy"}));
    sender.send("frame", &json!({"type": "MulticastUpdate", "recipients": copies}), b"x").await;
    sender.expect_stored("copy").await;
    sender.expect_stored("copy").await;
    assert_eq!(post(&nodes[1], &format!("{}?to_key=true", proven_id(4).to_uppercase())).await, 201);
    for seed in 1..=4 {
        only_the_key_reads(&nodes[2], seed).await;
    }
    lurker.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_in_another_region_does_not_get_it_either() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (home, far) = (&regions[0][0], &regions[1][0]);
    let mut lurker = Application::idle(far.public, handshake(&proven_id(1))).await;
    sender(home).await.store("m", &proven_id(1), b"x").await;
    assert!(backlog(far, handshake(&proven_id(1))).await.0.is_empty());
    assert_eq!(backlog(far, proof(1)).await.0, [b"x"]);
    lurker.ping().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_id_that_is_a_routing_token_takes_no_blob_for_a_key_until_that_key_connects() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut holder = Application::idle(nodes[1].public, with(proof(2), json!({"routing_token": proven_id(1)}))).await;
    let mut sender = sender(&nodes[0]).await;
    sender.is_refused(&update(&proven_id(1)), b"x", "not_a_key").await;
    assert_eq!(post(&nodes[0], &format!("{}?to_key=true", proven_id(1))).await, 409);
    assert_eq!(post(&nodes[0], &proven_id(1)).await, 201);
    holder.expect_blob(b"x").await;

    let mut owner = Application::open(nodes[1].public, proof(1)).await;
    owner.backlog().await;
    sender.store("m", &proven_id(1), b"secret").await;
    owner.expect_blob(b"secret").await;
    holder.ping().await;
}

#[tokio::test]
async fn only_an_id_that_is_said_to_be_a_key_is_bound() {
    let node = TestNode::start(&[]).await;
    assert_eq!(post(&node, &proven_id(1)).await, 201);
    assert_eq!(backlog(&node, handshake(&proven_id(1))).await.0, [b"x"]);
}

async fn is_bound(node: &TestNode, id: &str) -> bool {
    node.node().cluster.claims.key_here(&Principal::mailbox_client(id)).await.unwrap().is_some()
}

#[apply(on_both_backends)]
#[tokio::test]
async fn of_a_group_only_the_keys_whose_copies_have_room_are_bound() {
    for limit in ["RELAY_SUBJECT_MAX_STORAGE_BYTES", "RELAY_MAX_STORAGE_BYTES"] {
        let node = TestNode::start(&[SECRET, (limit, "2000000")]).await;
        let socket = Socket::open(node.public, &format!("/?access_token={}", token("alice")), None).await.unwrap();
        let mut sender = Application::attempt_on(socket, with(handshake(&id('a')), json!({"to_keys": true}))).await;
        sender.expect("HandshakeAck").await;
        sender.backlog().await;
        let copies =
            Vec::from_iter((1..=10).map(|seed| json!({"recipient_id": proven_id(seed), "message_id": "copy"})));
        sender.send("frame", &json!({"type": "MulticastUpdate", "recipients": copies}), &vec![0; 550_000]).await;
        let mut stored = Vec::new();
        for _ in 1..=10 {
            stored.push(sender.next().await.payload["status"] == "Stored");
        }
        assert_eq!(node.count_blobs(), 3, "{limit}");
        for (seed, is_stored) in (1..).zip(stored) {
            assert_eq!(is_bound(&node, &proven_id(seed)).await, is_stored, "{limit}, key {seed}");
        }
    }
}

#[tokio::test]
async fn a_blob_that_its_mailbox_or_its_chain_refuses_binds_no_key() {
    let node = TestNode::start(&[("RELAY_MAX_STORAGE_PER_USER", "100000")]).await;
    let bob = proven_id(1);
    let large = vec![0; 60_000];
    let mut sender = sender(&node).await;
    sender.send("large", &with(update(&bob), json!({"chain": "start"})), &large).await;
    sender.send("small", &with(update(&bob), json!({"chain": "continue"})), b"x").await;
    sender.expect_refusal("large", "sender_share").await;
    sender.expect_refusal("small", "out_of_order").await;
    http(node.public, "POST", &format!("/v1/mailboxes/{bob}?to_key=true")).body(large).send().await.expect(409);
    assert!(!is_bound(&node, &bob).await);

    sender.send("small", &with(update(&bob), json!({"chain": "start"})), b"x").await;
    sender.expect_stored("small").await;
    only_the_key_reads(&node, 1).await;
}

#[tokio::test]
async fn the_next_blob_binds_a_freed_key_again() {
    let node = TestNode::start(&[]).await;
    let mut sender = sender(&node).await;
    sender.store("m", &proven_id(1), b"x").await;
    printed(node.node().admin, &["release", &proven_id(1)]).await;
    until_async("the key is bound again", async || {
        sender.store("m", &proven_id(1), b"x").await;
        backlog(&node, handshake(&proven_id(1))).await.1 == "not_owner"
    })
    .await;
}

#[tokio::test]
async fn a_store_keeps_its_id_and_a_new_disk_of_the_same_node_gets_another() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut ids = Vec::new();
    for folder in [0, 0, 1] {
        let node = TestNode::named("node", "stores", "", &on_disk(folders[folder].path())).await;
        let greeting = Application::attempt(node.public, proof(1)).await.expect("HandshakeAck").await;
        ids.push(greeting.payload["store_id"].as_str().unwrap().to_owned());
        node.stop().await;
    }
    assert!(ids[0] == ids[1] && ids[1] != ids[2], "{ids:?}");
}
