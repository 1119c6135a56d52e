//! A command says when it has not done all that it was asked.

use super::lines::behind_proxy;
use super::{Shell, ended, json_lines};
use crate::support::until;

const SEND: &str = "waystation send --key alice.key";
const RECEIVE: &str = "waystation receive --key bob.key";

async fn is_quiet(shell: &Shell, line: &str) {
    let ended = shell.run(line).await;
    assert_eq!((ended.code, &ended.stderr[..]), (Some(0), ""), "{line}");
}

#[tokio::test]
async fn a_refusal_that_matches_nothing_is_reported() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let (alice, carol) = (shell.id("alice").await, shell.id("carol").await);
    for whom in [&carol, "others", "unreadable"] {
        let warning = format!("--refuse {whom} has refused nobody");
        shell.fails(&format!("{RECEIVE} --from {alice} --refuse {whom}"), 0, &warning).await;
    }
    shell.send_to_bob("spam").await;
    let refused = shell.fails(&format!("{RECEIVE} --refuse {alice},{carol}"), 0, &carol).await;
    assert!(!refused.stderr.contains(&alice), "{}", refused.stderr);
}

#[tokio::test]
async fn a_withdrawal_that_matches_nothing_is_reported() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    let sent = json_lines(shell.succeeds(&format!("echo file | {SEND} --json --attach - $BOB")).await.as_bytes());
    let withdraw = format!("waystation send --withdraw {} --key", sent[0]["attachment"]);
    shell.fails(&format!("{withdraw} bob.key"), 0, "nothing was withdrawn").await;
    is_quiet(&shell, &format!("{withdraw} alice.key")).await;
    shell.fails(&format!("{withdraw} alice.key"), 0, "nothing was withdrawn").await;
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
