//! `receive` loses no message to a closed pipe or a full disk, and lets no sender control a terminal.

use std::fs;

use super::Shell;
use crate::support::small_disk::SmallDisk;

/// Returns the command line that runs `line` on a pseudo-terminal, and prints all that the terminal gets.
pub(super) fn on_terminal(line: &str) -> String {
    format!("TERM=xterm script --quiet --return --command '{line}' /dev/null")
}

#[tokio::test]
async fn a_pipe_loses_no_message_that_its_reader_has_not_taken() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    for text in ["one", "two", "three"] {
        shell.send_to_bob(text).await;
    }
    let closed = "the reader has closed standard output";
    shell.fails("waystation receive --key bob.key | true", 1, closed).await;
    // This reader exits only when the second message is in the pipe's buffer, so the write itself has succeeded.
    let reader = "{ read -r line; echo $line; until read -t 0; do :; done; }";
    assert_eq!(shell.fails(&format!("waystation receive --key bob.key | {reader}"), 1, closed).await.stdout, b"one\n");
    assert_eq!(shell.bobs_mail().await, "two\nthree\n");
}

#[tokio::test]
async fn messages_that_share_their_syncs_keep_their_order_and_their_count() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_RATE_LIMIT", "10000")]).await;
    let files = "$(for n in {1..200}; do echo $n >$n; echo --file $n; done)";
    shell.succeeds(&format!("waystation send --key alice.key $BOB {files}")).await;
    let receive = "waystation receive --key bob.key";
    shell
        .succeeds(&format!("{receive} --count 70 >got && {receive} --count 70 --output inbox | xargs cat >>got"))
        .await;
    assert_eq!((shell.succeeds("ls -A inbox/* | wc -l").await.trim(), node.count_blobs()), ("70", 60));
    shell.succeeds(&format!("{receive} >>got && seq 200 | cmp - got")).await;
}

#[tokio::test]
async fn a_write_that_fails_leaves_the_message_at_the_relay() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.send_to_bob("kept").await;
    for options in ["", "--json", "--output inbox"] {
        shell.fails(&format!("waystation receive --key bob.key {options} >/dev/full"), 1, "No space left").await;
    }
    assert_eq!(shell.bobs_mail().await, "kept\n");
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn a_file_that_does_not_fit_the_disk_is_received_once_there_is_room() {
    let (node, mut shell) = Shell::at_new_node(&[]).await;
    let (disk, photo) = (SmallDisk::mount(1), shell.random_file("photo", 2_000_000));
    shell.set("DISK", disk.path().to_str().unwrap());
    shell.succeeds("waystation send --key alice.key --file photo $BOB").await;

    shell.fails("waystation receive --key bob.key --output $DISK", 1, "No space left").await;
    assert_eq!(shell.succeeds("find $DISK -type f").await, "");
    shell.fails("waystation receive --key bob.key >$DISK/photo", 1, "No space left").await;
    disk.grow(4);
    shell.succeeds("waystation receive --key bob.key >$DISK/photo").await;
    assert!(fs::read(disk.path().join("photo")).unwrap() == photo && node.count_blobs() == 0);
}

#[tokio::test]
async fn a_terminal_gets_the_sender_and_no_control_characters() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let alice = shell.id("alice").await;
    fs::write(shell.path("attack"), "\x1b]0;title\x07\u{9b}2J\nFrom somebody:").unwrap();
    shell.succeeds("waystation send --key alice.key --file attack --file attack $BOB").await;

    let shown = shell.succeeds(&on_terminal("waystation receive --key bob.key --count 1")).await;
    let (time, text) = shown.strip_prefix(&format!("From {alice} at ")).unwrap().split_once(":\r\n").unwrap();
    time.parse::<jiff::Timestamp>().unwrap();
    assert_eq!(text, "  \\u001b]0;title\\u0007\\u009b2J\r\n  From somebody:\r\n");
    let json = shell.succeeds(&on_terminal("waystation receive --key bob.key --json")).await;
    assert!(json.contains(r#""text":"\u001b]0;title\u0007\u009b2J\nFrom somebody:""#), "{json}");
}

#[tokio::test]
async fn a_terminal_shows_the_progress_of_a_file_but_not_its_bytes() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let photo = shell.random_file("photo", 2_000_000);
    let sent = shell.succeeds(&on_terminal("waystation send --key alice.key --file photo $BOB")).await;
    assert!(sent.contains(" of 2.00 MB") && sent.contains("The relay has stored photo"), "{sent}");

    let refused = shell.run(&on_terminal("waystation receive --key bob.key")).await;
    let shown = String::from_utf8(refused.stdout).unwrap();
    assert!(refused.code == Some(75) && shown.contains(" of 2.00 MB") && shown.contains("--output"), "{shown}");
    assert!(shell.run("waystation receive --key bob.key").await.stdout == photo);
}
