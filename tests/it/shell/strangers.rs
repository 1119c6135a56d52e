//! `receive` deletes the messages of unwanted senders, and has the relay refuse them.

use super::{Shell, json_lines};
use crate::support::post;

const RECEIVE: &str = "waystation receive --key bob.key";

async fn send(shell: &Shell, sender: &str) {
    shell.succeeds(&format!("echo {sender} | waystation send --key {sender}.key $BOB")).await;
}

#[tokio::test]
async fn the_messages_of_others_are_discarded_on_request() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let alice = shell.id("alice").await;
    for sender in ["pest", "alice", "pest"] {
        send(&shell, sender).await;
    }
    shell.fails(&format!("{RECEIVE} --discard others"), 64, "give --from too").await;
    assert_eq!(shell.succeeds(&format!("{RECEIVE} --from {alice} --discard others")).await, "alice\n");
    assert_eq!(node.count_blobs(), 0);
    send(&shell, "pest").await;
    assert_eq!(shell.bobs_mail().await, "pest\n");
}

#[tokio::test]
async fn a_refused_sender_is_listed_and_stays_out_until_it_is_allowed() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let (alice, pest) = (shell.id("alice").await, shell.id("pest").await);
    for refuse in [format!("--refuse {pest}"), format!("--from {alice} --refuse others")] {
        for sender in ["pest", "pest", "alice"] {
            send(&shell, sender).await;
        }
        assert_eq!(shell.succeeds(&format!("{RECEIVE} {refuse}")).await, "alice\n");
        send(&shell, "pest").await;
        assert_eq!(node.count_blobs(), 0);
        let listed = shell.succeeds(&format!("{RECEIVE} --list-refused")).await;
        assert!(listed.contains(" refused since 2") && listed.ends_with(&format!("{pest}\n")), "{listed}");

        assert_eq!(shell.succeeds(&format!("{RECEIVE} --allow {pest} --list-refused")).await, "");
        shell.fails(&format!("{RECEIVE} --allow {pest}"), 1, "no refused sender has this id").await;
    }
    send(&shell, "pest").await;
    assert_eq!(shell.bobs_mail().await, "pest\n");
}

#[tokio::test]
async fn the_sender_of_junk_is_refused_although_it_has_no_id() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let path = format!("/v1/mailboxes/{}", shell.id("bob").await);
    let post_junk = async || post(node.public, &path, &serde_json::json!("junk")).await.expect(201);
    for _ in 0..3 {
        post_junk().await;
    }
    shell.succeeds(&format!("{RECEIVE} --refuse unreadable")).await;
    post_junk().await;
    assert_eq!(node.count_blobs(), 0);
    let listed = json_lines(shell.succeeds(&format!("{RECEIVE} --list-refused --json")).await.as_bytes());
    assert!(listed.len() == 1 && listed[0]["from"].is_null(), "{listed:?}");
    shell.succeeds(&format!("{RECEIVE} --allow {}", listed[0]["id"])).await;
    post_junk().await;
    assert_eq!(node.count_blobs(), 1);
}
