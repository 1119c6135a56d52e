//! Several attachments of one command, whose transfers overlap.

use super::Shell;

const RECEIVE: &str = "waystation receive --key bob.key --output inbox";

/// Creates files of various sizes, and returns the command that sends them.
fn files(shell: &Shell, count: usize, most_bytes: usize) -> String {
    let attach = |number: usize| {
        shell.random_file(&format!("{number:02}"), most_bytes - number % 3 * most_bytes / 2);
        format!(" --attach {number:02}")
    };
    "waystation send --key alice.key".to_owned() + &(0..count).map(attach).collect::<String>()
}

/// Checks that the printed paths are those of the first files, whole and in order.
async fn check_saved(shell: &Shell, paths: &str, count: usize) {
    let saved = paths.lines().map(|path| (path.rsplit('/').next().unwrap().to_owned(), path));
    let (names, paths): (Vec<_>, Vec<_>) = saved.unzip();
    assert_eq!(names, Vec::from_iter((0..count).map(|number| format!("{number:02}"))));
    shell.succeeds(&format!("for path in {}; do cmp $path ${{path##*/}} || exit; done", paths.join(" "))).await;
}

#[tokio::test]
async fn they_reach_each_recipient_in_order() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_RATE_LIMIT", "10000")]).await;
    let carol = shell.id("carol").await;
    shell.succeeds(&format!("{} $BOB {carol}", files(&shell, 40, 600_000))).await;
    check_saved(&shell, &shell.succeeds(RECEIVE).await, 40).await;
    check_saved(&shell, &shell.succeeds("waystation receive --key carol.key --output hers").await, 40).await;
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_command_or_a_pipe_gets_them_over_one_connection() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_RATE_LIMIT", "10000")]).await;
    let connections = || node.node().metrics.mailbox.sessions_opened.get();
    for output in ["--exec cat", ""] {
        shell.succeeds(&format!("{} $BOB", files(&shell, 20, 300_000))).await;
        let before = connections();
        shell.succeeds(&format!("waystation receive --key bob.key {output} | cmp - <(cat [0-9]*)")).await;
        // The other one is the mailbox's. A starved machine may pause for so long that an idle connection is closed.
        assert!(connections() <= before + 4 && node.count_blobs() == 0, "{output}");
    }
}

#[tokio::test]
async fn a_count_leaves_the_later_ones_untouched() {
    let (_node, shell) = Shell::at_new_node(&[]).await;
    shell.succeeds(&format!("{} $BOB", files(&shell, 6, 600_000))).await;
    check_saved(&shell, &shell.succeeds(&format!("{RECEIVE} --count 2")).await, 2).await;
    assert_eq!(shell.succeeds("find inbox -name '.*'").await, "");
}

#[tokio::test]
async fn those_behind_a_refused_pointer_leave_the_relay() {
    let (node, shell) = Shell::at_new_node(&[("RELAY_MAX_BLOBS_PER_USER", "6"), ("RELAY_FAIR_SHARING", "false")]).await;
    shell
        .fails(&format!("{} --retry-for 0 $BOB", files(&shell, 12, 100_000)), 1, "an earlier message has failed")
        .await;
    let saved = shell.succeeds(RECEIVE).await;
    assert!((1..=6).contains(&saved.lines().count()), "{saved}");
    check_saved(&shell, &saved, saved.lines().count()).await;
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn they_pass_a_relay_that_has_room_for_only_one() {
    let (node, shell) =
        Shell::at_new_node(&[("RELAY_MAX_STORAGE_BYTES", "1400000"), ("RELAY_FAIR_SHARING", "false")]).await;
    let send = files(&shell, 4, 1_000_000);
    let saved = shell.succeeds(&format!("{RECEIVE} --follow --count 4 & {send} $BOB && wait $!")).await;
    check_saved(&shell, &saved, 4).await;
    assert_eq!(node.count_blobs(), 0);
}
