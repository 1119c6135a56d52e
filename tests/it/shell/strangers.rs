//! `receive` deletes the messages of unwanted senders, and has the relay refuse them. No stranger gets a key's mail.

use serde_json::json;

use super::{Shell, json_lines};
use crate::admission::{SECRET, token};
use crate::support::application::{Application, handshake};
use crate::support::mailbox::{proof, with};
use crate::support::{TestMailbox, post};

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
async fn each_sender_of_junk_is_refused_although_it_has_no_key() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let path = format!("/v1/mailboxes/{}", shell.id("bob").await);
    let post_junk = async |sender: &str| {
        post(node.public, &format!("{path}?sender_id={sender}"), &json!("junk")).await.expect(201);
    };
    for sender in ["one", "one", "two", "one"] {
        post_junk(sender).await;
    }
    shell.succeeds(&format!("{RECEIVE} --refuse unreadable")).await;
    tokio::join!(post_junk("one"), post_junk("two"));
    assert_eq!(node.count_blobs(), 0);
    let listed = json_lines(shell.succeeds(&format!("{RECEIVE} --list-refused --json")).await.as_bytes());
    assert_eq!(listed.len(), 2, "{listed:?}");
    shell.succeeds(&format!("{RECEIVE} --allow {}", listed[0]["id"])).await;
    tokio::join!(post_junk("one"), post_junk("two"));
    assert_eq!(node.count_blobs(), 1);
}

#[tokio::test]
async fn an_anonymous_sender_cannot_be_refused_and_protects_no_other() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let path = format!("/v1/mailboxes/{}", shell.id("bob").await);
    for query in ["", "?sender_id=pest"] {
        post(node.public, &format!("{path}{query}"), &json!("junk")).await.expect(201);
    }
    shell.fails(&format!("{RECEIVE} --refuse unreadable"), 1, "(anonymous)").await;
    assert_eq!(
        (node.count_blobs(), shell.succeeds(&format!("{RECEIVE} --list-refused")).await.lines().count()),
        (0, 1)
    );
}

#[tokio::test]
async fn the_first_message_for_a_key_is_not_given_to_a_client_without_that_key() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let bob = shell.id("bob").await;
    shell.send_to_bob("Hello, Bob").await;
    let backlog = Application::open(node.public, handshake(&bob)).await.backlog().await;
    assert_eq!(backlog, (vec![], "not_owner".to_owned()));
    let thief = with(proof(1), json!({"routing_token": bob}));
    Application::attempt(node.public, thief).await.expect_refusal("h", "not_owner").await;
    assert_eq!(shell.bobs_mail().await, "Hello, Bob\n");
}

#[tokio::test]
async fn nothing_is_sent_to_a_key_whose_id_is_a_routing_token_until_that_key_has_connected() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let thief = with(proof(1), json!({"routing_token": shell.id("bob").await}));
    TestMailbox::with(node.public, &thief).await.close().await;
    shell.fails("echo secret | waystation send --key alice.key $BOB", 1, "routing token").await;
    assert_eq!((node.count_blobs(), shell.bobs_mail().await), (0, String::new()));
    shell.send_to_bob("secret").await;
    assert_eq!(shell.bobs_mail().await, "secret\n");
}

#[tokio::test]
async fn with_tokens_a_refusal_covers_one_key_unless_it_is_for_the_whole_user() {
    let (_node, mut shell) = Shell::at_new_node(&[SECRET]).await;
    shell.set("WAYSTATION_TOKEN", &token("one user"));
    let alice = shell.id("alice").await;
    for (pest, option, arrives) in [("laptop", "", "alice\n"), ("phone", "--whole-user", "")] {
        send(&shell, pest).await;
        shell.succeeds(&format!("{RECEIVE} --from {alice} --refuse others {option}")).await;
        send(&shell, pest).await;
        send(&shell, "alice").await;
        assert_eq!(shell.bobs_mail().await, arrives);
    }
}
