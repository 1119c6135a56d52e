//! Text, files, several recipients and lifetimes, between `send` and `receive`.

use std::fs;
use std::net::SocketAddr;

use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{accept_async, connect_async};

use super::{Shell, interrupted, json_lines};
use crate::support::mailbox::prefixed;
use crate::support::node::TestNode;
use crate::support::{in_time, post, until};

#[tokio::test]
async fn a_message_waits_at_the_local_node_and_is_printed_once() {
    let (node, mut shell) = Shell::at_new_node(&[]).await;
    shell.set("WAYSTATION_URL", "");
    shell.set("PORT", &node.public.port().to_string());
    let sent = shell.run("echo 'Hello, Bob' | waystation send --key alice.key $BOB").await;
    assert!(sent.code == Some(0) && sent.stderr.starts_with("Created the key alice.key."), "{sent:?}");
    let sent = shell.run("echo Again | waystation send --key alice.key $BOB").await;
    assert_eq!((sent.code, &sent.stdout[..], &sent.stderr[..]), (Some(0), &b""[..], ""));
    assert_eq!(node.count_blobs(), 2);
    assert_eq!(shell.bobs_mail().await, "Hello, Bob\nAgain\n");
    assert_eq!((node.count_blobs(), shell.bobs_mail().await), (0, String::new()));
}

#[tokio::test]
async fn files_reach_several_recipients_in_order_through_another_node() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut shell = Shell::new(nodes[0].public).await;
    let (alice, carol) = (shell.id("alice").await, shell.id("carol").await);
    let photo = shell.random_file("photo", 1_500_000);
    let files = "--file photo --file /dev/null --file - --file <(printf '\\xff')";
    let line = format!("echo text | waystation send --json --key alice.key {files} $BOB {carol} ${{BOB^^}}");
    let sent = json_lines(shell.succeeds(&line).await.as_bytes());
    assert!(sent.len() == 8 && sent.iter().all(|copy| copy["status"] == "stored"), "{sent:?}");

    shell.set("WAYSTATION_URL", &format!("http://{}", nodes[1].public));
    let mut received = json_lines(shell.succeeds("waystation receive --json --key bob.key").await.as_bytes());
    for line in &mut received {
        line.as_object_mut().unwrap().remove("time").unwrap().as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    }
    assert_eq!((received.len(), &received[0]["size"]), (4, &json!(photo.len())));
    assert_eq!(received[1], json!({"id": sent[2]["id"], "from": alice, "size": 0, "text": ""}));
    assert_eq!(received[2], json!({"id": sent[4]["id"], "from": alice, "size": 5, "text": "text\n"}));
    assert_eq!(received[3], json!({"id": sent[6]["id"], "from": alice, "size": 1, "base64": "/w=="}));

    let paths = shell.succeeds("waystation receive --key carol.key --output inbox").await;
    assert!(paths.lines().is_sorted() && paths.starts_with(&format!("inbox/{alice}/")), "{paths}");
    let saved = Vec::from_iter(paths.lines().map(|path| fs::read(shell.path(path)).unwrap()));
    assert!(saved == [photo, Vec::new(), b"text\n".to_vec(), vec![0xff]]);
    assert_eq!(nodes[0].count_blobs(), 0);
}

#[tokio::test]
async fn follow_prints_messages_as_they_arrive_until_it_is_interrupted() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let mut follower = shell.start("exec waystation receive --key bob.key --follow");
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    for text in ["one", "two"] {
        shell.send_to_bob(text).await;
        assert_eq!(in_time("the message is printed", lines.next_line()).await.unwrap().unwrap(), text);
    }
    assert_eq!((interrupted(follower).await.code, node.count_blobs()), (Some(0), 0));
}

#[tokio::test]
async fn count_and_from_leave_the_other_messages_at_the_relay() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.succeeds("echo stranger | waystation send --key mallory.key $BOB").await;
    shell.send_to_bob("one").await;
    shell.send_to_bob("two").await;
    let line = format!("waystation receive --key bob.key --follow --count 1 --from {}", shell.id("alice").await);
    assert_eq!(shell.succeeds(&line).await, "one\n");
    assert_eq!(shell.bobs_mail().await, "stranger\ntwo\n");
}

#[tokio::test]
async fn a_message_expires_after_its_lifetime() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_CLEANUP_INTERVAL", "1")]).await;
    shell.succeeds("echo long | waystation send --key alice.key --ttl 1h $BOB").await;
    shell.succeeds("echo short | waystation send --key alice.key --ttl 5s $BOB").await;
    until("the short-lived blob is deleted", || node.count_blobs() == 1).await;
    assert_eq!(shell.bobs_mail().await, "long\n");
}

#[tokio::test]
async fn an_unreadable_blob_holds_up_nothing_and_stays_until_it_is_discarded() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let path = format!("/v1/mailboxes/{}", shell.id("bob").await);
    for _ in 0..2 {
        assert!(post(node.public, &path, &json!("not encrypted")).await.status.is_success());
    }
    shell.send_to_bob("real").await;
    let received = shell.run("waystation receive --key bob.key").await;
    assert_eq!((received.code, &received.stdout[..], node.count_blobs()), (Some(0), &b"real\n"[..], 2));
    assert_eq!(received.stderr.matches("--discard unreadable").count(), 1, "{}", received.stderr);
    shell.succeeds("waystation receive --key bob.key --discard unreadable").await;
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_node_that_is_down_is_not_taken_for_an_empty_mailbox() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    let shell = Shell::new(nodes[0].public).await;
    shell.send_to_bob("near").await;
    shell.succeeds(&format!("echo far | waystation send --url ws://{} --key alice.key $BOB", nodes[1].public)).await;
    nodes.remove(1).kill();
    let received = shell.fails("waystation receive --key bob.key", 75, "more messages may be waiting").await;
    assert_eq!(received.stdout, b"near\n");
}

/// Starts a proxy through which the node lacks the feature `to_keys`, and returns its address.
async fn outdated(node: SocketAddr) -> SocketAddr {
    fn hide_feature(message: Message) -> Message {
        let Message::Binary(frame) = &message else { return message };
        let mut header: Value = serde_json::from_slice(&frame[4..]).unwrap_or_default();
        let Some(features) = header.pointer_mut("/payload/features") else { return message };
        features.as_array_mut().unwrap().retain(|feature| feature != "to_keys");
        Message::binary(prefixed(&header.to_string()))
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (to_client, from_client) = accept_async(client).await.unwrap().split();
            let (to_node, from_node) = connect_async(format!("ws://{node}")).await.unwrap().0.split();
            tokio::spawn(from_client.forward(to_node));
            tokio::spawn(from_node.map_ok(hide_feature).forward(to_client));
        }
    });
    address
}

#[tokio::test]
async fn an_outdated_node_is_passed_over_and_is_not_waited_for() {
    let (node, mut shell) = Shell::at_new_node(&[]).await;
    let old = outdated(node.public).await;
    shell.set("WAYSTATION_URL", &format!("ws://{old}"));
    for command in ["send $BOB", "send --attach - $BOB", "receive", "receive --follow"] {
        let line = format!("echo text | waystation {command} --key bob.key --retry-for 1h");
        shell.fails(&line, 1, "upgrade it to 0.6.0 or later (outdated_node)").await;
    }
    shell.set("WAYSTATION_URL", &format!("ws://{old},ws://{}", node.public));
    shell.send_to_bob("text").await;
    assert_eq!(shell.bobs_mail().await, "text\n");
}
