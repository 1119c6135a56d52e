//! Attachments: their names, the outputs that take them, and the ways in which they leave the relay.

use std::fs;
use std::time::SystemTime;

use super::output::on_terminal;
use super::{Shell, json_lines};
use crate::support::process::Process;
use crate::support::release::released;

const SEND: &str = "waystation send --key alice.key";
const RECEIVE: &str = "waystation receive --key bob.key";

#[tokio::test]
async fn a_file_is_stored_once_until_each_recipient_has_it() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_MAX_STORAGE_PER_USER", "100000")]).await;
    let (photo, carol, dave) = (shell.random_file("a.jpg", 1 << 19), shell.id("carol").await, shell.id("dave").await);
    shell.succeeds(&format!("{SEND} --attach a.jpg --type image/jpeg $BOB {carol} {dave}")).await;
    assert_eq!(node.count_blobs(), 2 + 1 + 3, "the chunks, the list of recipients, and their pointers");

    shell.succeeds(&format!("cmp a.jpg $({RECEIVE} --output inbox)")).await;
    assert_eq!(shell.succeeds("find inbox -type f").await, format!("inbox/{}/a.jpg\n", shell.id("alice").await));
    shell.fails("waystation receive --key carol.key | head -c 1", 1, "only a part").await;
    assert!(shell.run("waystation receive --key carol.key").await.stdout == photo);
    shell.fails("waystation receive --key dave.key --exec false", 75, "exit status: 1").await;
    let command = "cmp - a.jpg && echo $WAYSTATION_NAME $WAYSTATION_TYPE $WAYSTATION_SIZE";
    let printed = shell.succeeds(&format!("waystation receive --key dave.key --exec '{command}'")).await;
    assert_eq!((&printed[..], node.count_blobs()), ("a.jpg image/jpeg 524288\n", 0));
}

#[tokio::test]
async fn a_name_neither_leaves_the_folder_nor_replaces_a_file() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let folder = format!("inbox/{}", shell.id("alice").await);
    shell.succeeds(&format!("mkdir -p {folder}; ln -s ../../outside {folder}/link")).await;
    let names = [("../../bob.key", "bob.key"), ("bob.key", "bob-2.key"), ("link", "link-2"), ("", "attachment")];
    for (name, _) in names {
        shell.succeeds(&format!("printf '{name}' | {SEND} --attach - --name '{name}' $BOB")).await;
    }
    let paths = shell.succeeds(&format!("{RECEIVE} --output inbox")).await;
    let saved = paths.lines().map(|path| (fs::read_to_string(shell.path(path)).unwrap(), path.to_owned()));
    assert_eq!(Vec::from_iter(saved), names.map(|(name, safe)| (name.to_owned(), format!("{folder}/{safe}"))));
}

#[tokio::test]
async fn a_saved_file_has_the_time_of_its_message() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.succeeds(&format!("echo file | {SEND} --attach - $BOB")).await;
    let sent = SystemTime::now();
    let path = shell.succeeds(&format!("{RECEIVE} --output inbox")).await;
    assert!(fs::metadata(shell.path(path.trim())).unwrap().modified().unwrap() <= sent);
}

#[tokio::test]
async fn a_command_that_asks_at_the_terminal_fails_instead_of_hanging() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.random_file("photo", 300_000);
    shell.succeeds(&format!("{SEND} --attach photo $BOB")).await;
    for command in ["read password </dev/tty", "cat >/dev/null; stty -echo </dev/tty; true"] {
        let ended = shell.run(&on_terminal(&format!("{RECEIVE} --exec \"{command}\""))).await;
        let shown = String::from_utf8(ended.stdout).unwrap();
        assert!(ended.code == Some(75) && shown.contains("cannot use the terminal"), "{shown}");
    }
}

#[tokio::test]
async fn an_attachment_that_is_only_shown_stays_at_the_relay() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.succeeds(&format!(r"echo file | {SEND} --attach - --name $'a\e[2J.txt' $BOB")).await;
    shell.send_to_bob("text").await;
    let lines = json_lines(&shell.fails(&format!("{RECEIVE} --json"), 75, "--output").await.stdout);
    assert!(lines[0]["name"] == "a_[2J.txt" && lines[0]["size"] == 5 && lines[1]["text"] == "text\n", "{lines:?}");
    let shown = String::from_utf8(shell.run(&on_terminal(RECEIVE)).await.stdout).unwrap();
    let time = lines[0]["time"].as_str().unwrap();
    assert!(shown.contains(&format!(" at {time}: the attachment \"a_[2J.txt\" (5 B)")), "{shown}");
    assert_eq!(shell.bobs_mail().await, "file\n");
}

#[tokio::test]
async fn each_way_to_decline_deletes_the_file() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    shell.random_file("photo", 300_000);
    for way in ["--discard attachments", "--exec true", "--from $BOB --discard others", "--from $BOB --refuse others"] {
        let printed = shell.succeeds(&format!("{SEND} --attach photo $BOB && {RECEIVE} {way}")).await;
        assert_eq!((printed.len(), node.count_blobs()), (0, 0), "{way}");
    }
}

#[tokio::test]
async fn a_withdrawn_file_is_reported_and_blocks_nothing() {
    let (node, shell) = Shell::at_new_node(&[]).await;
    for output in ["", "--exec 'cat; test -z $WAYSTATION_NAME'", "--output inbox | xargs cat"] {
        let sent = json_lines(shell.succeeds(&format!("echo file | {SEND} --json --attach - $BOB")).await.as_bytes());
        shell.succeeds(&format!("{SEND} --withdraw {}", sent[0]["attachment"])).await;
        shell.send_to_bob("text").await;
        let received = shell.fails(&format!("{RECEIVE} {output}"), 1, "is gone").await;
        assert_eq!((&received.stdout[..], node.count_blobs()), (&b"text\n"[..], 0));
    }
    let sent = json_lines(shell.succeeds(&format!("{SEND} --json --attach - --name a $BOB")).await.as_bytes());
    shell.succeeds(&format!("{SEND} --withdraw {}", sent[0]["attachment"])).await;
    let lines = json_lines(&shell.fails(&format!("{RECEIVE} --output inbox --json"), 1, "is gone").await.stdout);
    assert!(lines[0]["name"] == "a" && lines[0]["status"] == "gone" && lines[0]["file"].is_null(), "{lines:?}");
    assert_eq!(shell.succeeds("find inbox -name '.*'").await, "");
}

#[tokio::test]
async fn a_file_that_is_too_large_or_reaches_nobody_leaves_nothing() {
    let limits = [("RELAY_MAX_ATTACHMENT_BYTES", "600000"), ("RELAY_MAX_BLOBS_PER_USER", "2")];
    let (node, shell) = Shell::at_new_node(&limits).await;
    shell.succeeds("truncate -s 600000 fits; truncate -s 600001 large; truncate -s 100000001 huge").await;
    // The last two are too large for a message, and so become attachments.
    for input in ["--attach large", "--attach /dev/zero", "--file huge", "</dev/zero"] {
        shell.fails(&format!("{SEND} $BOB {input}"), 1, "at most 600000 bytes").await;
    }
    shell.send_to_bob("full").await;
    shell.fails(&format!("{SEND} --attach fits --retry-for 0 $BOB"), 1, "your share of the mailbox").await;
    assert_eq!(node.count_blobs(), 1);
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn the_last_release_and_this_version_carry_and_read_each_others_attachments() {
    let ((_node, shell), old) = (Shell::at_new_node(&[]).await, Process::start_binary(&released(), &[]).await);
    let at_old = format!("--url ws://{}", old.public);
    shell.succeeds(&format!("echo file | {SEND} --attach - $BOB {at_old}")).await;
    assert_eq!(shell.succeeds(&format!("{} receive --key bob.key {at_old}", released())).await, "file\n");
    shell.succeeds(&format!("echo file | {} send --key alice.key --attach - $BOB", released())).await;
    assert_eq!(shell.bobs_mail().await, "file\n");
}
