//! Clients that already have a part of their backlog, or want none of it.

use serde_json::json;

use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::with;
use crate::support::{TestNode, id};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_held_blob_is_not_sent_again_and_stays_until_it_is_acknowledged() {
    let nodes = TestNode::cluster(2, &[]).await;
    let connect = |held| Application::open(nodes[1].public, with(handshake(&id('b')), json!({"held": held})));
    let mut sender = Application::idle(nodes[0].public, handshake(&id('a'))).await;
    sender.store("1", &id('b'), b"1").await;
    sender.store("2", &id('b'), b"2").await;
    let mut earlier = connect(vec![]).await;
    let [first, second] = [earlier.expect_blob(b"1").await.id, earlier.expect_blob(b"2").await.id];

    let beyond_the_limit = [vec![&*second; 256], vec![&first]].concat();
    assert_eq!(connect(beyond_the_limit).await.backlog().await.0, [b"1"]);
    let mut later = connect(vec!["no id", &first]).await;
    assert_eq!(later.backlog().await.0, [b"2"]);
    later.send("a", &json!({"type": "Acknowledgment", "message_id": first, "status": "Delivered"}), b"").await;
    later.ping().await;
    assert_eq!(connect(vec![]).await.backlog().await.0, [b"2"]);
}

#[tokio::test]
async fn a_client_that_only_sends_leaves_its_mail_at_the_relay() {
    let node = TestNode::start(&[]).await;
    for text in ["1", "2"] {
        let mut client = Application::idle(node.public, with(handshake(&id('a')), json!({"send_only": true}))).await;
        client.store(text, &id('a'), text.as_bytes()).await;
        client.ping().await;
    }
    assert_eq!(Application::open(node.public, handshake(&id('a'))).await.backlog().await.0, [b"1", b"2"]);
}
