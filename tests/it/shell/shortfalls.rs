//! A command fails, and says why, when it has not done all that it was asked.

use super::lines::behind_proxy;
use super::{Shell, ended, interrupted, json_lines};
use crate::support::until;

const SEND: &str = "waystation send --key alice.key";
const RECEIVE: &str = "waystation receive --key bob.key";

async fn is_quiet(shell: &Shell, line: &str) {
    let ended = shell.run(line).await;
    assert_eq!((ended.code, &ended.stderr[..]), (Some(0), ""), "{line}");
}

#[tokio::test]
async fn a_refusal_that_matches_nothing_fails_unless_the_sender_is_refused_already() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let (alice, carol) = (shell.id("alice").await, shell.id("carol").await);
    for whom in [&carol, "others", "unreadable"] {
        let cause = format!("--refuse {whom} has refused nobody");
        shell.fails(&format!("{RECEIVE} --from {alice} --refuse {whom}"), 1, &cause).await;
    }
    shell.send_to_bob("spam").await;
    let refused = shell.fails(&format!("{RECEIVE} --refuse {alice},{carol}"), 1, &carol).await;
    assert!(!refused.stderr.contains(&alice), "{}", refused.stderr);
    is_quiet(&shell, &format!("{RECEIVE} --refuse {alice}")).await;
}

#[tokio::test]
async fn a_signal_is_a_failure_for_a_follower_only_if_it_still_waits_for_messages() {
    for (options, code) in [("--count 2", 75), ("--refuse unreadable", 0)] {
        let (node, shell) = Shell::at_new_node(&[]).await;
        shell.send_to_bob("text").await;
        let follower = shell.start(&format!("exec {RECEIVE} --follow {options} >/dev/null"));
        until("the message is received", || node.count_blobs() == 0).await;
        assert_eq!(interrupted(follower).await.code, Some(code), "{options}");
    }
}

#[tokio::test]
async fn a_result_that_cannot_be_printed_is_a_failure() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    for line in ["waystation id --key bob.key", "waystation postgres-schema", &format!("{SEND} --json $BOB")] {
        shell.fails(&format!("{line} >/dev/full"), 1, "No space left").await;
    }
}

#[tokio::test]
async fn a_withdrawal_that_matches_nothing_fails() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let sent = json_lines(shell.succeeds(&format!("echo file | {SEND} --json --attach - $BOB")).await.as_bytes());
    let withdraw = format!("waystation send --withdraw {} --key", sent[0]["attachment"]);
    shell.fails(&format!("{withdraw} bob.key"), 1, "nothing was withdrawn").await;
    is_quiet(&shell, &format!("{withdraw} alice.key")).await;
    shell.fails(&format!("{withdraw} alice.key"), 1, "nothing was withdrawn").await;
}

#[tokio::test]
async fn input_that_is_not_sent_is_reported_and_left_for_the_next_command() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.succeeds("waystation id --key alice.key; echo log >log; echo text >text; mkfifo open").await;
    for input in ["--attach log <text", "--file log <text", "--attach log <<<text"] {
        let (input, source) = input.split_at(input.find('<').unwrap());
        let sent = shell.fails(&format!("{{ {SEND} $BOB {input}; cat; }} {source}"), 0, "input was not sent").await;
        assert_eq!(sent.stdout, b"text\n");
    }
    for input in ["--attach log", "--attach log <>open", "--attach log --file - <text", "--attach /dev/stdin <text"] {
        is_quiet(&shell, &format!("{SEND} $BOB {input}")).await;
    }
    is_quiet(&shell, &format!("cat log log >list; while read -r file; do {SEND} $BOB --attach $file; done <list"))
        .await;
    shell.fails(&format!("{SEND} --attach log text $BOB"), 64, "repeat --attach").await;
}

#[tokio::test]
async fn a_file_that_grows_is_sent_as_far_as_it_went_and_reported() {
    for option in ["--attach", "--file"] {
        let (_node, proxy, shell, _) = behind_proxy().await;
        let photo = shell.random_file("photo", 700_000);
        proxy.stall_after(100_000);
        let sender = shell.start(&format!("{SEND} {option} photo $BOB"));
        until("the upload stalls", || proxy.has_stalled()).await;
        shell.succeeds("echo more >>photo").await;
        proxy.stall_after(usize::MAX);
        let sent = ended(sender).await;
        assert!(sent.code == Some(0) && sent.stderr.contains("photo has grown"), "{}", sent.stderr);
        assert!(shell.run(RECEIVE).await.stdout == photo);
    }
}

#[tokio::test]
async fn a_file_that_grows_and_is_changed_where_it_was_not_read_yet_fails() {
    for option in ["--attach", "--file"] {
        let (node, proxy, shell, _) = behind_proxy().await;
        shell.succeeds("truncate -s 6000000 database").await;
        proxy.stall_after(100_000);
        let sender = shell.start(&format!("{SEND} {option} database $BOB"));
        until("the upload stalls", || proxy.has_stalled()).await;
        shell.succeeds("printf 'two pages' | dd of=database bs=1 seek=5999999").await;
        proxy.stall_after(usize::MAX);
        let sent = ended(sender).await;
        assert!(sent.code == Some(1) && sent.stderr.contains("has changed"), "{}", sent.stderr);
        assert_eq!((shell.bobs_mail().await, node.count_blobs()), (String::new(), 0));
    }
}
