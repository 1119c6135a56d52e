//! Attachments whose sender, recipient, line or node fails halfway.

use rustix::process::{Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use super::lines::behind_proxy;
use super::{Shell, ended, interrupted};
use crate::support::process::pid;
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{TestNode, in_time, until};

const SEND: &str = "exec waystation send --key alice.key --attach photo $BOB";
const SAVE: &str = "waystation receive --key bob.key --output inbox";

/// Starts a command, and returns when its connection has carried all but the end of the photo. No later connection
/// carries more, so a transfer that begins again never ends.
async fn stalled(proxy: &TcpProxy, shell: &Shell, line: &str) -> Child {
    proxy.stall_after(2_900_000);
    let child = shell.start(line);
    until("the transfer stalls", || proxy.has_stalled()).await;
    child
}

#[tokio::test]
async fn an_upload_goes_on_after_a_broken_line_or_a_kill() {
    for signal in [None, Some(Signal::KILL), Some(Signal::TERM)] {
        let (node, proxy, shell, photo) = behind_proxy().await;
        let sender = stalled(&proxy, &shell, SEND).await;
        signal.map_or_else(|| proxy.cut(), |signal| kill_process(pid(&sender), signal).unwrap());
        assert_eq!(ended(sender).await.code == Some(0), signal.is_none());
        if signal.is_some() {
            assert_eq!(shell.run(SEND).await.stderr, "");
        }
        let received = shell.run(&format!("waystation receive --key bob.key --url ws://{}", node.public)).await;
        assert!(received.stdout == photo && node.count_blobs() == 0);
        assert_eq!(shell.succeeds("ls .waystation-uploads").await, "");
    }
}

#[tokio::test]
async fn an_upload_is_withdrawn_when_it_is_interrupted_or_its_file_has_changed() {
    for signal in [Signal::INT, Signal::KILL] {
        let (node, proxy, shell, _) = behind_proxy().await;
        let sender = stalled(&proxy, &shell, SEND).await;
        until("the chunks that have passed are stored", || node.count_blobs() == 11).await;
        kill_process(pid(&sender), signal).unwrap();
        ended(sender).await;
        assert_eq!(node.count_blobs() == 0, signal == Signal::INT);
        shell.random_file("photo", 300_000);
        shell.succeeds(&format!("({SEND}) && cmp photo $({SAVE})")).await;
        assert_eq!(node.count_blobs(), 0);
    }
}

#[tokio::test]
async fn a_download_lets_messages_pass_and_is_saved_once_despite_failures() {
    let (node, proxy, shell, _) = behind_proxy().await;
    // With this many chunks, the first ones are synced before the one that stalls is asked for.
    shell.random_file("photo", 4_000_000);
    shell.succeeds(SEND).await;
    proxy.stall_after(3_800_000);
    let mut follower = shell.start(&format!("exec {SAVE} --follow"));
    until("the download stalls", || proxy.has_stalled()).await;
    shell.send_to_bob("text").await;
    let mut paths = BufReader::new(follower.stdout.take().unwrap()).lines();
    let path = in_time("the text is saved", paths.next_line()).await.unwrap().unwrap();
    until("the text is deleted", || node.count_blobs() == 16 + 2).await;
    follower.kill().await.unwrap();

    // This run ends between saving the file and releasing it.
    let failed = shell.fails(&format!("{SAVE} >/dev/full"), 1, "No space left").await;
    assert!(!failed.stderr.contains("warning"), "{}", failed.stderr);
    shell.succeeds(&format!("cmp photo inbox/*/photo && {SAVE} && rm inbox/*/photo")).await;
    assert_eq!((shell.succeeds("find inbox -type f").await.trim(), node.count_blobs()), (&path[..], 0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_download_whose_connections_keep_breaking_lets_later_messages_pass() {
    let (node, proxy, shell, _) = behind_proxy().await;
    shell.succeeds(SEND).await;
    shell.send_to_bob("text").await;
    proxy.stall_after(100_000);
    // The follower never gives up on the relay. It leaves each connection that stalls, and the test cuts them sooner.
    let follower = shell.start("exec waystation receive --key bob.key --follow --count 1");
    let served = &node.node().metrics.mailbox.attachment_bytes;
    let cut_each_fetch = async {
        loop {
            let before = served.get();
            until("a chunk is fetched", || served.get() > before).await;
            proxy.cut();
        }
    };
    let received = tokio::select! {
        received = ended(follower) => received,
        never = cut_each_fetch => never,
    };
    assert!(received.stdout == b"text\n" && received.stderr.contains("keeps breaking"), "{}", received.stderr);
    assert_eq!(node.count_blobs(), 12 + 2);
}

#[tokio::test]
async fn a_command_never_sees_the_end_of_a_truncated_stream() {
    let (_node, proxy, shell, _) = behind_proxy().await;
    shell.succeeds(SEND).await;
    let line = "exec waystation receive --key bob.key --exec 'echo begun; cat | wc -c; echo whole'";
    let receiver = stalled(&proxy, &shell, line).await;
    kill_process(pid(&receiver), Signal::KILL).unwrap();
    assert_eq!(ended(receiver).await.stdout, b"begun\n");
    proxy.stall_after(usize::MAX);
    assert_eq!(shell.succeeds(line).await, "begun\n3000000\nwhole\n");
}

#[tokio::test]
async fn an_attachment_on_a_lost_node_waits_for_it_and_holds_up_nothing() {
    let nodes = TestNode::cluster(2, &[]).await;
    // The proxy leads the upload to the second node, and the pointer to the first.
    let (proxy, shell) = (TcpProxy::start(&[nodes[1].public]).await, Shell::new(nodes[0].public).await);
    let feed = "{ head -c 300000 /dev/zero; cat go; } | waystation send --key alice.key --attach - --name far $BOB";
    let sender = shell.start(&format!("mkfifo go; {feed} --url ws://{}", proxy.address));
    until("a chunk is stored", || nodes[1].count_blobs() == 1).await;
    proxy.forward_to(&[nodes[0].public]);
    shell.succeeds(": >go").await;
    assert_eq!(ended(sender).await.code, Some(0));
    shell.succeeds("echo | waystation send --key alice.key --attach - --name near $BOB").await;
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;

    let mut follower = shell.start(&format!("exec {SAVE} --follow"));
    let mut paths = BufReader::new(follower.stdout.take().unwrap()).lines();
    for name in ["/near", "/far"] {
        assert!(in_time("a file is saved", paths.next_line()).await.unwrap().unwrap().ends_with(name));
        nodes[0].unblock(&nodes[1]);
    }
    until("both are released", || nodes[0].count_blobs() + nodes[1].count_blobs() == 0).await;
    assert_eq!(interrupted(follower).await.code, Some(0));
}
