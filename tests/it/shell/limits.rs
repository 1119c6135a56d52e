//! `send` keeps to the relay's limits, and fails only for the recipients whom it cannot serve.

use tokio::io::{AsyncBufReadExt, BufReader};
use waystation::crypto::identity::Identity;

use super::{Shell, ended, json_lines};
use crate::admission::{SECRET, token};
use crate::support::admin::printed;
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{free_address, in_time};

/// Each sender may have two blobs in a mailbox.
const TWO_BLOBS: (&str, &str) = ("RELAY_MAX_BLOBS_PER_USER", "4");

#[tokio::test]
async fn a_full_mailbox_fails_only_its_own_copies() {
    let (_node, shell) = Shell::at_new_node(&[TWO_BLOBS]).await;
    let (bob, carol) = (shell.id("bob").await, shell.id("carol").await);
    shell.send_to_bob("one").await;
    shell.send_to_bob("two").await;
    let files = "--file <(echo three) --file <(echo four)";
    let line = format!("waystation send --json --key alice.key --retry-for 0 {files} $BOB {carol}");
    let sent = shell.fails(&line, 1, &format!("to {bob}: your share of the mailbox is full")).await;
    let statuses = Vec::from_iter(json_lines(&sent.stdout).into_iter().map(|copy| copy["status"].clone()));
    assert_eq!(statuses, ["failed", "stored", "failed", "stored"]);
    assert_eq!(shell.succeeds("waystation receive --key carol.key").await, "three\nfour\n");
    assert_eq!(shell.bobs_mail().await, "one\ntwo\n");
}

#[tokio::test]
async fn a_sender_is_told_of_its_quota_and_of_a_lost_device() {
    let (node, mut shell) = Shell::at_new_node(&[SECRET, ("RELAY_SUBJECT_MAX_STORAGE_BYTES", "2000")]).await;
    shell.set("WAYSTATION_TOKEN", &token("alice"));
    let (_, lost) = (shell.id("alice").await, shell.id("lost").await);
    printed(node.node().admin, &["block", &lost]).await;
    let send = "waystation send --key alice.key --retry-for 0";
    shell.fails(&format!("head -c 1000 /dev/zero | {send} {lost} $BOB"), 1, "recipient_gone").await;
    assert_eq!(node.count_blobs(), 1);
    shell.fails(&format!("head -c 1000 /dev/zero | {send} $BOB"), 1, "subject_quota").await;
}

#[tokio::test]
async fn a_sender_waits_until_the_recipient_makes_room() {
    let (_node, shell) = Shell::at_new_node(&[TWO_BLOBS]).await;
    shell.id("alice").await;
    let mut sender =
        shell.start("waystation send --key alice.key --file <(echo 1) --file <(echo 2) --file <(echo 3) $BOB");
    let mut warnings = BufReader::new(sender.stderr.take().unwrap()).lines();
    let warning = in_time("the sender warns", warnings.next_line()).await.unwrap().unwrap();
    assert!(warning.contains("sender_share"), "{warning}");
    assert_eq!(shell.succeeds("waystation receive --key bob.key --follow --count 3").await, "1\n2\n3\n");
    assert_eq!(ended(sender).await.code, Some(0));
}

#[tokio::test]
async fn chunks_fit_a_small_frame_limit_and_wait_for_the_rate_limit() {
    // The file takes a few chunks more than the burst of one minute.
    let (_node, shell) = Shell::at_new_node(&[("RELAY_MAX_MESSAGE_SIZE", "4096"), ("RELAY_RATE_LIMIT", "60")]).await;
    let file = shell.random_file("file", 64 * 3600);
    let sent = shell.run("waystation send --key alice.key --file file $BOB").await;
    assert!(sent.code == Some(0) && sent.stderr.matches("rate_limited").count() == 1, "{}", sent.stderr);
    assert!(shell.run("waystation receive --key bob.key").await.stdout == file);
}

#[tokio::test]
async fn a_group_may_be_larger_than_one_frame_allows() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let id = |seed| Identity::from_seed([seed; 32]).unwrap().id().to_string();
    let others = Vec::from_iter((0..200).map(id)).join(" ");
    shell.succeeds(&format!("echo all | waystation send --key alice.key {others} $BOB")).await;
    assert_eq!((node.count_blobs(), shell.bobs_mail().await), (201, "all\n".to_owned()));
}

#[tokio::test]
async fn a_file_passes_through_a_smaller_share_or_node_if_its_chunks_are_saved() {
    for (limit, reason) in [(TWO_BLOBS, "sender_share"), (("RELAY_MAX_STORAGE_BYTES", "1400000"), "node_full")] {
        let (node, shell) = Shell::at_new_node(&[limit]).await;
        shell.random_file("file", 1_500_000);
        shell.id("alice").await;
        let mut sender = shell.start("waystation send --key alice.key --file file $BOB");
        let mut warnings = BufReader::new(sender.stderr.take().unwrap()).lines();
        let warning = in_time("the sender warns", warnings.next_line()).await.unwrap().unwrap();
        assert!(warning.contains("waiting for") && warning.contains(reason), "{warning}");
        assert!(limit != TWO_BLOBS || warning.contains("needs --attach"), "{warning}");
        shell.succeeds("cmp file $(waystation receive --key bob.key --output inbox --follow --count 1)").await;
        assert_eq!((ended(sender).await.code, node.count_blobs()), (Some(0), 0));
    }
}

#[tokio::test]
async fn a_chunk_is_not_repeated_while_there_is_no_room() {
    let (node, shell) = Shell::at_new_node(&[TWO_BLOBS]).await;
    let proxy = TcpProxy::start(&[node.public]).await;
    shell.send_to_bob("one").await;
    shell.send_to_bob("two").await;
    proxy.stall_after(600_000);
    let send = format!("waystation send --key alice.key --retry-for 1s --url ws://{} $BOB", proxy.address);
    shell.fails(&format!("head -c 500000 /dev/zero | {send}"), 1, "sender_share").await;
    assert!(!proxy.has_stalled());
}

#[tokio::test]
async fn wrong_input_is_refused_without_a_relay() {
    let shell = Shell::new(free_address()).await;
    let send = "waystation send --key alice.key";
    shell.fails(&format!("{send} --attach - --name {} $BOB", "n".repeat(1025)), 64, "at most 1024 bytes").await;
    shell.fails(&format!("{send} --attach - --type {} $BOB", "t".repeat(256)), 64, "at most 255 bytes").await;
    shell.fails(&format!("{send} --file bob.key --file typo $BOB"), 1, "cannot send typo: No such file").await;
    shell.fails(&format!("{send} --file . $BOB"), 1, "it is a directory").await;
    shell.fails(&format!("{send} $BOB Hello"), 64, "comes from standard input or from --file").await;
    shell.fails(&format!("{send} {}", "0".repeat(64)), 64, "typing errors").await;

    let id = |_| Identity::from_seed(rand::random()).unwrap().id().to_string();
    std::fs::write(shell.path("ids"), Vec::from_iter((0..1001).map(id)).join("\n")).unwrap();
    shell.fails(&format!("{send} $(cat ids)"), 64, "at most 1000 recipients").await;
}
