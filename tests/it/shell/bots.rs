//! `receive --exec` gives each message to a command, and deletes only those for which the command succeeds.

use std::ops::Range;

use super::{Shell, ended, interrupted};
use crate::support::{TestNode, until};

const RECEIVE: &str = "waystation receive --key bob.key";
const ANY_RATE: (&str, &str) = ("RELAY_RATE_LIMIT", "100000");

/// Sends Bob one message for each number.
async fn send_numbers(shell: &Shell, sender: &str, numbers: Range<usize>) {
    let mut line = format!("waystation send --key {sender}.key $BOB");
    for number in numbers {
        std::fs::write(shell.path(&number.to_string()), format!("{number}\n")).unwrap();
        line += &format!(" --file {number}");
    }
    shell.succeeds(&line).await;
}

fn lines(prefix: &str, numbers: Range<usize>) -> String {
    numbers.map(|number| format!("{prefix}{number}\n")).collect()
}

fn connections(node: &TestNode) -> u64 {
    node.node().metrics.mailbox.sessions_opened.get()
}

#[tokio::test]
async fn the_command_gets_the_whole_message_with_its_sender_and_time() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let (photo, before) = (shell.random_file("photo", 1_500_000), jiff::Timestamp::now().as_second());
    let sent =
        super::json_lines(shell.succeeds("waystation send --json --key alice.key --file photo $BOB").await.as_bytes());
    let command = "cat >copy; echo $WAYSTATION_FROM $WAYSTATION_MESSAGE_ID $WAYSTATION_TIME";
    let printed = shell.succeeds(&format!("{RECEIVE} --exec '{command}'")).await;
    let [from, id, time] = printed.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{printed}") };
    assert_eq!([from, id], [&shell.id("alice").await, sent[0]["id"].as_str().unwrap()]);
    let time = time.parse::<jiff::Timestamp>().unwrap().as_second();
    assert!((before..=jiff::Timestamp::now().as_second()).contains(&time));
    assert!(std::fs::read(shell.path("copy")).unwrap() == photo && node.count_blobs() == 0);
}

#[tokio::test]
async fn a_failure_holds_back_its_sender_and_nobody_else() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    send_numbers(&shell, "alice", 0..3).await;
    send_numbers(&shell, "carol", 3..5).await;
    let alice = shell.id("alice").await;
    let first = shell.fails(&format!("{RECEIVE} --exec 'grep -v 1'"), 75, &format!("messages of {alice} stay")).await;
    assert_eq!((&first.stdout[..], node.count_blobs()), (&b"0\n3\n4\n"[..], 2));
    shell.fails(&format!("{RECEIVE} --exec no-such-command"), 75, "exit status: 127").await;
    shell.fails(&format!("{RECEIVE} --exec \"$UNSET\""), 64, "give a command").await;

    // A follower tries again by itself.
    let fails_once = "if [ -e failed ]; then cat; else touch failed; false; fi";
    assert_eq!(shell.succeeds(&format!("{RECEIVE} --follow --count 2 --exec '{fails_once}'")).await, "1\n2\n");
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_bot_answers_a_hundred_messages_over_one_connection_each_way_and_obeys_the_rate_limit() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_RATE_LIMIT", "98")]).await;
    send_numbers(&shell, "alice", 0..50).await;
    send_numbers(&shell, "carol", 50..100).await;
    let before = connections(&node);
    shell.succeeds(&format!("{RECEIVE} --reply --exec 'sed s/^/re:/'")).await;
    assert_eq!(connections(&node), before + 2);
    assert_eq!(shell.succeeds("waystation receive --key alice.key").await, lines("re:", 0..50));
    assert_eq!(shell.succeeds("waystation receive --key carol.key").await, lines("re:", 50..100));
}

#[tokio::test]
async fn a_bot_that_is_killed_ten_times_answers_each_message_once() {
    let (node, shell) = Shell::at_new_node(&[ANY_RATE]).await;
    send_numbers(&shell, "alice", 0..100).await;
    // The previous message has just been answered then, and its acknowledgment may or may not have left.
    let bot = "read n; case $n in *5) mkdir killed-$n && kill -KILL $PPID;; esac; echo re:$n";
    let runs = shell.succeeds(&format!("until {RECEIVE} --reply --exec '{bot}'; do echo killed; done")).await;
    assert_eq!((runs.lines().count(), node.count_blobs()), (10, 100));
    assert_eq!(shell.succeeds("waystation receive --key alice.key").await, lines("re:", 0..100));
}

#[tokio::test]
async fn a_user_who_fetches_no_replies_stops_only_his_own() {
    let (_node, shell) = Shell::at_new_node(&[("RELAY_MAX_BLOBS_PER_USER", "6")]).await;
    let answer = format!("{RECEIVE} --reply --exec cat");
    send_numbers(&shell, "alice", 0..3).await;
    shell.succeeds(&answer).await;
    send_numbers(&shell, "alice", 3..5).await;
    send_numbers(&shell, "carol", 5..6).await;
    shell.fails(&answer, 75, "the reply cannot be sent: your share of the mailbox is full").await;
    assert_eq!(shell.succeeds("waystation receive --key carol.key").await, "5\n");

    let follower = shell.start(&format!("{answer} --follow --count 2"));
    assert_eq!(shell.succeeds("waystation receive --key alice.key --follow --count 5").await, lines("", 0..5));
    assert_eq!(ended(follower).await.code, Some(0));
}

#[tokio::test]
async fn a_large_reply_is_sent_in_chunks_and_an_empty_one_not_at_all() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    let photo = shell.random_file("photo", 1_200_000);
    send_numbers(&shell, "alice", 0..2).await;
    shell.succeeds(&format!("{RECEIVE} --reply --exec 'grep -q 0 || cat photo'")).await;
    assert_eq!(node.count_blobs(), 3);
    assert!(shell.run("waystation receive --key alice.key").await.stdout == photo);
}

#[tokio::test]
async fn a_signal_ends_a_command_that_hangs_and_leaves_its_message() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    shell.send_to_bob("one").await;
    let receiver = shell.start(&format!("exec {RECEIVE} --exec 'touch begun; exec sleep 1000'"));
    until("the command runs", || shell.path("begun").exists()).await;
    assert_eq!((interrupted(receiver).await.code, node.count_blobs()), (Some(75), 1));
}

#[tokio::test]
async fn a_command_whose_reply_never_ends_is_stopped_and_leaves_its_message() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    shell.send_to_bob("one").await;
    shell.fails(&format!("{RECEIVE} --reply --exec 'exec cat /dev/zero'"), 75, "has written more than").await;
    assert_eq!(node.count_blobs(), 1);
    assert_eq!(shell.bobs_mail().await, "one\n");
}
