//! `Stored` means that the recipient can get the blob: it has a mailbox that can be opened, and is not taken for a retry.

use serde_json::{Value, json};

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{device_message, pose_as_release_0_6, proof, proven_id, with};
use crate::support::{TestMailbox, TestNode, http, id};

async fn sender(node: &TestNode) -> Application {
    Application::idle(node.public, with(handshake(&id('a')), json!({"send_only": true}))).await
}

fn multicast(copies: &[(&str, &str)]) -> Value {
    let copies = copies.iter().map(|(to, id)| json!({"recipient_id": to, "message_id": id}));
    json!({"type": "MulticastUpdate", "recipients": Vec::from_iter(copies)})
}

fn revocation(to: &str, signature: u8) -> Value {
    json!({"type": "AccountRevoked", "sender_id": id('a'), "recipient_id": to, "timestamp": 1, "signature": [signature]})
}

async fn waiting(node: &TestNode, handshake: Value) -> Vec<Vec<u8>> {
    Application::open(node.public, handshake).await.backlog().await.0
}

#[tokio::test]
async fn a_name_that_no_handshake_can_open_is_refused() {
    let node = TestNode::start(&[]).await;
    let bob = id('b');
    let mut client = sender(&node).await;
    for name in [format!("{bob}\n"), format!("0x{bob}"), bob[1..].to_owned(), "bob".to_owned(), String::new()] {
        client.is_refused(&update(&name), b"x", "malformed").await;
        client.is_refused(&revocation(&name, 1), b"", "malformed").await;
        client.is_refused(&device_message(&id('a'), &id('1'), &name, 1), b"", "malformed").await;
        client.is_refused(&json!({"type": "RoomQuery", "recipient_id": name, "bytes": 1}), b"", "malformed").await;
        client.send("frame", &multicast(&[(&name, "wrong"), (&bob, "right")]), b"x").await;
        client.expect_refusal("wrong", "malformed").await;
        client.expect_stored("right").await;
    }
    let mut plain = TestMailbox::plain(node.public, &id('a')).await;
    plain.update("m", "bob", b"x").await;
    plain.expect_status("m", "Failed").await;
    assert_eq!(node.count_blobs(), 1);
}

#[tokio::test]
async fn an_id_names_one_mailbox_in_either_case() {
    let node = TestNode::start(&[]).await;
    let mut client = sender(&node).await;
    let key = proven_id(1).to_uppercase();
    client.store("single", &key, b"x").await;
    client.send("frame", &multicast(&[(&key, "copy")]), b"x").await;
    client.expect_stored("copy").await;
    client.send("revoked", &revocation(&key, 1), b"").await;
    client.expect_stored("revoked").await;
    assert_eq!(waiting(&node, with(proof(1), json!({"suppress_presence": true}))).await.len(), 3);

    client.store("m", &id('B'), b"upper").await;
    client.store("m", &id('b'), b"lower").await;
    for reader in [handshake(&id('B')), with(handshake(&id('c')), json!({"routing_token": id('B')}))] {
        assert_eq!(waiting(&node, reader).await, [b"upper", b"lower"]);
    }

    client.send("sync", &device_message(&id('A'), &id('1'), &id('D'), 1), b"").await;
    client.expect_stored("sync").await;
    for device in [id('d'), id('D')] {
        TestMailbox::device(node.public, &id('a'), &device).await.expect_type("DeviceSyncMessage").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn other_contents_under_a_used_id_are_a_new_message() {
    let node = TestNode::start(&[]).await;
    let bob = id('b');
    let mut client = sender(&node).await;
    let mut reader = TestMailbox::quiet(node.public, &bob).await;
    for message_id in ["m2", "6f1c2a90-7b1e-4c55-9d0a-3e8f5b7c1d24"] {
        for contents in [b"open", b"shut"] {
            client.store(message_id, &bob, contents).await;
            let blob = reader.expect_blob(contents).await;
            reader.acknowledge(&blob, "ReceivedByRecipient").await;
            client.store(message_id, &bob, contents).await;
        }
    }
    reader.settle().await;
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn every_kind_of_message_is_compared_with_its_retry() {
    let node = TestNode::start(&[]).await;
    let bob = id('b');
    let mut client = sender(&node).await;
    for number in [1, 1, 2] {
        let copy = with(multicast(&[(&bob, "m")]), json!({"prefix_bytes": 1}));
        client.send("frame", &copy, &[number, 0]).await;
        client.send("m", &revocation(&bob, number), b"").await;
        client.send("m", &device_message(&id('a'), &id('1'), &id('2'), number.into()), b"").await;
        for _ in 0..3 {
            client.expect_stored("m").await;
        }
    }
    assert_eq!(node.count_blobs(), 6);

    client.store("m", &bob, &[2, 0]).await;
    let path = format!("/v1/mailboxes/{bob}?sender_id={}", id('a'));
    http(node.public, "POST", &path).header("Idempotency-Key", "m").body(vec![2, 0]).send().await.expect(201);
    assert_eq!(node.count_blobs(), 6, "a copy may be repeated by itself, or by HTTP");
}

#[tokio::test]
async fn the_retry_of_a_chunk_may_be_encrypted_anew() {
    let node = TestNode::start(&[]).await;
    let chunk = format!("{}-1000-0-5", &id('e')[..32]);
    sender(&node).await.store(&chunk, &id('b'), b"first").await;
    sender(&node).await.store(&chunk, &id('b'), b"again").await;
    assert_eq!(waiting(&node, handshake(&id('b'))).await, [b"first"]);
}

#[tokio::test]
async fn beside_a_node_of_0_6_a_retry_is_known_by_its_id_alone() {
    let node = TestNode::start(&[]).await;
    pose_as_release_0_6(&node).await;
    sender(&node).await.store("m", &id('b'), b"first").await;
    sender(&node).await.store("m", &id('b'), b"again").await;
    assert_eq!(waiting(&node, handshake(&id('b'))).await, [b"first"]);
}
