//! Connections of mailbox clients: how they begin, deliver and end.

use serde_json::json;
use tokio_tungstenite::tungstenite::Message;

use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{frame, prefixed};
use crate::support::metrics::counter_is;
use crate::support::{Socket, TestMailbox, TestNode, get, id, offload, on_disk, until};

#[apply(on_both_backends)]
#[tokio::test]
async fn an_invalid_handshake_ends_the_connection() {
    let node = TestNode::start(&[]).await;
    let handshake = |client: &str| json!({"type": "Handshake", "client_id": client});
    for first in [
        vec![0, 0, 0],
        prefixed("{}"),
        frame("m", &json!({"type": "PurgeRequest"})),
        frame("m", &handshake(&id('a')[1..])),
        frame("m", &handshake(&id('g'))),
        frame("m", &json!({"type": "Handshake", "client_id": id('a'), "device_id": "d"})),
        frame("m", &json!({"type": "Handshake", "client_id": id('a'), "routing_token": ""})),
        frame("m", &json!({"Handshake": {"client_id": id('a')}})),
    ] {
        let mut client = TestMailbox::silent(node.public).await;
        client.send_bytes(first).await;
        client.ended().await;
    }
    let mut client = Socket::open(node.public, "/a/path", None).await.unwrap();
    client.send_raw(Message::text("{}")).await;
    client.ended().await;
    counter_is(|| node.node().metrics.mailbox.handshake_errors.get(), 9).await;
    assert_eq!(node.node().metrics.mailbox.sessions_opened.get(), 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn any_path_without_another_route_accepts_mailbox_clients() {
    let node = TestNode::start(&[]).await;
    for path in ["/", "/anything/here", "/ws/", "/relay"] {
        let mut socket = Socket::open(node.public, path, None).await.unwrap();
        let handshake = json!({"type": "Handshake", "client_id": id('a'), "device_id": null, "more": 1});
        socket.send_raw(Message::Binary(frame("", &handshake).into())).await;
        socket.next_binary().await;
    }
    assert!(Socket::open(node.public, "/federation", None).await.is_err());
    assert_eq!(get(node.public, "/anything/here").await.status, 404);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn version_length_and_unknown_members_are_ignored() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::silent(node.public).await;
    let mut bytes = prefixed(&format!(
        r#"{{"version":9,"message_id":"","timestamp":0,"x":[],"payload":{{"y":{{}},"client_id":"{}","type":"Handshake"}}}}"#,
        id('a')
    ));
    bytes[..4].fill(0xff);
    client.send_bytes(bytes).await;
    client.expect_type("HandshakeAck").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_client_without_a_handshake_is_disconnected() {
    let (node, clock) = TestNode::with_stopped_clock(&[("RELAY_HANDSHAKE_TIMEOUT_SECS", "1")]).await;
    let mut silent = Socket::open(node.public, "/mailbox", None).await.unwrap();
    clock.run_until(silent.ended()).await;
    counter_is(|| node.node().metrics.mailbox.handshake_errors.get(), 1).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_idle_connection_is_closed() {
    let closes = async |setting| {
        let (node, clock) = TestNode::with_stopped_clock(&[setting]).await;
        let mut client = TestMailbox::plain(node.public, &id('a')).await;
        assert_eq!(clock.run_until(client.closed()).await, (1000, "Idle timeout".to_owned()), "{setting:?}");
    };
    tokio::join!(closes(("RELAY_IDLE_TIMEOUT", "3")), closes(("RELAY_IDLE_TIMEOUT_MS", "3000")));
}

#[tokio::test]
async fn a_client_is_not_idle_while_its_message_is_on_the_way() {
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::frame::Frame;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

    let (node, clock) = TestNode::with_stopped_clock(&[("RELAY_IDLE_TIMEOUT", "2")]).await;
    let update = json!({"type": "EncryptedUpdate", "recipient_id": id('b'), "sender_id": "S", "ciphertext": [1]});
    let mut first = frame("m", &update);
    let rest = first.split_off(10);
    let mut slow = TestMailbox::plain(node.public, &id('a')).await;
    slow.send_raw(Message::Frame(Frame::message(first, OpCode::Data(Data::Binary), false))).await;
    // Clients that connect later are closed first. The second outlasts a tick of the slow one.
    for _ in 0..2 {
        let mut idle = TestMailbox::plain(node.public, &id('c')).await;
        assert_eq!(clock.run_until(idle.closed()).await.0, 1000);
    }
    slow.send_raw(Message::Frame(Frame::message(rest, OpCode::Data(Data::Continue), true))).await;
    slow.expect_status("m", "Stored").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn malformed_messages_are_ignored_and_counted() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    let long = "m".repeat(257);
    for bytes in [
        vec![],
        vec![0, 0],
        prefixed("{"),
        frame("m", &json!({"type": "EncryptedUpdate", "recipient_id": id('b')})),
        frame("m", &json!({"type": "EncryptedUpdate", "recipient_id": id('b'), "ciphertext": [256]})),
        frame("m", &json!({"type": "SomethingNew"})),
        frame("m", &json!({"type": "HandshakeAck"})),
        frame("m", &json!({"type": "Handshake", "client_id": id('c')})),
        frame(&long, &json!({"type": "PurgeRequest"})),
    ] {
        client.send_bytes(bytes).await;
    }
    client.send_raw(Message::text("text")).await;
    client.settle().await;
    counter_is(|| node.node().metrics.mailbox.rejected.get(), 10).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn new_blobs_are_delivered_on_all_connections_of_a_recipient() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut first = TestMailbox::plain(node.public, &id('b')).await;
    let mut second = TestMailbox::plain(node.public, &id('b')).await;
    sender.store("1", &id('b'), b"one").await;
    first.expect_blob(b"one").await;
    second.expect_blob(b"one").await;
    sender.expect_status("1", "Delivered").await;
    // The older connection goes on after the newer one has closed.
    second.close().await;
    sender.store("2", &id('b'), b"two").await;
    first.expect_blob(b"two").await;
    sender.expect_status("2", "Delivered").await;
    sender.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn all_connections_of_a_sender_get_receipts_until_they_close() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let older = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("1", &id('b'), b"one").await;
    older.close().await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    recipient.expect_blob(b"one").await;
    sender.expect_status("1", "Delivered").await;
}

#[apply(on_both_backends)]
#[ignore = "slow"]
#[tokio::test]
async fn a_backlog_of_many_pages_is_delivered_completely_and_in_order() {
    let node = TestNode::start(&[("RELAY_SEND_QUEUE_BYTES", "2000000")]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let blob = |n: u8| vec![n; 20_000];
    for n in 0..200 {
        sender.update(&n.to_string(), &id('b'), &blob(n)).await;
    }
    for n in 0..200 {
        sender.expect_status(&n.to_string(), "Stored").await;
    }
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    let mut ids = Vec::new();
    for n in 0..200 {
        ids.push(recipient.expect_blob(&blob(n)).await);
    }
    assert!(ids.is_sorted());
    for id in &ids {
        recipient.acknowledge(id, "ReceivedByRecipient").await;
    }
    assert_eq!(recipient.purge().await, 0);
}

#[apply(on_both_backends)]
#[ignore = "slow"]
#[tokio::test]
async fn a_message_is_stored_although_its_sender_disconnects_without_reading_its_backlog() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    for n in 0..200 {
        sender.store(&n.to_string(), &id('b'), &[n; 20_000]).await;
    }
    // Like the shipped client, this one sends a handshake and an update, and closes without reading.
    let mut hasty = TestMailbox::silent(node.public).await;
    hasty.send_message("h", &json!({"type": "Handshake", "client_id": id('b')})).await;
    hasty.update("last words", &id('c'), b"x").await;
    drop(hasty);
    let mut contact = TestMailbox::plain(node.public, &id('c')).await;
    contact.expect_blob(b"x").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn messages_are_handled_in_order_after_their_connection_has_closed() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    let mut hasty = TestMailbox::quiet(node.public, &id('a')).await;
    hasty.update("own", &id('a'), b"x").await;
    // The purge begins once the blob is stored. By then the client is gone.
    hasty.send_message("p", &json!({"type": "PurgeRequest"})).await;
    hasty.update("last words", &id('b'), b"y").await;
    hasty.close().await;
    let mut contact = TestMailbox::quiet(node.public, &id('b')).await;
    contact.expect_blob(b"y").await;
    let mut back = TestMailbox::plain(node.public, &id('a')).await;
    assert_eq!(back.purge().await, 0, "the last message was handled, and the purge was not");
}

#[apply(on_both_backends)]
#[ignore = "slow"]
#[tokio::test]
async fn a_client_that_does_not_read_is_disconnected_and_its_backlog_is_kept() {
    let node = TestNode::start(&[("RELAY_WRITE_TIMEOUT_SECS", "3")]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    for n in 0..100 {
        sender.store(&n.to_string(), &id('b'), &[200; 100_000]).await;
    }
    let stalled = TestMailbox::plain(node.public, &id('b')).await;
    let sessions = &node.node().metrics.mailbox.sessions;
    until("the stalled one is cut off", || sessions.get() == 1).await;
    drop(stalled);
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    recipient.expect_blob(&[200; 100_000]).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn stored_blobs_survive_a_restart_and_acknowledged_ones_do_not_return() {
    let folder = tempfile::tempdir().unwrap();
    let start = async || TestNode::named("a", "a-restart", "", &on_disk(folder.path())).await;
    let node = start().await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    sender.store("1", &id('b'), b"one").await;
    let one = recipient.expect_blob(b"one").await;
    sender.expect_status("1", "Delivered").await;
    sender.store("2", &id('b'), b"two").await;
    recipient.acknowledge(&one, "ReceivedByRecipient").await;
    let two = recipient.expect_blob(b"two").await;
    recipient.settle().await;
    drop((sender, recipient));
    node.stop().await;

    let node = start().await;
    assert_eq!(offload::blobs(&node), 1);
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    assert_eq!(recipient.expect_blob(b"two").await, two);
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("2", &id('b'), b"two").await;
    sender.store("1", &id('b'), b"one").await;
    assert_eq!(recipient.purge().await, 1, "repeats are known over the restart");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_draining_node_closes_connections_after_it_has_answered_their_requests() {
    let node = TestNode::start(&[]).await;
    let mut client = TestMailbox::plain(node.public, &id('a')).await;
    client.store("m", &id('b'), b"x").await;
    let leaving = tokio::spawn(node.drain());
    assert_eq!(client.closed().await.0, 1012);
    client.ended().await;
    leaving.await.unwrap();
}
