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

#[tokio::test]
async fn a_large_blob_comes_in_parts_from_where_the_client_has_stopped() {
    let node = TestNode::start(&[]).await;
    let blob: Vec<u8> = (0..=250).cycle().take(70_000).collect();
    Application::idle(node.public, handshake(&id('a'))).await.store("m", &id('b'), &blob).await;
    let blob_id = Application::open(node.public, handshake(&id('b'))).await.expect_blob(&blob).await.id;
    for (resumed, offset, start) in [("other", 9, 0), (&blob_id, 9, 9), (&blob_id, 70_000, 0), (&blob_id, u64::MAX, 0)]
    {
        let wishes = json!({"parts": true, "resume_id": resumed, "resume_offset": offset});
        let mut client = Application::open(node.public, with(handshake(&id('b')), wishes)).await;
        for (offset, expected) in (start..).step_by(32_768).zip(blob[start..].chunks(32_768)) {
            let part = client.next().await;
            assert_eq!(part.payload, json!({"type": "BlobPart", "sender_id": "S", "offset": offset, "total": 70_000}));
            assert!(part.id == blob_id && part.contents == expected);
        }
        client.expect("CaughtUp").await;
    }
}
